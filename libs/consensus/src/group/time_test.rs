//! Tests of the group's time with wrong clocks, downtime and admin commands.

use ozone_common::ErrorCode;
use ozone_common::env::{Clock, SeededRng};

use super::test_support::{Command, Fixture, run_iteration, try_reply};
use super::time::*;
use super::{Limits, member};
use crate::call::Call;
use crate::core::MemberId;

const START: u64 = 1_700_000_000_000;
const MINUTE: u64 = 60_000;
const DAY: u64 = 1_440 * MINUTE;

/// A simulated leader. All clocks are specified by their error relative to the real time.
struct Leader {
    keeper: Timekeeper,
    real_ms: u64,
    boot_ms: u64,
    error_ms: i64,
}

impl Leader {
    fn start(row: Option<TimeRow>, last_stamp_ms: u64, real_ms: u64, boot_ms: u64, error_ms: i64) -> Self {
        let now = ClockReading { wall_ms: real_ms.saturating_add_signed(error_ms), boot_ms };
        let mut keeper = Timekeeper::new(MemberId(1), now);
        keeper.load(row.as_ref(), last_stamp_ms, now);
        keeper.start_leading();
        Self { keeper, real_ms, boot_ms, error_ms }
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
        self.keeper.update(self.now(), OtherClocks { voters: &voters, quorum, witness });
        self.keeper.confirm_by_quorum(self.now());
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
    let delayed = |days: i64| (0, -days * 1_440, TimeState::Unconfirmed);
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
