//! Tells a datanode that is slow or has stopped from one that is only as busy as the others.
//!
//! The verdicts compare a datanode with others, and never with a fixed rate:
//!
//! | Verdict | The datanode | The writer |
//! | --- | --- | --- |
//! | [`Verdict::Lagging`] | is far slower than the others | finishes its requests, and avoids it |
//! | [`Verdict::Slow`] | has been so for long | moves the block, if a full container without it exists |
//! | [`Verdict::Silent`] | makes no progress, which the load may explain | checks that its host is up |
//! | [`Verdict::Stalled`] | makes no progress while the others do | gives up on it |
//!
//! For large blocks, the first two come from the datanode's [health](super::health). A small block is cheap to write
//! again and its caller needs low latency, so it compares its one request with those to the other members.
//!
//! Progress is that of the connection, in bytes, so a full link never looks like a stall. Busy disks do cause pauses,
//! so the limit for a stall grows with the pauses after which datanodes have recently recovered.

use std::sync::Arc;
use std::time::Duration;

use ozone_common::{Error, ErrorCode};
use ozone_rpc::data::{ConnectionClass, Lane, Target};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::client::Client;
use crate::config::{REQUEST_STEPS_MAX, Tuning};
use crate::lease::SizeClass;

/// A datanode lags if it takes this many times as long for a small block as its peers.
const LAG_FACTOR: u32 = 16;
/// It also lags if the others have had nothing to do for this many times as long as their requests took.
const TRAIL_FACTOR: u32 = 2;
/// The load can explain a pause of this many times the longest recent pause, and of as many requests to a peer.
const PAUSE_FACTOR: u32 = 8;
/// In an idle cluster, a replica of a large block has stalled after this many times the limit for lagging.
const STALL_LAGS: u32 = 5;
/// LIMIT: load extends the time without progress to at most this many steps.
const IDLE_STEPS_MAX: u32 = 4;
/// How long a pause counts as recent.
const PAUSE_TTL: Duration = Duration::from_secs(30);
/// The members are checked this many times within the shortest limit.
const CHECKS_PER_LIMIT: u32 = 8;

/// The longest recent time without progress after which a datanode still completed a write of this client.
#[derive(Default)]
pub(crate) struct Pauses(Mutex<Option<(Duration, Instant)>>);

impl Pauses {
    fn longest(&self) -> Duration {
        self.0.lock().filter(|(_, at)| at.elapsed() < PAUSE_TTL).map_or(Duration::ZERO, |(pause, _)| pause)
    }

    fn record(&self, pause: Duration) {
        if pause >= self.longest() {
            *self.0.lock() = Some((pause, Instant::now()));
        }
    }
}

/// The limits for one kind of request while the cluster is idle.
#[derive(Clone, Copy, Debug)]
pub(super) struct Limits {
    /// How far a member may fall behind its peers before it lags.
    pub lag: Duration,
    /// How long a member may make no progress while `needed` others do.
    pub stall: Duration,
    pub needed: usize,
    /// How long a member may make no progress at all.
    pub timeout: Duration,
}

impl Limits {
    /// Returns the stall that a replica of a large block is allowed. A large transfer loses little by waiting, and
    /// causes pauses itself.
    pub fn stall_of_large_block(tuning: &Tuning) -> Duration {
        tuning.late_finish.duration().min(tuning.late_replica.duration() * STALL_LAGS)
    }
}

/// What is wrong with a member.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Verdict {
    Lagging,
    Slow,
    Silent,
    Stalled,
}

/// A request: the bytes that it carries, and the time that it took or has taken so far.
#[derive(Clone, Copy, Debug)]
struct Sample {
    length: usize,
    time: Duration,
}

/// The oldest unanswered request to a member, as of the last check.
#[derive(Clone, Copy, Debug)]
struct Wait {
    since: Instant,
    request: Sample,
    /// The time without progress, and its maximum so far.
    idle: Duration,
    idle_max: Duration,
    /// The time in which no member has answered a request.
    quiet: Duration,
}

impl Wait {
    fn new((since, length): (Instant, usize)) -> Self {
        let zero = Duration::ZERO;
        Self { since, request: Sample { length, time: zero }, idle: zero, idle_max: zero, quiet: zero }
    }
}

#[derive(Clone, Copy, Default, Debug)]
struct Member {
    /// Its last request that succeeded, and the last one that was not much shorter than those before it.
    last: Option<(Sample, Instant)>,
    last_chunk: Option<Sample>,
    wait: Option<Wait>,
}

impl Member {
    /// Returns the time that it needs for a request of about `length` bytes, if that is known.
    fn time_for(&self, length: usize) -> Option<Duration> {
        let samples = [self.last.map(|(sample, _)| sample), self.last_chunk, self.wait.map(|wait| wait.request)];
        samples.into_iter().flatten().filter(|sample| sample.length >= length / 2).map(|sample| sample.time).max()
    }
}

/// Returns the time that `peers` need for a request of about `length` bytes, if that is known for most of them. It is
/// the median, because a replica on the writer's own host is always fast.
fn median_time(peers: &[Member], length: usize) -> Option<Duration> {
    let mut times: Vec<Duration> = peers.iter().filter_map(|peer| peer.time_for(length)).collect();
    times.sort_unstable();
    times.get(times.len() / 2).copied().filter(|_| times.len() > peers.len() / 2)
}

/// Judges one of `members`, of which the failed ones are `None`. `patience` is the stall that the load can explain.
/// `excess_delay` is that of the member's health, or `None` for a small block.
fn judge(
    members: &[Option<Member>],
    index: usize,
    limits: Limits,
    patience: Duration,
    excess_delay: Option<Duration>,
) -> Option<Verdict> {
    let Wait { request, idle, quiet, .. } = members[index]?.wait?;
    let peers: Vec<Member> =
        members.iter().enumerate().filter(|(other, _)| *other != index).filter_map(|(_, peer)| *peer).collect();
    let moving: Vec<Member> =
        peers.iter().filter(|peer| peer.wait.is_none_or(|wait| wait.idle <= idle / 2)).copied().collect();
    let is_expendable = moving.len() >= limits.needed;
    let stall = limits.stall.max(patience);
    let has_stopped =
        is_expendable && idle >= stall + median_time(&moving, request.length).unwrap_or_default() * PAUSE_FACTOR;
    let is_last = peers.iter().all(|peer| peer.wait.is_none());
    let lags_behind = |peer_time: Duration| {
        request.time >= limits.lag + peer_time * LAG_FACTOR || is_last && quiet >= limits.lag + peer_time * TRAIL_FACTOR
    };
    match excess_delay {
        _ if has_stopped || idle >= limits.timeout.max(patience) => Some(Verdict::Stalled),
        Some(delay) if delay >= stall && is_expendable => Some(Verdict::Slow),
        Some(delay) if delay >= limits.lag => Some(Verdict::Lagging),
        None if median_time(&peers, request.length).is_some_and(lags_behind) => Some(Verdict::Lagging),
        _ => (is_expendable && idle >= limits.stall).then_some(Verdict::Silent),
    }
}

/// Follows the requests to the members of one block.
pub(super) struct Pace {
    client: Client,
    targets: Arc<[Target]>,
    lane: Lane,
    pub limits: Limits,
    members: Vec<Option<Member>>,
    checked_at: Instant,
}

impl Pace {
    pub fn new(client: &Client, targets: &Arc<[Target]>, lane: Lane, limits: Limits) -> Self {
        let members = vec![Some(Member::default()); targets.len()];
        Self { client: client.clone(), targets: targets.clone(), lane, limits, members, checked_at: Instant::now() }
    }

    /// Returns a deadline for the block transport that the verdicts always precede.
    pub fn transport_deadline(client: &Client) -> Instant {
        Instant::now() + client.inner.tuning.step_timeout.duration() * 2 * REQUEST_STEPS_MAX
    }

    /// Records that a request of `length` bytes to `member` has started.
    pub fn start(&mut self, member: usize, at: Instant, length: usize) {
        if let Some(member) = &mut self.members[member] {
            member.wait.get_or_insert_with(|| Wait::new((at, length)));
        }
    }

    /// Records that the oldest request to `member` has succeeded. `next` is the start and length of the following one.
    pub fn succeed(&mut self, member: usize, next: Option<(Instant, usize)>) {
        if let Some(member) = &mut self.members[member]
            && let Some(Wait { since, request, idle_max, .. }) =
                std::mem::replace(&mut member.wait, next.map(Wait::new))
        {
            let now = Instant::now();
            let sample = Sample { time: now - since, ..request };
            member.last = Some((sample, now));
            if member.last_chunk.is_none_or(|chunk| request.length >= chunk.length / 2) {
                member.last_chunk = Some(sample);
            }
            if !idle_max.is_zero() {
                self.client.inner.pauses.record(idle_max);
            }
        }
    }

    /// Stops following a member that has failed.
    pub fn remove(&mut self, member: usize) {
        self.members[member] = None;
    }

    fn wait(&self, member: usize) -> Option<Wait> {
        self.members[member]?.wait
    }

    fn size(&self) -> SizeClass {
        if self.lane.class() == ConnectionClass::Streaming { SizeClass::Large } else { SizeClass::Small }
    }

    /// Returns when [`Pace::check`] is due.
    pub fn next_check(&self) -> Instant {
        let shortest = self.limits.lag.min(self.limits.stall).min(self.limits.timeout);
        self.checked_at + (shortest / CHECKS_PER_LIMIT).max(Duration::from_millis(1))
    }

    /// Returns the members that lag or have stalled, if a check is due.
    pub fn check(&mut self) -> Vec<(usize, Verdict)> {
        let now = Instant::now();
        let inner = &self.client.inner;
        if now < self.next_check() {
            return Vec::new();
        }
        self.checked_at = now;
        let answered_at = self.members.iter().flatten().filter_map(|member| Some(member.last?.1)).max();
        for (member, target) in self.members.iter_mut().zip(self.targets.iter()) {
            let Some(Member { last, wait: Some(wait), .. }) = member else { continue };
            let since = last.map_or(wait.since, |(_, at)| at.max(wait.since));
            let connection = inner.data.connected(target, self.lane);
            wait.request.time = now - wait.since;
            wait.quiet = now - answered_at.map_or(since, |at| at.max(since));
            wait.idle = connection.map_or(now - since, |connection| connection.idle_time(since));
            wait.idle_max = wait.idle_max.max(wait.idle);
        }
        let step = inner.tuning.step_timeout.duration();
        let mut patience = (inner.pauses.longest() * PAUSE_FACTOR).min(step * IDLE_STEPS_MAX);
        if inner.slow[self.size() as usize].now().len() > 1 {
            // If several datanodes fall behind, the cause is the load, so a small block waits as long as a large one.
            patience = patience.max(Limits::stall_of_large_block(&inner.tuning));
        }
        let has_spare = self.members.iter().flatten().count() > self.limits.needed;
        let health = (self.size() == SizeClass::Large).then(|| {
            let mut health = inner.health.lock();
            health.update(now, || inner.data.usages(self.lane.class()));
            health
        });
        let excess_delay = |index: usize| Some(health.as_ref()?.excess_delay(self.targets[index].datanode));
        let verdict = |index: usize| match self.wait(index) {
            Some(wait) if wait.request.time >= step * REQUEST_STEPS_MAX => Some(Verdict::Stalled),
            _ => match judge(&self.members, index, self.limits, patience, excess_delay(index)) {
                // Another block has already waited in vain for this datanode.
                Some(Verdict::Lagging) if has_spare && inner.excluded.contains(self.targets[index].datanode) => {
                    Some(if health.is_some() { Verdict::Slow } else { Verdict::Stalled })
                }
                verdict => verdict,
            },
        };
        (0..self.members.len()).filter_map(|index| Some((index, verdict(index)?))).collect()
    }

    /// Makes the client's new blocks avoid `member`, as long as other datanodes can store all their replicas. One
    /// late small block does not keep large blocks away.
    pub fn avoid(&self, member: usize) {
        let inner = &self.client.inner;
        let target = &self.targets[member];
        if !inner.slow[self.size() as usize].contains(target.datanode) {
            metrics::counter!("ozone_client_slow_datanodes_total").increment(1);
            tracing::info!(
                datanode = %target.datanode, host = &*target.host,
                "a datanode is far slower than the others; preferring them for a while"
            );
        }
        inner.slow[..=self.size() as usize].iter().for_each(|slow| slow.add(target.datanode));
    }

    /// Gives up on a member that has stalled, and returns the error of its request.
    pub fn time_out(&mut self, member: usize) -> Error {
        let (age, idle) = self.wait(member).map(|wait| (wait.request.time, wait.idle)).unwrap_or_default();
        self.remove(member);
        let inner = &self.client.inner;
        let target = &self.targets[member];
        if idle >= inner.tuning.late_finish.duration().min(self.limits.timeout)
            && let Some(connection) = inner.data.connected(target, self.lane)
        {
            connection.close_if_idle_since(self.checked_at - idle);
        }
        let text = format!("{target}: timed out after {age:.1?}, of which the last {idle:.1?} brought no progress");
        Error::new(ErrorCode::DeadlineExceeded, text)
    }
}

#[cfg(test)]
mod tests {
    use super::Verdict::{Lagging, Silent, Slow, Stalled};
    use super::*;

    #[test]
    fn only_a_member_that_is_unlike_its_peers_is_blamed() {
        let ms = Duration::from_millis;
        let (sample, now) = (|length, time| Sample { length, time: ms(time) }, Instant::now());
        let done_with = |length, time| Some(Member { last_chunk: Some(sample(length, time)), ..Member::default() });
        let done = |time| done_with(1 << 20, time);
        let waiting = |time, idle| {
            let wait = Wait { request: sample(1 << 20, time), idle: ms(idle), ..Wait::new((now, 0)) };
            Some(Member { wait: Some(wait), ..Member::default() })
        };
        let trailing = |quiet| {
            let wait = Wait { request: sample(0, 60_000), quiet: ms(quiet), ..Wait::new((now, 0)) };
            Some(Member { wait: Some(wait), ..Member::default() })
        };
        let limits = Limits { lag: ms(1000), stall: ms(5000), needed: 2, timeout: ms(30_000) };
        for (case, members, patience, expected) in [
            ("all links are full", [waiting(90_000, 200), waiting(20_000, 100), done(9000)], 0, None),
            ("only the local replica is fast", [waiting(9000, 200), waiting(8000, 100), done(1)], 0, None),
            ("the busiest datanode", [waiting(4000, 200), done(300), done(1)], 0, None),
            ("the queue forms at one datanode", [waiting(60_000, 200), done(300), done(1)], 0, Some(Lagging)),
            ("a small share of a full link", [waiting(60_000, 200), done(9000), done(1)], 0, None),
            ("the others had less to store", [waiting(60_000, 200), done_with(9, 1), done(1)], 0, None),
            ("all are as slow", [waiting(500_000, 200); 3], 0, None),
            ("the last of a busy round", [trailing(18_000), done(9000), done(1)], 0, None),
            ("the others have long finished", [trailing(19_000), done(9000), done(1)], 0, Some(Lagging)),
            ("a short pause", [waiting(900, 900), done(1), done(1)], 0, None),
            ("a longer pause", [waiting(4900, 4900), done(1), done(1)], 0, Some(Lagging)),
            ("a dead host", [waiting(5008, 5008), done(1), done(1)], 0, Some(Stalled)),
            ("a dead host beside full links", [waiting(50_000, 5000), waiting(40_000, 10), done(1)], 0, Some(Silent)),
            ("the first long sync of a busy disk", [waiting(9000, 9000), done(900), done(700)], 0, Some(Silent)),
            ("the disks are busy", [waiting(9000, 9000), done(3000), done(4000)], 24_000, Some(Silent)),
            ("a needed member pauses", [waiting(29_000, 29_000), waiting(29_000, 28_000), done(1)], 0, None),
            ("the last member pauses", [waiting(29_000, 29_000), None, None], 0, None),
            ("all have stopped", [waiting(30_000, 30_000); 3], 0, Some(Stalled)),
            ("all are very busy", [waiting(30_000, 30_000); 3], 80_000, None),
            ("no request", [done(90_000), done(1), done(1)], 0, None),
        ] {
            assert_eq!(judge(&members, 0, limits, ms(patience), None), expected, "{case}");
        }

        // In a large block, only its health counts against a member that makes progress.
        let moving = [waiting(500_000, 200), done(1), done(1)];
        for (members, patience, delay, expected) in [
            (moving, 0, 999, None),
            (moving, 0, 1000, Some(Lagging)),
            (moving, 0, 5000, Some(Slow)),
            (moving, 0, 500_000, Some(Slow)),
            (moving, 24_000, 20_000, Some(Lagging)),
            ([moving[0], done(1), None], 0, 500_000, Some(Lagging)),
            ([waiting(5008, 5008), done(1), done(1)], 0, 0, Some(Stalled)),
        ] {
            assert_eq!(judge(&members, 0, limits, ms(patience), Some(ms(delay))), expected, "{delay}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_longest_pause_counts_until_it_expires() {
        let (pauses, seconds) = (Pauses::default(), Duration::from_secs);
        [2, 5, 3].into_iter().for_each(|pause| pauses.record(seconds(pause)));
        assert_eq!(pauses.longest(), seconds(5));
        tokio::time::sleep(PAUSE_TTL).await;
        pauses.record(seconds(1));
        assert_eq!(pauses.longest(), seconds(1));
    }
}
