//! Runs the lifecycle work of a [`CoreFixture`] as the background loop does.

use ozone_common::id::BucketId;
use ozone_proto::om::v1::Lifecycle;
use ozone_proto::om::v1::lifecycle::Rule;
use prost::Message;

use super::plan::{self, Cursor, Limits};
use crate::core::command::{Address, Caller, Command, SettingKind};
use crate::core::test_support::CoreFixture;

/// Small limits make the work on a few keys take several steps.
const LIMITS: Limits = Limits { commands: 2, entries: 2, scanned: 5, indexed: 3 };

/// Returns the command that replaces the rules of a bucket.
pub(crate) fn put_rules(address: &Address, rules: Vec<Rule>) -> Command {
    Command::PutSetting {
        address: address.clone(),
        caller: Caller { admin: true, ..Caller::default() },
        kind: SettingKind::Lifecycle,
        document: Some(Lifecycle { rules }.encode_to_vec().into()),
    }
}

/// The state of the background loop.
#[derive(Default)]
pub(crate) struct Worker {
    current: Option<(BucketId, Cursor)>,
}

impl Worker {
    /// Returns the commands of the next step, or `None` if no bucket has work. Sometimes forgets its position first, as
    /// a new leader does.
    pub(in crate::core) fn plan(&mut self, fixture: &mut CoreFixture) -> Option<Vec<Command>> {
        fixture.apply(0);
        let now_ms = fixture.now_ms.min(fixture.expiry_ms);
        let id = *plan::buckets_with_work(&fixture.store, now_ms).unwrap().first()?;
        self.current.take_if(|(current, _)| *current != id || fixture.one_in(8));
        let (_, cursor) = self.current.get_or_insert_with(|| (id, Cursor::default()));
        let commands = plan::next_step(&fixture.view(), id, cursor, now_ms, LIMITS).unwrap();
        Some(commands.expect("a bucket that has work has a next step"))
    }
}

/// Does all work that is due.
pub(in crate::core) fn run_due_work(fixture: &mut CoreFixture) {
    let mut worker = Worker::default();
    for _ in 0..10_000 {
        let Some(commands) = worker.plan(fixture) else { return };
        for command in commands {
            fixture.run(command).unwrap();
        }
    }
    panic!("the lifecycle work did not finish");
}
