//! Two clusters take random changes and switch their roles. A pass is made of the commands that the service proposes.

use std::ops::Bound;

use ozone_common::ErrorCode;
use ozone_common::acl::Right;
use ozone_common::name::VolumeName;
use ozone_common::replication::Replication;
use ozone_kvstore::Read;
use ozone_proto::om::v1 as om;
use ozone_proto::om::v1::change_site::{Change, Demote, Pair, Promote};
use ozone_proto::site::LEFTOVERS;

use super::definition::{self, Kind};
use super::{ClusterCommand, Received, Sender, follow, require};
use crate::core::CoreError;
use crate::core::access::native::reach_bucket;
use crate::core::command::*;
use crate::core::identity::policy;
use crate::core::invariants;
use crate::core::site::Site;
use crate::core::test_support::{CoreFixture, address, bucket, put};
use crate::tables::identity;
use crate::tables::secret;
use crate::tables::site::RemoteRow;

const USERS: [&str; 4] = ["ann", "bob", "acme$ann", "acme$bob"];
const KEYS: [&str; 7] = ["ann", "bob", "acme$ann", "acme$bob", "K0", "K1", "K2"];

struct Cluster {
    core: CoreFixture,
    name: &'static str,
}

impl Cluster {
    fn new(seed: u64, name: &'static str, is_replica: bool) -> Self {
        let mut cluster = Self { core: CoreFixture::new(seed), name };
        let remote = om::Remote { name: "other".into(), ..Default::default() };
        cluster
            .run(Command::Site(SiteCommand::PutRemote(Box::new(RemoteRow { remote, ..Default::default() }))))
            .unwrap();
        cluster.change(Change::Pair(Pair { remote: "other".into(), is_replica, ..Default::default() })).unwrap();
        let (service, digest) = (|| "site".to_owned(), || "d".into());
        for command in [
            RangerCommand::PutChunk { service: service(), digest: digest(), index: 0, data: digest() },
            RangerCommand::Activate { service: service(), digest: digest(), chunks: 1, is_hdfs: false },
        ] {
            cluster.run(Command::Ranger(command)).unwrap();
        }
        cluster
    }

    fn run(&mut self, command: Command) -> Result<(), ErrorCode> {
        self.core.now_ms += 1;
        let outcome = self.core.run_unapplied(CommandRequest::from(command));
        self.core.apply(0);
        outcome.map(drop)
    }

    fn change(&mut self, change: Change) -> Result<(), ErrorCode> {
        self.run(Command::Cluster(ClusterCommand::Change(change)))
    }

    fn set_secret(&mut self, user: &str) {
        self.run(Command::SetSecret { user: user.into(), secret_key: "secret".into() }).unwrap();
    }

    fn attach(&mut self, user: &str, policy: &str, document: &str) {
        self.run(Command::PutPolicy { name: policy.into(), document: Some(document.into()) }).unwrap();
        let change = IdentityChange::Attach(policy.into());
        self.run(Command::ChangeIdentity { kind: IdentityKind::User, name: user.into(), change }).unwrap();
    }

    /// Many of these commands are invalid in the state that they find.
    fn change_randomly(&mut self) {
        let pick = |names: &[&str]| names[self.core.random_below(names.len())].to_owned();
        let (user, group, policy) = (pick(&USERS), pick(&["dev", "ops"]), pick(&["read", "write"]));
        let (acme, plain) = (VolumeName::new("acme").unwrap(), pick(&USERS[..2]));
        let holder = if self.core.one_in(2) { (IdentityKind::User, &user) } else { (IdentityKind::Group, &group) };
        let identity =
            |(kind, name): (_, &String), change| Command::ChangeIdentity { kind, name: name.clone(), change };
        let tenant = |change| Command::ChangeTenantUser {
            tenant: acme.clone(),
            user: plain.clone(),
            change,
            new_secret: "s".into(),
        };
        let place = address(&(pick(&["acme", "vol"]), pick(&["one", "two"])));
        let admin = Caller { admin: true, ..Caller::default() };
        let command = match self.core.random_below(19) {
            0 => Command::PutPolicy { name: policy, document: Some(pick(&["a", "b"])) },
            1 => Command::PutPolicy { name: policy, document: None },
            2 | 3 => identity(holder, IdentityChange::Attach(policy)),
            4 => identity(holder, IdentityChange::Detach(policy)),
            5 if self.core.one_in(3) => identity((IdentityKind::Group, &group), IdentityChange::Resume),
            5 => identity((IdentityKind::Group, &group), IdentityChange::AddUser(user.clone())),
            6 => identity((IdentityKind::Group, &group), IdentityChange::RemoveUser(user.clone())),
            7 => Command::SetSecret { user, secret_key: "secret".into() },
            8 => Command::CreateAccessKey { user, access_key: pick(&KEYS[4..]), new_secret: "s".into(), expires_ms: 0 },
            9 => Command::RevokeSecret { user, access_key: pick(&KEYS) },
            10 => {
                let changes = [UserChange::Suspend, UserChange::Resume, UserChange::Delete];
                Command::ChangeUser { user, change: changes[self.core.random_below(3)] }
            }
            11 => Command::CreateVolume { volume: acme, owner: plain, quota: Quota::default(), tenant: true },
            12 => tenant(TenantChange::Assign),
            13 => tenant(TenantChange::Revoke),
            14 => Command::CreateBucket(CreateBucket {
                lock: Some(Default::default()),
                ..bucket(place, &plain, Layout::ObjectStore)
            }),
            15 => Command::DeleteBucket { address: place },
            16 | 17 => {
                let binding = om::RangerBinding { service: "site".into(), ..Default::default() };
                let name = BoundName::new("vol", &pick(&["", "one", "two"])).unwrap();
                Command::Ranger(RangerCommand::Bind(name, self.core.one_in(2).then_some(binding)))
            }
            _ => {
                let document = self.core.one_in(2).then(|| pick(&["a", "b"]).into());
                Command::PutSetting { address: place, caller: admin, kind: SettingKind::Policy, document }
            }
        };
        assert_ne!(self.run(command), Err(ErrorCode::Internal));
    }

    /// Runs a pass, and returns the names that the replica has refused.
    fn share(&mut self, replica: &mut Self) -> Vec<String> {
        let pair = require(&self.core.store).unwrap();
        let sender = Sender { cluster: self.name.into(), epoch: pair.role.epoch };
        let own = ["site-pair".to_owned()];
        let listing = definition::list(&self.core.store, &pair, replica.name, &own).unwrap();
        let page = om::DefinitionPage { after: String::new(), hashes: listing.to_wire(), is_last: true };
        let mut hashes = listing.hashes;
        let differing = follow::compare(&replica.core.store, &page).unwrap();
        let mut send = |definition| {
            let placement = (Replication::ONE, 1);
            let received = Received { definition, encrypted_secret: "secret".into(), placement, is_admins: false };
            let command = Command::Cluster(ClusterCommand::Follow(sender.clone(), Box::new(received)));
            (0..3).try_for_each(|_| replica.run(command.clone()))
        };
        let differing = differing.into_iter().filter(|name| !listing.held.contains(name));
        let mut refused = follow::in_order(differing.collect(), &hashes);
        refused.retain(|name| {
            let found = definition::with_needs(&self.core.store, name.clone()).unwrap();
            let removal = om::Definition { name: name.clone(), ..Default::default() };
            send(if hashes.contains_key(name) { found } else { removal }).is_err()
        });
        for name in follow::outdated_keys(&self.core.store, &refused).unwrap() {
            send(om::Definition { name, ..Default::default() }).unwrap();
        }
        for (name, _) in follow::agreed(&self.core.store, "", None).unwrap() {
            hashes.entry(name).or_insert(0);
        }
        for (name, hash) in
            hashes.into_iter().filter(|(name, _)| !refused.contains(name) && !listing.held.contains(name))
        {
            self.run(Command::Cluster(ClusterCommand::Confirm(om::DefinitionHash { name, hash, bucket: None })))
                .unwrap();
        }
        let was_forced = require(&replica.core.store).unwrap().accepts_any;
        let report = om::ClusterReport { complete_ms: self.core.now_ms, was_forced, ..Default::default() };
        replica.run(Command::Cluster(ClusterCommand::Receive(sender, Box::new(report)))).unwrap();
        refused.iter().map(|name| definition::describe(name)).collect()
    }

    /// Returns what a gateway learns about each key, and each bucket's owner and policy, and the bindings to Ranger.
    fn observe(&self) -> Vec<String> {
        assert_eq!(invariants::check(&self.core.store).unwrap(), [""; 0]);
        let view = &self.core.store;
        let key = |name: &str| {
            let row = secret::get(view, name).unwrap()?;
            let user = identity::get(view, IdentityKind::User, row.owner(name)).unwrap();
            let documents = policy::documents(view, &user, &[], &[]).unwrap();
            Some(format!("{name} {} {documents:?} {} {}", row.owner(name), user.role, user.suspended_until_ms))
        };
        let bucket = |site: Site| {
            let policy = crate::tables::setting::get(view, site.id, SettingKind::Policy).unwrap();
            format!("{} {} {policy:?} {:?}", site.address, site.bucket.owner, site.bucket.ranger)
        };
        let mut all: Vec<_> =
            Site::all(view).unwrap().into_iter().map(bucket).chain(KEYS.into_iter().filter_map(key)).collect();
        all.extend(crate::core::buckets::binding::all(view).unwrap().iter().map(|binding| format!("{binding:?}")));
        all.sort();
        all
    }

    /// Returns the number of each user's latest suspension. A user who is still suspended has no sessions anyway.
    fn suspensions(&self) -> [u64; 4] {
        let view = &self.core.store;
        USERS.map(|user| match identity::get(view, IdentityKind::User, user).unwrap().suspended_until_ms {
            0 => crate::tables::revocation::suspension(view, user).unwrap().unwrap_or_default().sequence,
            _ => u64::MAX,
        })
    }

    fn switch_to(&mut self, other: &mut Self) {
        for site in Site::all(&self.core.store).unwrap() {
            self.run(Command::Site(SiteCommand::Change(site.address, Change::Demote(Demote::default())))).unwrap();
        }
        self.change(Change::Demote(Demote::default())).unwrap();
        other.core.now_ms = other.core.now_ms.max(self.core.now_ms);
        other.change(Change::Promote(Promote::default())).unwrap();
        for site in Site::all(&other.core.store).unwrap() {
            let rules = Some(om::SiteRules::for_destination("other", &site.address.to_wire(), false, None));
            let rules =
                rules.map(|rules| om::SiteRules { destination: site.address.to_wire().path()[1..].into(), ..rules });
            let promote = Change::Promote(Promote { rules, force: true });
            other.run(Command::Site(SiteCommand::Change(site.address, promote))).unwrap();
        }
    }
}

fn clusters(seed: u64) -> (Cluster, Cluster) {
    (Cluster::new(seed, "east", false), Cluster::new(seed + 1, "west", true))
}

#[test]
fn the_replica_admits_what_the_primary_does_through_switches() {
    for seed in 0..20 {
        let (mut primary, mut replica) = clusters(seed);
        for round in 0..30 {
            let before = [primary.suspensions(), replica.suspensions()];
            (0..primary.core.random_below(20)).for_each(|_| primary.change_randomly());
            assert_eq!(primary.share(&mut replica), [""; 0], "seed {seed}, round {round}");
            // A new number ends the sessions that a cluster has issued.
            let ended = |now: [u64; 4], before: [u64; 4]| Vec::from_iter((0..4).filter(|it| now[*it] != before[*it]));
            assert_eq!(
                ended(primary.suspensions(), before[0]),
                ended(replica.suspensions(), before[1]),
                "seed {seed}, round {round}"
            );
            assert_eq!(primary.observe(), replica.observe(), "seed {seed}, round {round}");
            if primary.core.one_in(4) {
                primary.switch_to(&mut replica);
                std::mem::swap(&mut primary, &mut replica);
            }
        }
    }
}

#[test]
fn a_namesake_is_replaced_only_by_force_and_lends_no_permissions() {
    let (mut east, mut west) = clusters(1);
    east.attach("ann", "read", "narrow");
    west.attach("carl", "read", "wide");
    ["ann", "bob"].into_iter().for_each(|user| east.set_secret(user));
    west.core.now_ms += 1000;
    west.set_secret("bob");
    let before = west.observe();
    assert_eq!(east.share(&mut west), ["policy read", "user ann", "access key ann", "access key bob"]);
    assert_eq!(west.observe(), before);
    west.change(Change::Demote(Demote { force: true, ..Default::default() })).unwrap();
    assert_eq!(east.share(&mut west), [""; 0]);
    assert_eq!(east.observe(), west.observe());
    assert!(!require(&west.core.store).unwrap().accepts_any);
}

#[test]
fn a_revocation_holds_on_whichever_site_it_was_made() {
    let (mut east, mut west) = clusters(1);
    ["ann", "bob"].into_iter().for_each(|user| east.set_secret(user));
    east.share(&mut west);
    let revoke = |user: &str| Command::RevokeSecret { user: user.into(), access_key: String::new() };
    west.run(revoke("ann")).unwrap();
    west.run(Command::SetKeyExpiry {
        user: "bob".into(),
        access_key: "bob".into(),
        expires_ms: u64::from(u32::MAX) << 10,
    })
    .unwrap();
    east.run(revoke("bob")).unwrap();
    assert_eq!(east.share(&mut west), ["access key ann"]);
    assert_eq!(west.observe(), [""; 0]);
}

#[test]
fn a_deleted_user_keeps_no_key_of_the_replicas_own() {
    let (mut east, mut west) = clusters(1);
    let extra = |key: &str| Command::CreateAccessKey {
        user: "ann".into(),
        access_key: key.into(),
        new_secret: "s".into(),
        expires_ms: 0,
    };
    east.set_secret("ann");
    east.share(&mut west);
    assert_eq!(west.run(extra("K0")), Err(ErrorCode::PreconditionFailed));
    // The old primary has not learned of the failover yet.
    west.change(Change::Promote(Promote::default())).unwrap();
    east.run(extra("K1")).unwrap();
    east.change(Change::Demote(Demote::default())).unwrap();
    west.run(Command::ChangeUser { user: "ann".into(), change: UserChange::Delete }).unwrap();
    assert_eq!(west.share(&mut east), [""; 0]);
    assert_eq!(east.observe(), [""; 0]);
}

#[test]
fn a_conflict_keeps_no_replaced_secret_and_no_suspended_user_valid() {
    let (mut east, mut west) = clusters(1);
    ["ann", "bob"].into_iter().for_each(|user| east.set_secret(user));
    east.share(&mut west);
    west.attach("carl", "read", "wide");
    ["ann", "bob"].into_iter().for_each(|user| east.attach(user, "read", "narrow"));
    east.set_secret("ann");
    east.run(Command::ChangeUser { user: "bob".into(), change: UserChange::Suspend }).unwrap();
    for _ in 0..2 {
        assert!(east.share(&mut west).contains(&"user bob".to_owned()));
        assert_eq!(west.observe(), [""; 0]);
    }
}

#[test]
fn a_user_follows_again_after_a_suspension_on_the_replica() {
    let (mut east, mut west) = clusters(1);
    east.attach("ann", "read", "narrow");
    east.share(&mut west);
    for change in [UserChange::Suspend, UserChange::Resume] {
        west.run(Command::ChangeUser { user: "ann".into(), change }).unwrap();
    }
    let before = west.suspensions();
    east.attach("ann", "write", "wide");
    assert_eq!(east.share(&mut west), [""; 0]);
    assert_eq!(west.suspensions(), before);
}

#[test]
fn a_namesake_gets_no_bucket_and_no_policy_of_a_group() {
    let (mut east, mut west) = clusters(1);
    let group = |change| Command::ChangeIdentity { kind: IdentityKind::Group, name: "dev".into(), change };
    west.set_secret("ann");
    west.run(group(IdentityChange::AddUser("ann".into()))).unwrap();
    east.run(Command::PutPolicy { name: "read".into(), document: Some("a".into()) }).unwrap();
    east.run(group(IdentityChange::Attach("read".into()))).unwrap();
    let create = bucket(address(&("vol".into(), "one".into())), "ann", Layout::ObjectStore);
    east.run(Command::CreateBucket(CreateBucket { lock: Some(Default::default()), ..create })).unwrap();
    let before = west.observe();
    assert_eq!(east.share(&mut west), ["group dev", "volume vol", "bucket /vol/one"]);
    assert_eq!(west.observe(), before);
}

#[test]
fn a_bucket_of_the_replicas_own_takes_no_copies() {
    let (mut east, mut west) = clusters(1);
    let place = address(&("vol".into(), "one".into()));
    let create = CreateBucket { lock: Some(Default::default()), ..bucket(place.clone(), "ann", Layout::ObjectStore) };
    [&mut east, &mut west].into_iter().for_each(|site| site.run(Command::CreateBucket(create.clone())).unwrap());
    assert_eq!(east.share(&mut west), [definition::describe(&Kind::Bucket.name("/vol/one"))]);
    assert!(Site::all(&east.core.store).unwrap().is_empty());
    west.run(Command::Site(SiteCommand::Change(place.clone(), Change::Demote(Demote::default())))).unwrap();
    assert_eq!(east.share(&mut west), [""; 0]);
    assert!(Site::find(&east.core.store, &place).unwrap().role.sends());
}

fn place(volume: &str, name: &str) -> Address {
    address(&(volume.into(), name.into()))
}

fn versioned(place: Address) -> Command {
    Command::CreateBucket(CreateBucket { lock: Some(Default::default()), ..bucket(place, "ann", Layout::ObjectStore) })
}

#[test]
fn a_deleted_bucket_goes_even_if_its_successor_cannot_follow() {
    let (mut east, mut west) = clusters(1);
    east.run(versioned(place("vol", "one"))).unwrap();
    east.share(&mut west);
    east.run(Command::DeleteBucket { address: place("vol", "one") }).unwrap();
    east.run(Command::CreateBucket(bucket(place("vol", "one"), "bob", Layout::ObjectStore))).unwrap();
    assert_eq!(east.share(&mut west), [""; 0]);
    assert_eq!(west.observe(), [""; 0]);
    east.switch_to(&mut west);
    assert_eq!(west.share(&mut east), [""; 0]);
    assert_eq!(Site::find(&east.core.store, &place("vol", "one")).unwrap().bucket.owner, "bob");
}

#[test]
fn acls_follow_only_to_the_replica_of_the_pair() {
    let (mut east, mut west) = clusters(1);
    east.run(versioned(place("vol", "one"))).unwrap();
    east.share(&mut west);
    let sends_access = |east: &Cluster| {
        super::sends_within_pair(&east.core.store, &Site::find(&east.core.store, &place("vol", "one")).unwrap())
            .unwrap()
    };
    assert!(sends_access(&east));
    let remote = om::Remote { name: "third".into(), ..Default::default() };
    east.run(Command::Site(SiteCommand::PutRemote(Box::new(RemoteRow { remote, ..Default::default() })))).unwrap();
    let rules = om::SiteRules::for_destination("third", &place("vol", "one").to_wire(), false, None);
    east.run(Command::Site(SiteCommand::SetRules(place("vol", "one"), Some(rules), None))).unwrap();
    assert!(!sends_access(&east));
}

#[test]
fn a_user_changes_no_shared_definition_on_the_replica() {
    let (mut east, mut west) = clusters(1);
    east.run(versioned(place("vol", "one"))).unwrap();
    east.share(&mut west);
    let link =
        CreateBucket { source: Some(place("vol", "one")), ..bucket(place("own", "link"), "ann", Layout::ObjectStore) };
    west.run(Command::CreateBucket(link)).unwrap();
    let caller = Caller { user: "ann".into(), policy_allows: true, ..Caller::default() };
    let owner = |volume: &str| Command::UpdateVolume {
        volume: VolumeName::new(volume).unwrap(),
        caller: caller.clone(),
        change: VolumeChange { owner: Some("bob".into()), ..Default::default() },
    };
    let tags = |address| Command::UpdateBucket {
        address,
        caller: caller.clone(),
        change: BucketChange { tags: Some(Vec::new()), ..Default::default() },
    };
    let mut run = |command| {
        west.core.run_unapplied(CommandRequest { caller: caller.clone(), acl_checks: Vec::new(), command }).map(drop)
    };
    for command in [owner("vol"), tags(place("vol", "one")), tags(place("own", "link"))] {
        assert_eq!(run(command), Err(ErrorCode::InvalidBucketState));
    }
    assert_eq!(run(owner("own")), Ok(()));
}

#[test]
fn only_admins_reach_the_leftovers_even_without_acls() {
    let (mut east, mut west) = clusters(1);
    east.run(versioned(place("vol", "one"))).unwrap();
    east.share(&mut west);
    let copy = Command::CommitKey(put(place("vol", "one"), b"k", "ann", "x"));
    let caller = Caller { admin: true, is_other_site: true, ..Caller::default() };
    west.core.run_unapplied(CommandRequest { caller, acl_checks: Vec::new(), command: copy }).unwrap();
    west.core.apply(0);
    east.run(Command::DeleteBucket { address: place("vol", "one") }).unwrap();
    assert_eq!(east.share(&mut west), [""; 0]);
    let name = west.core.store.scan_prefix(crate::tables::bucket::TABLE, b"", Bound::Unbounded).unwrap().next();
    let name = name.unwrap().unwrap().0;
    let (volume, name) = crate::tables::bucket::split(&name).unwrap();
    let aside = place(volume, name);
    assert_eq!(aside.volume.as_str(), LEFTOVERS);
    assert_eq!(crate::tables::bucket::get(&west.core.store, "vol", "one").unwrap(), None);
    let caller = Caller { user: "ann".into(), ..Caller::default() };
    for target in [AclTarget::Volume(aside.volume.clone()), AclTarget::Bucket(aside)] {
        let reached = reach_bucket(&west.core.view(), &caller, &RequiredAccess::new(target, Right::Read), false);
        assert!(matches!(reached, Err(CoreError::Rejected(error)) if error.code == ErrorCode::PermissionDenied));
    }
}

#[test]
fn the_pairs_user_writes_only_to_shared_buckets_and_only_until_the_pair_ends() {
    let (mut east, mut west) = clusters(1);
    east.run(versioned(place("vol", "one"))).unwrap();
    east.share(&mut west);
    west.run(versioned(place("own", "two"))).unwrap();
    west.run(Command::Site(SiteCommand::Change(place("own", "two"), Change::Demote(Demote::default())))).unwrap();
    let writers = |west: &Cluster| -> Vec<_> {
        Site::all(&west.core.store).unwrap().into_iter().map(|site| site.state.mirror.writer).collect()
    };
    assert_eq!(writers(&west), ["site-pair", ""]);
    west.change(Change::Pair(Pair::default())).unwrap();
    assert_eq!(writers(&west), ["", ""]);
}
