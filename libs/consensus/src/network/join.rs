//! How a new member comes into a group that is there: it learns who founded it, starts with nothing, and asks until it votes.

use std::time::Duration;

use ozone_common::{Error, ErrorCode, Result};
use ozone_proto::consensus::v1::{Greeting, Group};
use ozone_rpc::status::from_status;
use tokio::time::Instant;
use tonic::Response;

use super::peers::{Me, client};
use crate::core::{EntryId, MemberId};

/// How long members are looked for before a new one gives up.
pub(super) const FIND_TIMEOUT: Duration = Duration::from_secs(60);
/// Between two questions.
pub(super) const PAUSE: Duration = Duration::from_millis(100);
/// For one answer; a change of the membership waits for a quorum.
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
    let late = |_| Error::new(ErrorCode::DeadlineExceeded, "no answer in time");
    let group: Group = tokio::time::timeout(ANSWER_TIMEOUT, asked).await.map_err(late)??;
    me.check(&greeting, group.answer.as_ref())?;
    Ok(group)
}

/// Asks the member at `address` to describe its group.
pub(super) async fn describe(me: &Me, address: &str) -> Result<Group> {
    ask(me, address, Question::Describe).await
}

/// Returns whether a group has a leader at another address than this member's.
pub(super) fn has_leader(me: &Me, group: &Group) -> bool {
    group.members.iter().any(|member| member.leader && member.address != me.address)
}

/// Returns the founder of the group at `seeds`, from a member that has a leader and whose log reaches `committed`.
///
/// # Errors
/// Where none of them does within a minute: the last one's reason. A refusal for good at once.
pub(super) async fn founder(me: &Me, seeds: &[String], committed: EntryId) -> Result<MemberId> {
    let deadline = Instant::now() + FIND_TIMEOUT;
    loop {
        let mut last = Error::invalid("no address of another member is set");
        for seed in seeds.iter().filter(|seed| **seed != me.address) {
            match describe(me, seed).await {
                Ok(group) if group.term < committed.term.0 || group.last < committed.index.0 => {
                    let text = format!("its log lacks the committed entry {committed}; is it an older copy?");
                    last = Error::new(ErrorCode::Unavailable, text).context(seed);
                }
                Ok(group) if has_leader(me, &group) => return Ok(MemberId(group.founder)),
                Ok(_) => last = Error::new(ErrorCode::Unavailable, "it knows no leader").context(seed),
                Err(error) if error.code == ErrorCode::Unauthenticated => return Err(error.context(seed)),
                Err(error) => last = error.context(seed),
            }
        }
        if last.code == ErrorCode::InvalidArgument || Instant::now() >= deadline {
            return Err(last.context("no member of the group answers"));
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// Asks the group to take this member in until it votes.
pub(super) async fn join(me: &Me, seeds: &[String]) {
    let own = MemberId::of(me.member);
    let belongs = |group: &Group| {
        // Once who ran here before is out too.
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
                    return tracing::info!(member = %own, "belongs to the group");
                }
                Ok(_) => {
                    leader = Some(address.clone());
                    break;
                }
                Err(error) => {
                    leader = error.leader.clone();
                    if told.as_ref() != Some(&error.code) {
                        tracing::info!(address, %error, "not a member that votes yet");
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
