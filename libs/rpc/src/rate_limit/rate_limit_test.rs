//! Tests of the limiter on a manual clock.

use ozone_common::env::ManualClock;

use super::*;

const MIB: usize = 1 << 20;

fn parse(settings: &str) -> Limits {
    ozone_common::config::parse("ozone.toml".as_ref(), settings).unwrap()
}

fn start(settings: &str) -> (Limiter, Arc<ManualClock>) {
    let (limits, clock) = (parse(settings), Arc::new(ManualClock::at(0)));
    limits.validate().unwrap();
    (Limiter::new(&limits, clock.clone()), clock)
}

/// Sends 100 requests at once, and returns how many were admitted.
fn burst(limiter: &Limiter, user: &str, bucket: &str) -> usize {
    (0..100).filter(|_| limiter.admit(user, Some(("v", bucket))).is_ok()).count()
}

#[test]
fn default_settings_limit_and_track_nothing() {
    let (limiter, _) = start("");
    assert_eq!(burst(&limiter, "alice", "b"), 100);
    assert_eq!(limiter.throttle("alice", "v", "b").charge(1000 * MIB), None);
    assert!(limiter.users.usage.lock().is_empty() && limiter.buckets.usage.lock().is_empty());
}

#[test]
fn new_limits_apply_to_the_next_request() {
    let (limiter, clock) = start("");
    for (settings, admitted) in [("user_requests = 10", 10), ("users.alice.requests = 2", 2), ("", 100)] {
        limiter.set_limits(&parse(settings));
        clock.advance(1000);
        assert_eq!(burst(&limiter, "alice", "b"), admitted, "{settings}");
    }
}

#[test]
fn allowance_refills_at_the_rate_up_to_one_second() {
    let (limiter, clock) = start("user_requests = 10");
    for (idle_ms, admitted) in [(0, 10), (99, 0), (1, 1), (500, 5), (60_000, 10)] {
        clock.advance(idle_ms);
        assert_eq!(burst(&limiter, "alice", "b"), admitted, "after {idle_ms} ms");
    }
    let error = limiter.admit("alice", None).unwrap_err();
    assert_eq!(error.code, ErrorCode::Overloaded);
    assert!(error.message.contains("user `alice` is over its limit of 10 requests"), "{error}");
}

#[test]
fn overrides_replace_only_the_limits_that_they_set() {
    let (limiter, _) = start(
        r#"user_requests = 10
           users = { etl = { requests = 0 }, slow = { requests = 2 }, wide = { bandwidth = "1MiB" } }
           buckets = { "/v/hot" = { requests = 3 } }"#,
    );
    for (user, bucket, admitted) in [("etl", "b", 100), ("slow", "b", 2), ("wide", "b", 10), ("etl", "hot", 3)] {
        assert_eq!(burst(&limiter, user, bucket), admitted, "{user} {bucket}");
    }
    assert_eq!(limiter.throttle("wide", "v", "b").charge(2 * MIB), Some(Duration::from_secs(1)));
    assert_eq!(limiter.throttle("slow", "v", "b").charge(2 * MIB), None);
}

#[test]
fn refused_requests_of_one_user_cost_other_users_nothing() {
    let (limiter, _) = start("user_requests = 10\nbucket_requests = 25");
    assert_eq!(["alice", "bob", "carol"].map(|user| burst(&limiter, user, "shared")), [10, 10, 5]);
    assert_eq!(burst(&limiter, "dave", "other"), 10);
}

#[test]
fn waiting_requests_are_spaced_until_the_queue_is_too_long() {
    let (limiter, _) = start("user_requests = 2");
    let reserve = || limiter.reserve(Subject::User("alice"), Duration::from_secs(1)).ok().map(|wait| wait.as_millis());
    assert_eq!([(); 6].map(|()| reserve()), [Some(0), Some(0), Some(500), Some(1000), None, None]);
}

#[test]
fn transfers_share_the_bandwidth_of_their_user_and_bucket() {
    let (limiter, clock) = start("user_bandwidth = '1MiB'\nbucket_bandwidth = '2MiB'");
    let pause = |user, bucket, bytes| limiter.throttle(user, "v", bucket).charge(bytes).map(|pause| pause.as_millis());
    assert_eq!(
        [pause("alice", "a", MIB), pause("alice", "b", MIB), pause("alice", "c", 0)],
        [None, Some(1000), Some(1000)]
    );
    assert_eq!([pause("bob", "a", MIB), pause("carol", "a", MIB)], [None, Some(500)]);
    clock.advance(1000);
    assert_eq!([pause("alice", "c", 0), pause("alice", "c", MIB / 2)], [None, Some(500)]);
}

#[test]
fn backlog_is_limited_only_while_over_the_bandwidth() {
    let (limiter, _) = start("user_bandwidth = '1MiB'");
    let mut open: Vec<Throttle> = (0..=BACKLOG_MAX).map(|_| limiter.throttle("alice", "v", "b")).collect();
    open[0].check_backlog().unwrap();
    open[0].charge(2 * MIB);
    assert_eq!(open[0].check_backlog().unwrap_err().code, ErrorCode::Overloaded);
    limiter.throttle("bob", "v", "b").check_backlog().unwrap();
    open.pop();
    open[0].check_backlog().unwrap();
}

#[test]
fn memory_is_bounded_and_active_users_stay_limited() {
    let (limiter, _) = start("user_requests = 1");
    limiter.admit("alice", None).unwrap();
    for number in 0..TRACKED_MAX.get() + 10 {
        limiter.admit(&number.to_string(), None).unwrap();
        assert!(number % 1000 != 0 || limiter.admit("alice", None).is_err());
    }
    assert_eq!(limiter.users.usage.lock().len(), TRACKED_MAX.get());
    assert!(limiter.admit("alice", None).is_err());
}

#[test]
fn invalid_settings_are_named() {
    for (settings, expected) in [
        ("user_bandwidth = '1KiB'", "limits.user_bandwidth: must be 0 or at least 64KiB"),
        ("users.etl.bandwidth = '1KiB'", "limits.users.etl.bandwidth"),
        ("buckets.logs.requests = 1", "`logs` must have the form"),
        ("buckets.'/v/b/dir'.requests = 1", "`/v/b/dir` must have the form"),
    ] {
        let error = parse(settings).validate().unwrap_err();
        assert!(error.message.contains(expected), "{error}");
    }
}
