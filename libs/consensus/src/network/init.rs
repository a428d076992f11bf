//! Creates a group with `--init`, with the checks that keep it from creating a second one.
//!
//! A member with an empty directory cannot distinguish a new cluster from a lost disk while other members are
//! unreachable. So `--init` only permits a member to found the group. At startup, the member founds the group once
//! every configured member has responded that it has none, and joins otherwise. If several members have the permission,
//! the one with the lowest address founds the group. Members respond from a temporary server until they belong to a
//! group.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use ozone_common::env::Env;
use ozone_common::id::ClientId;
use ozone_common::{Error, ErrorCode, Result};
use ozone_proto::consensus::v1::members_server::{Members, MembersServer};
use ozone_proto::consensus::v1::{
    FetchSnapshotRequest, Greeting, Group as Description, MessageBatch, SnapshotPiece, Unfounded,
};
use ozone_proto::convert::required;
use ozone_proto::rpc::v1::sessions_server::{Sessions, SessionsServer};
use ozone_proto::rpc::v1::{CallBatch, ReplyBatch};
use ozone_rpc::Credentials;
use ozone_rpc::session::hello::{ConnectionInfo, PeerAuthenticator, server_hello};
use ozone_rpc::status::to_status;
use ozone_rpc::{channel, grpc};
use tokio::net::TcpListener;
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::AbortOnDropHandle;
use tonic::{Request, Response, Status, Streaming};

use super::join::{self, Lineage, RETRY_DELAY};
use super::member::MemberConfig;
use super::peers::LocalMember;
use crate::identity;

/// How long a member may take to respond.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// How often a waiting member logs why it is waiting.
const REMINDER_INTERVAL: Duration = Duration::from_secs(10);

/// The result of probing one configured member.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum PeerState {
    /// The member belongs to a group. `has_leader` is set if that group has a leader at an address other than the
    /// probing member's. `is_voter` is set if the member's own log makes it a voter.
    InGroup { group: Lineage, has_leader: bool, is_voter: bool },
    /// The member has no group and may found one. The string is its advertised address.
    Candidate(String),
    /// The member has no group and is waiting to join one, or it is the probing member itself.
    Empty,
    /// The member did not respond, for the given reason.
    Unreachable(String),
}

/// The next step of a member with an empty directory.
#[derive(Clone, PartialEq, Eq, Debug)]
enum Decision {
    /// Found a new group.
    Found,
    /// Join this group.
    Join(Lineage),
    /// Wait for the given reason, then probe again.
    Wait(String),
}

/// Returns the latest generation among the probed members and the address of one of its members, if it has a leader.
pub(super) fn joinable_group(states: &[(String, PeerState)]) -> Option<(&str, Lineage)> {
    let groups = states.iter().filter_map(|(address, state)| match state {
        PeerState::InGroup { group, has_leader, .. } => Some((address.as_str(), *group, *has_leader)),
        _ => None,
    });
    let (address, group, has_leader) = groups.max_by_key(|(_, group, has_leader)| (group.generation, *has_leader))?;
    has_leader.then_some((address, group))
}

/// Decides whether the member at `own_address` founds the group, given the states of all other configured members.
fn decide(own_address: &str, may_found: bool, states: &[(String, PeerState)]) -> Decision {
    if let Some((_, group)) = joinable_group(states) {
        return Decision::Join(group);
    }
    let blocker = |(address, state): &(String, PeerState)| match state {
        PeerState::InGroup { .. } => Some(format!("{address} belongs to a group that has no leader")),
        PeerState::Candidate(other) if !may_found || other.as_str() <= own_address => {
            Some(format!("{address} is expected to found the group"))
        }
        PeerState::Unreachable(failure) => Some(format!("{address} is unreachable ({failure})")),
        PeerState::Candidate(_) | PeerState::Empty => None,
    };
    let blockers: Vec<String> = states.iter().filter_map(blocker).collect();
    match (blockers.is_empty(), may_found) {
        (true, true) => Decision::Found,
        (true, false) => Decision::Wait("no member was initialized with --init".to_owned()),
        (false, _) => Decision::Wait(blockers.join(", ")),
    }
}

/// Probes all configured members concurrently. A member counts as unreachable unless its error `is_fatal`.
pub(super) async fn probe_all(
    local: &LocalMember,
    seeds: &[String],
    is_fatal: fn(&Error) -> bool,
) -> Result<Vec<(String, PeerState)>> {
    let mut requests = Vec::new();
    for seed in seeds.iter().filter(|seed| **seed != local.address) {
        requests.push(probe(local, seed, is_fatal));
    }
    join_all(requests).await.into_iter().collect()
}

async fn probe(local: &LocalMember, address: &str, is_fatal: fn(&Error) -> bool) -> Result<(String, PeerState)> {
    let timed_out = |_| Err(Error::new(ErrorCode::DeadlineExceeded, "request timeout"));
    let state =
        match tokio::time::timeout(RESPONSE_TIMEOUT, join::describe(local, address)).await.unwrap_or_else(timed_out) {
            Ok(reply) => classify(local, &reply),
            Err(error) if is_fatal(&error) => return Err(error.context(address)),
            Err(error) => PeerState::Unreachable(error.message),
        };
    Ok((address.to_owned(), state))
}

fn classify(local: &LocalMember, reply: &Description) -> PeerState {
    let other = reply.answer.as_ref().filter(|answer| answer.member != local.member.as_bytes()[..]);
    match (reply.unfounded, other) {
        (None, _) => PeerState::InGroup {
            group: Lineage::of(reply),
            has_leader: join::has_leader(local, reply),
            is_voter: join::is_from_voter(reply),
        },
        (Some(Unfounded { may_found: true }), Some(other)) => PeerState::Candidate(other.address.clone()),
        (Some(_), _) => PeerState::Empty,
    }
}

/// Probes the configured members until this member can found the group or join it. Returns the group if this member
/// joins. The wait has no time limit, because an admin may first have to recover the group on another member.
pub(super) async fn negotiate(
    local: &LocalMember,
    config: &MemberConfig,
    may_found: bool,
    listener: Option<&TcpListener>,
) -> Result<Option<Lineage>> {
    let mut remind_at = Instant::now() + RESPONSE_TIMEOUT;
    let mut server = None;
    let mut is_waiting = may_found;
    let group = loop {
        if let Some(listener) = listener.filter(|_| is_waiting && server.is_none()) {
            server = Some(TemporaryServer::start(local, may_found, listener)?);
        }
        let states = probe_all(local, &config.members, join::is_lasting_refusal).await?;
        let reason = match decide(&local.address, may_found, &states) {
            Decision::Wait(reason) => reason,
            Decision::Found => break None,
            Decision::Join(group) => break Some(group),
        };
        is_waiting = true;
        let name = config.name;
        let text = format!(
            "cannot found or join the {name} group: {reason}; start all members in `{name}.members`, with valid \
             credentials and clocks; if a majority of an existing group has lost its data, run `ozone recover {name}` \
             on a member that has it"
        );
        if states.is_empty() {
            return Err(Error::new(ErrorCode::Unavailable, text));
        }
        if Instant::now() >= remind_at {
            tracing::warn!("{text}");
            remind_at = Instant::now() + REMINDER_INTERVAL;
        }
        tokio::time::sleep(RETRY_DELAY).await;
    };
    if let Some(server) = server {
        server.stop().await;
    }
    Ok(group)
}

/// Whether `--init` may lead to a new group.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FoundingPolicy {
    /// Another role of the cluster has a record of an existing group, so this member may only join it.
    Forbidden,
    /// A group may be founded if no configured member has one.
    Allowed,
    /// The admin wants a new group unless a reachable member has one.
    Forced,
}

/// Initializes a member's directory and returns a message that tells the admin what happens next.
///
/// A directory that already belongs to a member is not changed. A group is founded immediately only if no other member
/// is configured, or with [`FoundingPolicy::Forced`] if no reachable member has a group.
///
/// # Errors
/// Fails if the directory belongs to another cluster or role, if founding is forbidden and no member has the group, if
/// a member rejects the cluster secret, or if the disk fails.
pub async fn init(
    config: &MemberConfig,
    credentials: &Credentials,
    env: &Env,
    founding: FoundingPolicy,
) -> Result<String> {
    let dir = &config.dir;
    let role = config.label();
    if identity::load(env, dir, &role, credentials.cluster)?.is_some() {
        return Ok(format!("`{}` already belongs to an {role} and was not changed", dir.display()));
    }
    let local = config.local_member(ClientId::random(&*env.rng), credentials, env);
    let states = probe_all(&local, &config.members, join::is_refusal).await?;
    let existing = states.iter().find(|(_, state)| matches!(state, PeerState::InGroup { .. }));
    if existing.is_none() && founding == FoundingPolicy::Forbidden {
        return Err(Error::invalid(format!(
            "this cluster already has an {role} group, and none of its members is reachable; `{}` was not changed. \
             Restore the {role}'s data directory, or start its other members and join them with --bootstrap. If all \
             of its data is lost, repeat with --force",
            dir.display()
        )));
    }
    if existing.is_none() && (founding == FoundingPolicy::Forced || states.is_empty()) {
        identity::load_or_create(env, dir, &role, credentials.cluster)?;
        return Ok(format!("founded a new {role} group in `{}`", dir.display()));
    }
    identity::permit_founding(env, dir, &role)?;
    Ok(match existing {
        Some((address, _)) => format!("{address} already has an {role} group; this member joins it when it starts"),
        None => format!(
            "initialized `{}`; now start all members (with --bootstrap if they were not initialized). The {role} group \
             forms once all are running; if a member already has a group, the others join it",
            dir.display()
        ),
    })
}

/// A server on the role's port that responds that this member has no group.
struct TemporaryServer {
    stop: DropGuard,
    task: AbortOnDropHandle<Result<()>>,
}

impl TemporaryServer {
    fn start(local: &LocalMember, may_found: bool, listener: &TcpListener) -> Result<Self> {
        use std::os::fd::AsFd;
        let shared = listener.as_fd().try_clone_to_owned().and_then(|fd| TcpListener::from_std(fd.into()));
        let shared =
            shared.map_err(|error| Error::internal(format!("failed to listen on {}: {error}", local.address)))?;
        let authenticator = Arc::new(PeerAuthenticator::new(local.service, local.credentials.clone(), None));
        let routes =
            grpc::Routes::new(MembersServer::new(NoGroupService { local: local.clone(), authenticator, may_found }))
                .add_service(SessionsServer::new(NoSessions));
        let stop = CancellationToken::new();
        let tls = local.credentials.tls().cloned();
        let serving = grpc::serve(shared, channel::server(), routes, grpc::Limits::default(), tls, stop.clone());
        let task = AbortOnDropHandle::new(tokio::spawn(serving));
        Ok(Self { stop: stop.drop_guard(), task })
    }

    /// Stops accepting connections, so that later ones wait for the role's own server.
    async fn stop(self) {
        drop(self.stop);
        if let Ok(Ok(Err(error))) = tokio::time::timeout(RESPONSE_TIMEOUT, self.task).await {
            tracing::warn!(%error, "the temporary server of a member without a group failed");
        }
    }
}

struct NoGroupService {
    local: LocalMember,
    authenticator: Arc<PeerAuthenticator>,
    may_found: bool,
}

impl NoGroupService {
    fn reply(&self, greeting: &Greeting, connection: &ConnectionInfo) -> Result<Description> {
        let LocalMember { role, member, credentials, service, env, .. } = &self.local;
        let hello = required(greeting.hello.as_ref(), "greeting.hello")?;
        self.local.authenticate(&self.authenticator, greeting, connection)?;
        let response = self.local.greeting_with(server_hello(hello, *member, *role, credentials, service, env));
        let unfounded = Some(Unfounded { may_found: self.may_found });
        Ok(Description { answer: Some(response), unfounded, ..Description::default() })
    }
}

fn no_group<T>() -> Result<T, Status> {
    Err(to_status(Error::new(ErrorCode::Unavailable, "this member does not belong to a group yet")))
}

#[tonic::async_trait]
impl Members for NoGroupService {
    type TalkStream = ReceiverStream<Result<Greeting, Status>>;
    type FetchSnapshotStream = ReceiverStream<Result<SnapshotPiece, Status>>;

    async fn talk(&self, _: Request<Streaming<MessageBatch>>) -> Result<Response<Self::TalkStream>, Status> {
        no_group()
    }

    async fn fetch_snapshot(
        &self,
        _: Request<FetchSnapshotRequest>,
    ) -> Result<Response<Self::FetchSnapshotStream>, Status> {
        no_group()
    }

    async fn describe(&self, request: Request<Greeting>) -> Result<Response<Description>, Status> {
        self.reply(request.get_ref(), &ConnectionInfo::of(&request)).map(Response::new).map_err(to_status)
    }

    async fn join(&self, _: Request<Greeting>) -> Result<Response<Description>, Status> {
        no_group()
    }
}

/// Tells clients to retry. Without this service they would get `NotSupported`, which is final.
struct NoSessions;

#[tonic::async_trait]
impl Sessions for NoSessions {
    type OpenStream = ReceiverStream<Result<ReplyBatch, Status>>;

    async fn open(&self, _: Request<Streaming<CallBatch>>) -> Result<Response<Self::OpenStream>, Status> {
        no_group()
    }
}

#[cfg(test)]
mod tests {
    use ozone_common::id::ClusterId;
    use ozone_common::keyring::KeyRing;
    use ozone_common::peer::{ClusterSecret, PeerRole};
    use ozone_proto::rpc::v1::sessions_client::SessionsClient;
    use ozone_rpc::pki::{Authority, CertificateRole, Subject};
    use ozone_rpc::tls::Tls;

    use super::*;
    use crate::core::MemberId;
    use crate::network::member::StartMode;
    use crate::network::recovery::require_stopped_group;

    #[tokio::test]
    async fn founder_waits_for_the_renewal_of_an_expired_certificate() {
        const DAY_MS: u64 = 24 * 3600 * 1000;
        let (env, cluster, dir) = (Env::system(), ClusterId::from_bytes([1; 16]), tempfile::tempdir().unwrap());
        let days_ago = |days| env.clock.now_ms() - days * DAY_MS;
        let authority = Authority::generate(cluster, days_ago(10), 100 * DAY_MS).unwrap();
        let issue = |id, age| {
            let subject = Subject::new(cluster, CertificateRole::Om, id).unwrap();
            authority.issue_with_key(&subject, days_ago(age), DAY_MS).unwrap()
        };
        for expired in ["founder", "peer"] {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let config = MemberConfig {
                name: "om",
                service: "om.Members",
                role: PeerRole::Om,
                dir: dir.path().to_owned(),
                address: "127.0.0.1:1".to_owned(),
                members: vec![listener.local_addr().unwrap().to_string()],
                start_mode: StartMode::Join,
                tables: Vec::new(),
                layout: 1,
                reserve_bytes: 0,
            };
            let [founder, peer] = ["founder", "peer"].map(|id| {
                let (certificate, key) = issue(id, if id == expired { 2 } else { 0 });
                let tls = Tls::new(vec![authority.certificate.clone()], vec![certificate], &key).unwrap();
                let credentials = Credentials::with_certificate(tls, KeyRing::default()).unwrap();
                config.local_member(ClientId::random(&*env.rng), &credentials, &env)
            });
            let _server = TemporaryServer::start(&peer, false, &listener).unwrap();
            let mut founding = Box::pin(negotiate(&founder, &config, true, None));
            let early = tokio::time::timeout(RETRY_DELAY * 3, &mut founding).await;
            assert!(early.is_err(), "{expired}: {early:?}");
            let states = probe_all(&founder, &config.members, join::is_lasting_refusal).await.unwrap();
            let decision = decide(&founder.address, true, &states);
            assert!(matches!(&decision, Decision::Wait(reason) if reason.contains("expired")), "{decision:?}");
            // A recovery must not take the running peer for a stopped one.
            let error = require_stopped_group(&config, &founder.credentials, &env).await.unwrap_err();
            assert!(error.message.contains("expired"), "{error}");

            let (holder, (certificate, key)) = (if expired == "peer" { &peer } else { &founder }, issue(expired, 0));
            holder.credentials.tls().unwrap().set_identity(vec![certificate], &key).unwrap();
            assert_eq!(founding.await.unwrap(), None);

            peer.credentials.tls().unwrap().set_revoked(["founder".to_owned()].into());
            let error = negotiate(&founder, &config, true, None).await.unwrap_err();
            assert!(error.message.contains("revoked"), "{error}");
        }
    }

    #[tokio::test]
    async fn member_without_a_group_tells_clients_to_retry() {
        let (env, listener) = (Env::system(), TcpListener::bind("127.0.0.1:0").await.unwrap());
        let local = LocalMember {
            service: "om.Members",
            role: PeerRole::Om,
            member: ClientId::random(&*env.rng),
            address: listener.local_addr().unwrap().to_string(),
            layout: 1,
            generation: None,
            credentials: ClusterSecret::new(ClusterId::from_bytes([1; 16]), [1; 32]).into(),
            env,
        };
        let _server = TemporaryServer::start(&local, true, &listener).unwrap();
        let channel = channel::connect(&local.address, join::FIND_TIMEOUT, None, CertificateRole::Om).await.unwrap();
        let opened = SessionsClient::new(channel).open(futures::stream::iter([CallBatch::default()])).await;
        assert_eq!(ozone_rpc::status::from_status(&opened.map(drop).unwrap_err()).code, ErrorCode::Unavailable);
    }

    #[test]
    fn only_lowest_candidate_founds_and_only_if_no_group_exists() {
        let lineage = Lineage { founder: MemberId(7), generation: 0 };
        let group = |has_leader| PeerState::InGroup { group: lineage, has_leader, is_voter: true };
        let candidate = |address: &str| PeerState::Candidate(address.to_owned());
        let kinds = [
            group(true),
            group(false),
            candidate("a"),
            candidate("c"),
            PeerState::Empty,
            PeerState::Unreachable("down".into()),
        ];
        for may_found in [true, false] {
            for pair in kinds.iter().flat_map(|one| kinds.iter().map(move |other| [one.clone(), other.clone()])) {
                let decision = decide("b", may_found, &pair.clone().map(|state| ("x:1".to_owned(), state)));
                let yields = |state: &PeerState| [candidate("c"), PeerState::Empty].contains(state);
                assert_eq!(decision == Decision::Found, may_found && pair.iter().all(yields), "{pair:?}");
                assert_eq!(decision == Decision::Join(lineage), pair.contains(&group(true)), "{pair:?}");
            }
        }
    }

    #[test]
    fn a_member_joins_only_the_latest_generation() {
        let lineage = |generation| Lineage { founder: MemberId(7), generation };
        let state = |generation, has_leader| {
            ("x:1".to_owned(), PeerState::InGroup { group: lineage(generation), has_leader, is_voter: true })
        };
        assert_eq!(decide("b", false, &[state(5, true), state(0, true)]), Decision::Join(lineage(5)));
        assert!(matches!(decide("b", false, &[state(5, false), state(0, true)]), Decision::Wait(_)));
    }
}
