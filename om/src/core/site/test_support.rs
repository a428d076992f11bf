//! One site with one bucket, for the tests of this module.

use ozone_common::ErrorCode;
use ozone_proto::om::v1 as om;
use ozone_proto::om::v1::change_site::{Change, Demote, Promote};

use super::{Site, SiteCommand, status};
use crate::core::command::{Address, BucketLockRow, Command, CommandRequest, CreateBucket, Layout};
use crate::core::invariants;
use crate::core::test_support::{CoreFixture, address, bucket, put};
use crate::tables::site::RemoteRow;

pub(super) const REFUSED: Result<(), ErrorCode> = Err(ErrorCode::InvalidBucketState);

pub(super) fn named(bucket: &str) -> Address {
    address(&("vol".into(), bucket.into()))
}

pub(super) fn data() -> Address {
    named("data")
}

pub(super) fn remote(name: &str) -> SiteCommand {
    let remote = om::Remote { name: name.into(), allowed: vec!["/vol/data".into()], ..Default::default() };
    SiteCommand::PutRemote(Box::new(RemoteRow { remote, ..RemoteRow::default() }))
}

pub(super) struct TestSite {
    pub core: CoreFixture,
}

impl TestSite {
    pub fn new(seed: u64, layout: Layout) -> Self {
        let mut site = Self { core: CoreFixture::new(seed) };
        site.create(data(), layout);
        site.command(remote("other")).unwrap();
        site
    }

    /// Object lock gives a bucket without directories its versioning.
    pub fn create(&mut self, address: Address, layout: Layout) {
        let lock = (layout == Layout::ObjectStore).then(BucketLockRow::default);
        self.run(Command::CreateBucket(CreateBucket { lock, ..bucket(address, "alice", layout) })).unwrap();
    }

    pub fn run(&mut self, command: impl Into<CommandRequest>) -> Result<(), ErrorCode> {
        self.core.now_ms += 1;
        let outcome = self.core.run_unapplied(command);
        self.core.apply(0);
        outcome.map(drop)
    }

    pub fn command(&mut self, command: SiteCommand) -> Result<(), ErrorCode> {
        self.run(Command::Site(command))
    }

    pub fn put(&mut self, key: &str) -> Result<(), ErrorCode> {
        self.run(Command::CommitKey(put(data(), key.as_bytes(), "bob", self.core.random_below(1 << 30).to_string())))
    }

    pub fn site(&self) -> Site {
        Site::find(&self.core.store, &data()).unwrap()
    }

    pub fn status(&self) -> om::BucketSite {
        status::describe(&self.core.store, &self.site(), self.core.now_ms).unwrap()
    }

    pub fn revision(&self) -> u64 {
        self.site().remote(&self.core.store).unwrap().1
    }

    pub fn rules(&self) -> om::SiteRules {
        om::SiteRules::for_destination("other", &data().to_wire(), self.site().is_mirror(), None)
    }

    pub fn replicate(&mut self) {
        self.command(SiteCommand::SetRules(data(), Some(self.rules()), None)).unwrap();
    }

    pub fn demote(&mut self, force: bool) -> Result<(), ErrorCode> {
        self.command(SiteCommand::Change(data(), Change::Demote(Demote { writer: String::new(), force })))
    }

    pub fn promote(&mut self) -> Result<(), ErrorCode> {
        self.command(SiteCommand::Change(data(), Change::Promote(Promote { rules: Some(self.rules()), force: false })))
    }

    pub fn hear_from(&mut self, other: &Self) {
        self.command(SiteCommand::NotePeer(self.site().id, self.revision(), other.site().as_peer())).unwrap();
    }

    pub fn settle(&mut self, result: om::SiteResult) {
        self.command(SiteCommand::Settle(self.site().id, self.revision(), vec![result])).unwrap();
    }

    /// Takes the leader's own steps.
    pub fn advance(&mut self) {
        while self.site().bucket.site.is_some() && self.site().can_advance(&self.core.view(), self.core.now_ms).unwrap()
        {
            self.command(SiteCommand::Advance(self.site().id)).unwrap();
        }
    }

    pub fn check(&self) {
        assert_eq!(invariants::check(&self.core.store).unwrap(), [""; 0]);
    }
}
