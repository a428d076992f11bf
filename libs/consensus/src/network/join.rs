//! Joins an existing group. A new member learns the founder's ID, starts with an empty log, and repeats its join
//! request until it is a voter.

use std::time::Duration;

use ozone_common::{Error, ErrorCode, Result};
use ozone_proto::consensus::v1::{Greeting, Group};
use ozone_rpc::status::from_status;
use tokio::time::Instant;
use tonic::Response;

use super::peers::{Me, client};
use crate::core::{EntryId, MemberId};

/// How long a new member searches for the group before it gives up.
pub(super) const FIND_TIMEOUT: Duration = Duration::from_secs(60);
/// The delay between two rounds of requests.
pub(super) const PAUSE: Duration = Duration::from_millis(100);
/// The timeout of one request. It is long because a membership change waits for a quorum.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone, Copy)]
enum Question {
    Describe,
    Join,
}

async fn ask(me: &Me, address: &str, question: Question) -> Result<Group> {
    let greeting: Greeting = me.greeting();
    let asked = async {
        let mut client = client(address).await?;
        let reply = match question {
            Question::Describe => client.describe(greeting.clone()).await,
            Question::Join => client.join(greeting.clone()).await,
        };
        reply.map(Response::into_inner).map_err(|status| from_status(&status))
    };
    let late = |_| Error::new(ErrorCode::DeadlineExceeded, "request timeout");
    let group: Group = tokio::time::timeout(ANSWER_TIMEOUT, asked).await.map_err(late)??;
    me.check(&greeting, group.answer.as_ref())?;
    Ok(group)
}

/// Requests a description of the group from the member at `address`.
pub(super) async fn describe(me: &Me, address: &str) -> Result<Group> {
    ask(me, address, Question::Describe).await
}

/// Returns whether a group has a leader at another address than this member's.
pub(super) fn has_leader(me: &Me, group: &Group) -> bool {
    group.members.iter().any(|member| member.leader && member.address != me.address)
}

/// Returns the founder of the group at `seeds`, as reported by a member that has a leader and whose log reaches
/// `committed`.
///
/// # Errors
/// Returns the last member's error if no such member is found within a minute. Fails immediately on an authentication
/// error or if no other member is configured.
pub(super) async fn founder(me: &Me, seeds: &[String], committed: EntryId) -> Result<MemberId> {
    let deadline = Instant::now() + FIND_TIMEOUT;
    loop {
        let mut last = Error::invalid("no other member is configured");
        for seed in seeds.iter().filter(|seed| **seed != me.address) {
            match describe(me, seed).await {
                Ok(group) if group.term < committed.term.0 || group.last < committed.index.0 => {
                    let text =
                        format!("the member's log lacks the committed entry {committed}; it may be an older copy");
                    last = Error::new(ErrorCode::Unavailable, text).context(seed);
                }
                Ok(group) if has_leader(me, &group) => return Ok(MemberId(group.founder)),
                Ok(_) => last = Error::new(ErrorCode::Unavailable, "the member knows of no leader").context(seed),
                Err(error) if error.code == ErrorCode::Unauthenticated => return Err(error.context(seed)),
                Err(error) => last = error.context(seed),
            }
        }
        if last.code == ErrorCode::InvalidArgument || Instant::now() >= deadline {
            return Err(last.context("failed to find the Raft group"));
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// Sends join requests until this member is a voter.
pub(super) async fn join(me: &Me, seeds: &[String]) {
    let own = MemberId::of(me.member);
    let belongs = |group: &Group| {
        // The join is complete only once any previous member at this address has been removed too.
        let here = |member: &&ozone_proto::consensus::v1::Member| member.id == own.0 || member.address == me.address;
        let mut here = group.members.iter().filter(here);
        here.next().is_some_and(|member| member.id == own.0 && member.voter) && here.next().is_none()
    };
    let mut leader: Option<String> = None;
    let mut told = None;
    loop {
        for address in leader.take().iter().chain(seeds).filter(|address| **address != me.address) {
            match ask(me, address, Question::Join).await {
                Ok(group) if belongs(&group) => {
                    return tracing::info!(member = %own, "joined the Raft group as a voter");
                }
                Ok(_) => {
                    leader = Some(address.clone());
                    break;
                }
                Err(error) => {
                    leader = error.leader.clone();
                    if told.as_ref() != Some(&error.code) {
                        tracing::info!(address, %error, "not yet a voter of the Raft group; retrying the join request");
                        told = Some(error.code);
                    }
                    if leader.is_some() {
                        break;
                    }
                }
            }
        }
        tokio::time::sleep(PAUSE).await;
    }
}
