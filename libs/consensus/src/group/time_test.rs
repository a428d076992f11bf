//! Tests of the group's time with wrong clocks, downtime and admin commands.

use ozone_common::ErrorCode;
use ozone_common::env::{Clock, SeededRng};

use super::test_support::{Command, Fixture, run_iteration, try_reply};
use super::time::*;
use super::{GroupStatus, Limits, Problems, member};
use crate::call::Call;
use crate::core::MemberId;

const START: u64 = 1_700_000_000_000;
const MINUTE: u64 = 60_000;
const HOUR: u64 = 60 * MINUTE;
const DAY: u64 = 24 * HOUR;

/// A simulated leader. All clocks are specified by their error relative to the real time.
struct Leader {
    keeper: Timekeeper,
    real_ms: u64,
    boot_ms: u64,
    error_ms: i64,
    /// Whether a time server keeps the leader's clock synchronized. The server then has the same error.
    is_synchronized: bool,
}

impl Leader {
    fn start(row: Option<TimeRow>, last_stamp_ms: u64, real_ms: u64, boot_ms: u64, error_ms: i64) -> Self {
        let now = ClockReading { wall_ms: real_ms.saturating_add_signed(error_ms), boot_ms };
        let mut keeper = Timekeeper::new(MemberId(1), now);
        keeper.load(row.as_ref(), last_stamp_ms, now);
        keeper.start_leading();
        Self { keeper, real_ms, boot_ms, error_ms, is_synchronized: false }
    }

    fn new() -> Self {
        Self::start(None, 0, START, 10 * DAY, 0)
    }

    fn now(&self) -> ClockReading {
        ClockReading { wall_ms: self.real_ms.saturating_add_signed(self.error_ms), boot_ms: self.boot_ms }
    }

    fn restart(&mut self, down_ms: u64, reboots: bool, error_ms: i64) -> Self {
        let stamp = self.keeper.stamp(self.now(), 0).now_ms;
        let boot_ms = if reboots { 1_000 } else { self.boot_ms + down_ms };
        Self::start(Some(self.keeper.row(self.now())), stamp, self.real_ms + down_ms, boot_ms, error_ms)
    }

    fn advance(&mut self, ms: u64, voters: &[i64], witness: Option<i64>) {
        (self.real_ms, self.boot_ms) = (self.real_ms + ms, self.boot_ms + ms);
        let offset = |error: &i64| self.now().offset_of(self.real_ms) + error;
        let (voters, witness) = (voters.iter().map(offset).collect::<Vec<_>>(), witness.as_ref().map(offset));
        let quorum = voters.len().div_ceil(2) + 1;
        let time_server = self.is_synchronized.then(|| self.now().offset_of(self.now().wall_ms));
        self.keeper.update(self.now(), OtherClocks { voters: &voters, quorum, witness, time_server });
        self.keeper.confirm_by_evidence(self.now());
    }

    /// Runs as the only machine of a cluster, whose SCM has the same clock.
    fn run_alone(&mut self, minutes: u64, error_ms: i64, is_synchronized: bool) {
        (self.error_ms, self.is_synchronized) = (error_ms, is_synchronized);
        (0..minutes).for_each(|_| self.advance(MINUTE, &[], Some(error_ms)));
    }

    /// Returns the errors of the date and of the expiry time in whole minutes, and the time state.
    fn errors(&self) -> (i64, i64, TimeState) {
        let time = self.keeper.time(self.now());
        let minutes = |ms: u64| ((ms as f64 - self.real_ms as f64) / MINUTE as f64).round() as i64;
        (minutes(time.now_ms), minutes(time.expiry_ms), self.keeper.state(self.now()))
    }
}

const CORRECT: (i64, i64, TimeState) = (0, 0, TimeState::Confirmed);

#[test]
fn jump_of_one_clock_moves_neither_date_nor_expiry_time() {
    for voters in [&[][..], &[0], &[0, 0], &[0, 0, 0, 0]] {
        for jump in [40 * DAY as i64, -40 * DAY as i64, 3 * MINUTE as i64, -3 * MINUTE as i64] {
            let mut leader = Leader::new();
            leader.error_ms = jump;
            leader.advance(1_000, voters, Some(0));
            assert_eq!(leader.errors(), (0, 0, TimeState::ClockIgnored), "{voters:?} {jump}");
            leader.error_ms = 0;
            leader.advance(1_000, voters, Some(0));
            assert_eq!(leader.errors(), CORRECT);
            let mut others = voters.to_vec();
            others.iter_mut().take(1).for_each(|other| *other = jump);
            leader.advance(DAY, &others, Some(jump));
            assert_eq!(leader.errors(), CORRECT, "another clock is wrong");
        }
    }
}

#[test]
fn fast_clock_barely_moves_the_time() {
    let mut leader = Leader::new();
    for _ in 0..100_000 {
        leader.error_ms += 1_000;
        leader.advance(100, &[], None);
    }
    assert_eq!(leader.errors(), (0, 0, TimeState::ClockIgnored));
}

#[test]
fn jump_of_all_clocks_moves_date_but_not_expiry_time() {
    let jump = 40 * DAY as i64;
    for voters in [&[][..], &[jump, jump]] {
        let mut leader = Leader::new();
        leader.error_ms = jump;
        leader.advance(1_000, voters, Some(jump));
        leader.advance(DAY, voters, Some(jump));
        assert_eq!(leader.errors(), (40 * 1_440, 0, TimeState::Unconfirmed));
        let ahead = leader.keeper.stamp(leader.now(), 0).now_ms;
        leader.error_ms = 0;
        leader.advance(1_000, &vec![0; voters.len()], None);
        assert_eq!(leader.errors(), CORRECT);
        let time = leader.keeper.stamp(leader.now(), ahead);
        assert_eq!((time.now_ms, time.latest_ms), (leader.real_ms, ahead));
    }
}

#[test]
fn start_with_wrong_clock_expires_nothing_early_and_is_reversible() {
    for reboots in [false, true] {
        let mut ahead = Leader::new().restart(1_000, reboots, 400 * DAY as i64);
        assert_eq!(ahead.errors(), (400 * 1_440, 0, TimeState::Unconfirmed));
        assert_eq!(ahead.restart(1_000, reboots, 0).errors(), CORRECT);
        let mut behind = Leader::new().restart(1_000, reboots, -400 * DAY as i64);
        assert_eq!(behind.errors(), (0, -400 * 1_440, TimeState::LogAhead));
        assert_eq!(behind.restart(1_000, reboots, 0).errors(), CORRECT);
    }
}

#[test]
fn only_long_downtime_with_reboot_delays_expiry() {
    assert_eq!(Leader::new().restart(10 * MINUTE, true, 0).errors(), CORRECT);
    assert_eq!(Leader::new().restart(3 * DAY, false, 0).errors(), CORRECT);
    let delayed = |days: i64| (0, -days * 1_440, if days <= 7 { TimeState::Delayed } else { TimeState::Unconfirmed });
    for (days, voters, later) in [(3, &[][..], delayed(3)), (3, &[0, 0], CORRECT), (30, &[0, 0], delayed(30))] {
        let mut leader = Leader::new().restart(days as u64 * DAY, true, 0);
        leader.advance(1_000, voters, Some(0));
        assert_eq!(leader.errors(), delayed(days));
        leader.advance(60 * MINUTE, voters, Some(0));
        assert_eq!(leader.errors(), later);
        assert_eq!(leader.keeper.change(TimeChange::Confirm, leader.real_ms, leader.now()), Ok(()));
        assert_eq!(leader.restart(1_000, true, 0).errors(), CORRECT);
    }
}

const AFTER_WEEKEND: (i64, i64, TimeState) = (0, -3 * 1_440, TimeState::Delayed);

#[test]
fn time_server_ends_the_delay_after_each_weekend() {
    // Without a battery, the clock starts at the time of the shutdown, or at a fixed date.
    for error_at_boot in [0, -3 * DAY as i64, -4_000 * DAY as i64, 400 * DAY as i64] {
        let mut leader = Leader::new();
        for _ in 0..3 {
            leader = leader.restart(3 * DAY, true, error_at_boot);
            leader.run_alone(90, error_at_boot, false);
            assert!(leader.errors().1 <= -3 * 1_440, "{error_at_boot}: {:?}", leader.errors());
            leader.run_alone(59, 0, true);
            assert_eq!(leader.errors(), AFTER_WEEKEND, "{error_at_boot}");
            // A restart only begins the wait again.
            leader = leader.restart(0, true, 0);
            leader.run_alone(61, 0, true);
            assert_eq!(leader.errors(), CORRECT, "{error_at_boot}");
        }
    }
}

#[test]
fn without_evidence_expiry_continues_and_stays_late_by_the_gap() {
    let mut leader = Leader::new().restart(3 * DAY, true, 0);
    for _ in 0..100 {
        leader.run_alone(59, 0, true);
        leader.run_alone(1_440, 0, false);
        assert_eq!(leader.errors(), AFTER_WEEKEND);
    }
    let leader = leader.restart(5 * DAY, true, 0);
    assert_eq!(leader.errors(), (0, -8 * 1_440, TimeState::Unconfirmed), "the gaps add up");
}

#[test]
fn wrong_clock_expires_nothing_early_at_boot_or_later() {
    for days in [-4_000, -400, -3, 1, 3, 8, 400, 7_168] {
        for (is_at_boot, is_synchronized) in [(false, false), (false, true), (true, false), (true, true)] {
            // A time server that is some days ahead at boot cannot be told from some days without power.
            if is_at_boot && is_synchronized && (1..=7).contains(&days) {
                continue;
            }
            let (error_ms, mut leader) = (days * DAY as i64, Leader::new());
            let case = format!("{days} days, at boot: {is_at_boot}, synchronized: {is_synchronized}");
            leader.run_alone(1, 0, is_synchronized);
            if is_at_boot {
                leader = leader.restart(0, true, error_ms);
            }
            for _ in 0..2 {
                leader.run_alone(1_440, error_ms, is_synchronized);
                assert!(leader.errors().1 <= 0, "{case}: {:?}", leader.errors());
                assert!(!is_synchronized || leader.errors().2.needs_admin(), "{case}");
                leader = leader.restart(0, true, error_ms);
            }
            leader.run_alone(1, 0, is_synchronized);
            assert_eq!(leader.errors(), CORRECT, "{case}");
            leader = leader.restart(3 * DAY, true, 0);
            leader.run_alone(61, 0, true);
            assert_eq!(leader.errors(), CORRECT, "{case}: a corrected time server counts again");
        }
    }
}

#[test]
fn time_server_that_moves_ahead_in_small_steps_confirms_nothing() {
    let mut leader = Leader::new();
    (0..=144).for_each(|step| leader.run_alone(1, step * 10 * MINUTE as i64, true));
    leader.run_alone(1_440, DAY as i64, true);
    assert_eq!(leader.errors(), (1_440, 0, TimeState::Unconfirmed));
}

#[test]
fn quorum_that_jumps_ahead_confirms_nothing_unless_it_has_just_started() {
    let jump = 3 * DAY as i64;
    let run = |leader: &mut Leader, minutes, error_ms| {
        leader.error_ms = error_ms;
        (0..minutes).for_each(|_| leader.advance(MINUTE, &[error_ms; 2], None));
    };
    let mut leader = Leader::new().restart(3 * DAY, true, -jump);
    run(&mut leader, 5, -jump);
    run(&mut leader, 61, 0);
    assert_eq!(leader.errors(), CORRECT);
    run(&mut leader, 1_440, jump);
    assert_eq!(leader.errors(), (3 * 1_440, 0, TimeState::Unconfirmed));
    assert_eq!(leader.keeper.change(TimeChange::Confirm, leader.now().wall_ms, leader.now()), Ok(()));
    assert_eq!(leader.restart(DAY, true, jump).errors().2, TimeState::Delayed);
}

#[test]
fn member_stores_the_time_that_a_time_server_confirms() {
    let fixture = Fixture::new(Limits::default());
    let run = |member: &mut member::Member<_>, minutes| {
        for _ in 0..minutes {
            fixture.clock.advance(MINUTE);
            run_iteration(member, Vec::new()).0.unwrap();
        }
    };
    let restart_after = |off_ms| {
        fixture.crash(&SeededRng::new(1));
        fixture.clock.jump_to(fixture.clock.now_ms() + off_ms);
        fixture.open().unwrap()
    };
    let hours_late =
        |member: &member::Member<_>| (fixture.clock.now_ms() - member.status().time.expiry_ms + MINUTE) / HOUR;
    run(&mut fixture.open().unwrap(), 2);
    let mut member = restart_after(60 * HOUR);
    run(&mut member, 90);
    assert_eq!(hours_late(&member), 60);
    let delayed = GroupStatus { time_state: TimeState::Delayed, ..member.status() };
    assert!(delayed.time_problem("om").unwrap().contains("60.0 hours late"));
    assert_eq!(delayed.problems("om"), Problems::default());

    fixture.clock.set_synchronized(true);
    run(&mut member, 62);
    assert_eq!(hours_late(&member), 0);
    drop(member);
    fixture.clock.set_synchronized(false);
    let mut member = restart_after(0);
    run(&mut member, 1);
    assert_eq!(hours_late(&member), 0);
}

#[test]
fn future_log_time_expires_nothing_and_is_repaired_on_all_members() {
    let future = START + 400 * DAY;
    let (mut leader, mut follower) =
        (Leader::start(None, future, START, 0, 0), Leader::start(None, future, START, 7, 0));
    assert_eq!(leader.errors(), (400 * 1_440, 0, TimeState::LogAhead));
    let now = leader.now();
    assert_eq!(leader.keeper.change(TimeChange::Confirm, START, now), Err(TimeChangeError::WrongDirection));
    assert_eq!(leader.keeper.change(TimeChange::Repair, START - DAY, now), Err(TimeChangeError::ClocksDiffer));
    assert_eq!(leader.keeper.change(TimeChange::Repair, START, now), Ok(()));
    follower.keeper.load(Some(&leader.keeper.row(now)), future, follower.now());
    assert_eq!((leader.errors(), follower.errors()), (CORRECT, CORRECT));
    assert_eq!(follower.keeper.time(follower.now()).latest_ms, future);
}

#[test]
fn serves_new_clients_after_evicting_future_dated_sessions() {
    let fixture = Fixture::new(Limits { sessions_max: 1, ..Limits::default() });
    let add = |member: &mut member::Member<_>| {
        let call = Call { client: fixture.client(), sequence: 1, lowest_unanswered: 1 };
        let (result, mut receivers) =
            run_iteration(member, vec![(Some(call), Command::Add { name: 1, by: 1, padding: 0 })]);
        result.unwrap();
        try_reply(&mut receivers[0]).unwrap().map(drop).map_err(|error| error.code)
    };
    let restart_at = |wall_ms| {
        fixture.crash(&SeededRng::new(1));
        fixture.clock.jump_to(wall_ms);
        fixture.open().unwrap()
    };
    assert_eq!(add(&mut fixture.open().unwrap()), Ok(()));
    let mut member = restart_at(START + 400 * DAY);
    for _ in 0..2 {
        fixture.clock.advance(2 * MINUTE);
        assert_eq!(add(&mut member), Ok(()));
    }
    drop(member);
    let mut member = restart_at(START + 5 * MINUTE);
    fixture.clock.advance(1);
    assert_eq!(add(&mut member), Err(ErrorCode::Overloaded), "the only slot is in use");
    fixture.clock.advance(2 * MINUTE);
    assert_eq!(add(&mut member), Ok(()));
    assert_eq!(fixture.position().unwrap().now_ms, fixture.clock.now_ms());
}

#[test]
fn a_restore_confirms_only_a_clock_that_is_moderately_ahead_of_the_backup() {
    let leader = Leader::new();
    let backed_up = leader.keeper.row(leader.now());
    for (gap_ms, expected) in [
        (DAY, TimeState::Confirmed),
        (RESTORE_GAP_MAX_MS, TimeState::Confirmed),
        (RESTORE_GAP_MAX_MS + 1, TimeState::Unconfirmed),
    ] {
        let row = backed_up.clone().confirmed_by_restore(START + gap_ms).unwrap_or(backed_up.clone());
        assert_eq!(Leader::start(Some(row), START, START + gap_ms, 1_000, 0).errors().2, expected, "{gap_ms}");
    }
    assert!(backed_up.confirmed_by_restore(START - 1).is_none());
}
