//! Joins an existing group. A new member learns the founder's ID, starts with an empty log, and repeats its join
//! request until it is a voter.

use std::time::Duration;

use ozone_common::id::ClientId;
use ozone_common::{Error, ErrorCode, Result};
use ozone_proto::consensus::v1::{Greeting, Group};
use ozone_rpc::status::from_status;
use tokio::time::Instant;
use tonic::Response;

use super::peers::LocalMember;
use crate::core::{EntryId, MemberId};

/// How long a new member searches for the group before it gives up.
pub(super) const FIND_TIMEOUT: Duration = Duration::from_secs(60);
/// The delay between two rounds of requests.
pub(super) const RETRY_DELAY: Duration = Duration::from_millis(100);
/// The longest delay between two rounds of join requests.
const JOIN_DELAY_MAX: Duration = Duration::from_secs(2);
/// The timeout of one request. It is long because a membership change waits for a quorum.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone, Copy)]
enum RequestKind {
    Describe,
    Join,
}

async fn send_request(local: &LocalMember, address: &str, kind: RequestKind) -> Result<Group> {
    let greeting: Greeting = local.greeting();
    let request = async {
        let mut client = local.connect(address).await?;
        let reply = match kind {
            RequestKind::Describe => client.describe(greeting.clone()).await,
            RequestKind::Join => client.join(greeting.clone()).await,
        };
        reply.map(Response::into_inner).map_err(|status| from_status(&status))
    };
    let timed_out = |_| Error::new(ErrorCode::DeadlineExceeded, "request timeout");
    let group: Group = tokio::time::timeout(RESPONSE_TIMEOUT, request).await.map_err(timed_out)??;
    local.verify_response(&greeting, group.answer.as_ref())?;
    Ok(group)
}

/// Requests a description of the group from the member at `address`.
pub(super) async fn describe(local: &LocalMember, address: &str) -> Result<Group> {
    send_request(local, address, RequestKind::Describe).await
}

/// Returns whether either member rejected the other's credentials.
pub(super) fn is_refusal(error: &Error) -> bool {
    error.code == ErrorCode::Unauthenticated
}

/// Returns whether `error` is a refusal that waiting cannot end. An expiry can end, because a running role renews a
/// certificate of the SCM, and reloads the files of a site's own PKI.
pub(super) fn is_lasting_refusal(error: &Error) -> bool {
    is_refusal(error) && !ozone_rpc::tls::is_expiry(error)
}

/// Returns whether a group has a leader at another address than this member's.
pub(super) fn has_leader(local: &LocalMember, group: &Group) -> bool {
    group.members.iter().any(|member| member.leader && member.address != local.address)
}

/// Returns whether the member that describes its group is a voter of it.
pub(super) fn is_from_voter(group: &Group) -> bool {
    let sender = group.answer.as_ref().and_then(|answer| ClientId::from_slice(&answer.member).ok());
    let sender = sender.map(MemberId::from_identity);
    group.members.iter().any(|member| member.voter && sender.is_none_or(|sender| sender.0 == member.id))
}

/// Identifies the group that a new member joins.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Lineage {
    pub founder: MemberId,
    pub generation: u64,
}

impl Lineage {
    pub fn of(group: &Group) -> Self {
        let generation = group.answer.as_ref().and_then(|answer| answer.generation).unwrap_or(0);
        Self { founder: MemberId(group.founder), generation }
    }
}

/// Returns the group at `seeds`, as reported by a member that has a leader and whose log reaches `committed`.
///
/// # Errors
/// Returns the last member's error if no such member is found within a minute. Fails immediately on a lasting
/// refusal or if no other member is configured.
pub(super) async fn find_group(local: &LocalMember, seeds: &[String], committed: EntryId) -> Result<Lineage> {
    let deadline = Instant::now() + FIND_TIMEOUT;
    loop {
        let mut last_error = Error::invalid("no other member is configured");
        for seed in seeds.iter().filter(|seed| **seed != local.address) {
            match describe(local, seed).await {
                Ok(group) if group.term < committed.term.0 || group.last < committed.index.0 => {
                    let text =
                        format!("the member's log lacks the committed entry {committed}; it may be an older copy");
                    last_error = Error::new(ErrorCode::Unavailable, text).context(seed);
                }
                Ok(group) if has_leader(local, &group) => return Ok(Lineage::of(&group)),
                Ok(_) => last_error = Error::new(ErrorCode::Unavailable, "the member knows of no leader").context(seed),
                Err(error) if is_lasting_refusal(&error) => return Err(error.context(seed)),
                Err(error) => last_error = error.context(seed),
            }
        }
        if last_error.code == ErrorCode::InvalidArgument || Instant::now() >= deadline {
            return Err(last_error.context("failed to find the Raft group"));
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

/// Sends join requests until this member is a voter.
pub(super) async fn join(local: &LocalMember, seeds: &[String]) {
    let own_id = MemberId::from_identity(local.member);
    let has_joined = |group: &Group| {
        // The join is complete only once any previous member at this address has been removed too.
        let is_at_this_address =
            |member: &&ozone_proto::consensus::v1::Member| member.id == own_id.0 || member.address == local.address;
        let mut matching = group.members.iter().filter(is_at_this_address);
        matching.next().is_some_and(|member| member.id == own_id.0 && member.voter) && matching.next().is_none()
    };
    let mut leader: Option<String> = None;
    let mut logged_code = None;
    loop {
        let started = Instant::now();
        for address in leader.take().iter().chain(seeds).filter(|address| **address != local.address) {
            match send_request(local, address, RequestKind::Join).await {
                Ok(group) if has_joined(&group) => {
                    return tracing::info!(member = %own_id, "joined the Raft group as a voter");
                }
                Ok(_) => {
                    leader = Some(address.clone());
                    break;
                }
                Err(error) => {
                    leader = error.leader.clone();
                    if logged_code.as_ref() != Some(&error.code) {
                        tracing::info!(address, %error, "not yet a voter of the Raft group; retrying the join request");
                        logged_code = Some(error.code);
                    }
                    if leader.is_some() {
                        break;
                    }
                }
            }
        }
        // Each request needs a new handshake, which must not keep an overloaded group from electing a leader.
        tokio::time::sleep(started.elapsed().clamp(RETRY_DELAY, JOIN_DELAY_MAX)).await;
    }
}
