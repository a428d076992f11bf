//! Runs schedules through days of simulated time, with right and wrong clocks.

use ozone_common::ErrorCode;
use ozone_common::id::BucketId;
use ozone_proto::om::v1::snapshot_schedule::Tier;
use ozone_proto::om::v1::{self as om, SnapshotSchedule};
use ozone_proto::schedule::{DAY_MS, HOUR_MS};

use super::schedule::{Need, need};
use super::snapshot::list;
use crate::core::command::{Caller, Command, CommandRequest, Layout, ScheduleOf};
use crate::core::restore::test_support::{BLOCK_LENGTH, Bucket, admin, at, from};

fn schedule(tiers: &[(u64, u32)]) -> Option<SnapshotSchedule> {
    Some(SnapshotSchedule::new(tiers.iter().map(|&(interval_ms, keep)| Tier { interval_ms, keep }).collect()).unwrap())
}

fn exempt() -> Command {
    Command::SetSchedule(ScheduleOf::Bucket(at()), Some(SnapshotSchedule::exemption()))
}

fn owner() -> Caller {
    Caller { admin: false, ..admin() }
}

impl Bucket {
    fn scheduled(tiers: &[(u64, u32)]) -> Self {
        let mut bucket = Self::new(1, Layout::FileSystemOptimized);
        bucket.fixture.now_ms = 100 * DAY_MS;
        bucket.run(Command::SetSchedule(ScheduleOf::Bucket(at()), schedule(tiers))).unwrap();
        bucket
    }

    fn as_owner(&mut self, command: Command) -> Result<(), ErrorCode> {
        self.fixture.run(CommandRequest { caller: owner(), ..command.into() }).map(|_| self.fixture.apply(0))
    }

    /// Advances the clock to the start of a later hour, and does what the schedule needs.
    fn pass_hours(&mut self, hours: u64) -> &mut Self {
        self.fixture.now_ms = (self.fixture.now_ms / HOUR_MS + hours) * HOUR_MS;
        let id = BucketId(self.row().id);
        while matches!(self.schedule_need(), Some(Need::Tick | Need::Expiry(_))) {
            self.run(Command::AdvanceSchedule(id)).unwrap();
        }
        self
    }

    fn schedule_need(&self) -> Option<Need> {
        let now_ms = self.fixture.now_ms;
        need(&self.fixture.store, BucketId(self.row().id), now_ms, now_ms).unwrap().map(|(need, _)| need)
    }

    fn snapshots(&self) -> Vec<om::SnapshotInfo> {
        let request = om::ListSnapshots { with_freed_bytes: true, ..Default::default() };
        list(&self.fixture.view(), &at(), &request).unwrap().snapshots
    }

    /// Returns the age of each snapshot in hours, the oldest first.
    fn ages(&self) -> Vec<u64> {
        self.snapshots().iter().map(|it| self.fixture.now_ms / HOUR_MS - it.created_ms / HOUR_MS).collect()
    }
}

#[test]
fn each_tier_keeps_its_number_of_snapshots() {
    let mut bucket = Bucket::scheduled(&[(HOUR_MS, 3), (DAY_MS, 2)]);
    assert_eq!(bucket.pass_hours(0).ages(), [0; 0], "an empty bucket gets none");
    (0..3 * 24 + 5).for_each(|_| _ = bucket.steps("write f 1").pass_hours(1));
    assert_eq!(bucket.ages(), [29, 5, 2, 1, 0]);
    bucket.settle();
}

#[test]
fn an_idle_bucket_keeps_one_snapshot_and_frees_the_rest() {
    let mut bucket = Bucket::scheduled(&[(HOUR_MS, 3)]);
    bucket.steps("write f 2").pass_hours(1).steps("write f 1").pass_hours(1).pass_hours(1);
    let freed = |bucket: &Bucket| Vec::from_iter(bucket.snapshots().iter().map(|it| it.freed_bytes.unwrap()));
    assert_eq!((bucket.ages(), freed(&bucket)), (vec![2, 1], vec![2 * 3 * BLOCK_LENGTH, 0]));
    assert_eq!(bucket.pass_hours(1).ages(), [2]);
    assert_eq!(bucket.steps("chmod / 700").pass_hours(1).ages(), [3, 0], "the root's mode is a change");
    bucket.steps("rm f");
    assert_eq!(freed(&bucket), [0, 0], "both snapshots show the file");
    (0..3).for_each(|_| _ = bucket.pass_hours(1));
    assert_eq!(bucket.ages(), [0; 0]);
    bucket.settle();
}

#[test]
fn a_wrong_clock_expires_nothing_early() {
    let mut bucket = Bucket::scheduled(&[(HOUR_MS, 3)]);
    (0..3).for_each(|_| _ = bucket.steps("write f 1").pass_hours(1));
    let (right_ms, names) = (bucket.fixture.now_ms, Vec::from_iter(bucket.snapshots().into_iter().map(|it| it.name)));
    bucket.fixture.expiry_ms = right_ms;
    (0..5).for_each(|_| _ = bucket.steps("write f 1").pass_hours(10_000));
    assert!(names.iter().all(|name| bucket.snapshots().iter().any(|it| it.name == *name)));

    // Once the clock is right again, snapshots continue, and those from the future expire too.
    (bucket.fixture.now_ms, bucket.fixture.expiry_ms) = (right_ms, u64::MAX);
    (0..4).for_each(|_| _ = bucket.steps("write f 1").pass_hours(1));
    assert_eq!(bucket.ages(), [2, 1, 0]);

    // A long shutdown costs one snapshot.
    assert_eq!(bucket.steps("write f 1").pass_hours(1000).ages(), [1001, 1000, 0]);
}

#[test]
fn the_owner_cannot_weaken_an_admins_schedule() {
    for of in [ScheduleOf::Bucket(at()), ScheduleOf::Volume(at().volume)] {
        let mut bucket = Bucket::new(1, Layout::FileSystemOptimized);
        bucket.run(Command::SetSchedule(of.clone(), schedule(&[(HOUR_MS, 3)]))).unwrap();
        let name = bucket.steps("put f 1").pass_hours(1).snapshots().remove(0).name;
        bucket.steps("rm f");
        for command in [
            Command::SetSchedule(of.clone(), None),
            exempt(),
            Command::SetSchedule(of.clone(), schedule(&[(HOUR_MS, 1)])),
            Command::DeleteSnapshot { address: at(), caller: owner(), name: name.clone() },
            Command::RenameSnapshot { address: at(), caller: owner(), name: name.clone(), to: "mine".into() },
        ] {
            assert_eq!(bucket.as_owner(command.clone()), Err(ErrorCode::PermissionDenied), "{command:?}");
        }
        let refusal = bucket.as_owner(Command::DeleteBucket { address: at() });
        assert!(matches!(refusal, Err(ErrorCode::ContainsSnapshot | ErrorCode::PermissionDenied)), "{refusal:?}");
        if matches!(of, ScheduleOf::Volume(_)) {
            bucket.as_owner(Command::SetSchedule(ScheduleOf::Bucket(at()), schedule(&[(HOUR_MS, 1)]))).unwrap();
        }
        assert_eq!(bucket.pass_hours(1).pass_hours(1).ages(), [2]);
        bucket.run(Command::RenameSnapshot { address: at(), caller: admin(), name, to: "kept".into() }).unwrap();
        for name in ["kept".to_owned(), bucket.restore(&from("kept", [])).undo_snapshot] {
            let delete = Command::DeleteSnapshot { address: at(), caller: owner(), name: name.clone() };
            assert_eq!(bucket.as_owner(delete), Err(ErrorCode::PermissionDenied));
            bucket.steps(&format!("drop {name}"));
        }
    }
}

#[test]
fn a_renamed_snapshot_stays_and_one_in_use_waits() {
    let mut bucket = Bucket::scheduled(&[(HOUR_MS, 1)]);
    let name = bucket.steps("put f 1").pass_hours(1).snapshots().remove(0).name;
    bucket.run(Command::RenameSnapshot { address: at(), caller: admin(), name, to: "kept".into() }).unwrap();
    let name = bucket.steps("put f 2").pass_hours(1).snapshots().remove(0).name;
    let id = bucket.steps("put f 3").start(&from(&name, [])).unwrap();
    let has = |bucket: &Bucket, name: &str| bucket.snapshots().iter().any(|it| it.name == name);
    assert!(has(bucket.pass_hours(1).pass_hours(1), &name));
    bucket.finish(id);
    assert_eq!(bucket.listing(), "f=2");
    assert!(!has(bucket.pass_hours(0), &name) && has(&bucket, "kept"));
}

#[test]
fn snapshots_expire_even_if_a_tick_is_always_due() {
    let mut bucket = Bucket::scheduled(&[(HOUR_MS, 2)]);
    for _ in 0..20 {
        bucket.steps("put f 1").fixture.now_ms += HOUR_MS;
        bucket.run(Command::AdvanceSchedule(BucketId(bucket.row().id))).unwrap();
        assert!(bucket.ages().len() <= 3, "{:?}", bucket.ages());
    }
}

#[test]
fn an_exempt_bucket_keeps_no_scheduled_snapshots() {
    let mut bucket = Bucket::new(1, Layout::FileSystemOptimized);
    let remove = |of| Command::SetSchedule(of, None);
    assert_eq!(bucket.run(remove(ScheduleOf::Volume(at().volume))).err(), Some(ErrorCode::InvalidArgument));
    bucket.run(Command::SetSchedule(ScheduleOf::Volume(at().volume), schedule(&[(HOUR_MS, 3), (DAY_MS, 2)]))).unwrap();
    assert_eq!(bucket.run(remove(ScheduleOf::Bucket(at()))).err(), Some(ErrorCode::InvalidArgument));
    bucket.steps("write f 1").pass_hours(1).steps("snap manual").steps("write f 1").pass_hours(1);

    bucket.run(exempt()).unwrap();
    let names = |bucket: &Bucket| Vec::from_iter(bucket.snapshots().into_iter().map(|it| it.name));
    assert_eq!(names(bucket.pass_hours(0)), ["manual"]);
    assert_eq!(names(bucket.steps("write f 1").pass_hours(24)), ["manual"]);
    assert_eq!(bucket.as_owner(remove(ScheduleOf::Bucket(at()))), Err(ErrorCode::PermissionDenied));

    bucket.run(remove(ScheduleOf::Bucket(at()))).unwrap();
    assert_eq!(bucket.steps("drop manual").pass_hours(0).ages(), [0], "the default applies again");
    bucket.run(exempt()).unwrap();
    bucket.pass_hours(0).steps("rm f").settle();
    bucket.as_owner(Command::DeleteBucket { address: at() }).unwrap();
}

#[test]
fn no_snapshot_of_a_directory_gets_into_a_trash() {
    // The columns are the directory that has a snapshot, its move, and whether that is allowed.
    for (directory, from, to, is_allowed) in [
        ("a/d", "a", ".Trash", false),
        ("a/d", "a", "user/u/.Trash", false),
        ("a/d", "a", "user/v/.Trash/Current/a", false),
        ("a/.Trash/d", "a", "user/w", false),
        ("a/.Trash", "a", "user/w", false),
        ("a/u/.Trash/d", "a", "user", false),
        ("a/d", "a", "user/w", true),
        ("a/u/d", "a", "user", true),
        ("a/.Trash/d", "a", "user", true),
        ("a/.Trash/d", "a", "b", true),
    ] {
        let mut bucket = Bucket::new(1, Layout::FileSystemOptimized);
        if let Some((parent, _)) = to.rsplit_once('/') {
            bucket.steps(&format!("mkdir {parent}"));
        }
        for step in [format!("mkdir {directory}"), format!("allow {directory} -"), format!("snap {directory}/s")] {
            bucket.steps(&step);
        }
        assert_eq!(bucket.step(&format!("trash {from}")).err(), Some(ErrorCode::ContainsSnapshot));
        let refusal = bucket.step(&format!("mv {from} {to}")).err();
        assert_eq!(refusal, (!is_allowed).then_some(ErrorCode::ContainsSnapshot), "{directory} to {to}");
    }
    for directory in [".Trash", ".Trash/u/Current/d", "user/u/.Trash", "user/u/.Trash/Current/d"] {
        let mut bucket = Bucket::new(1, Layout::FileSystemOptimized);
        bucket.steps(&format!("mkdir {directory}")).steps(&format!("allow {directory} -"));
        assert_eq!(bucket.step(&format!("snap {directory}/s")).err(), Some(ErrorCode::NotSnapshottable), "{directory}");
    }
}
