//! Passes an admin's queries about audit logs to the roles, and their answers back. The SCM reads no log itself.
//!
//! Each role keeps a `PollAudit` call waiting at the leader. Nothing here is stored: after a change of the leader, the
//! roles poll the new one, and the admin repeats the query.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use ozone_common::id::ClientId;
use ozone_common::{Error, ErrorCode, Result, RetryClass};
use ozone_proto::scm::v1::{
    AnswerAudit, AuditAnswer, AuditQueries, AuditRole, AuditRoleList, AuditRoleState, ListAuditRoles,
    NumberedAuditQuery, QueryAudit,
};
use ozone_rpc::session::Peer;
use tokio::sync::{Notify, oneshot};

use super::audit_logs;
use crate::hosts;
use crate::scm::Scm;

/// How long a poll waits for a query.
const POLL_WAIT: Duration = Duration::from_secs(3);
/// How long a role may take from the end of one poll to the next.
const POLL_PAUSE_MAX: Duration = Duration::from_secs(3);
/// How long a query waits for its answer.
const ANSWER_WAIT: Duration = Duration::from_secs(15);
/// LIMIT: maximum number of roles that poll or are queried.
const ROLES_MAX: usize = 20_000;
/// LIMIT: maximum number of unanswered queries to one role.
const QUERIES_MAX: usize = 64;

#[derive(Default)]
struct Mailbox {
    unsent: Vec<NumberedAuditQuery>,
    unanswered: BTreeMap<u64, oneshot::Sender<Result<AuditAnswer>>>,
    arrived: Arc<Notify>,
    /// The boot time until which the role counts as serving.
    serves_until: Duration,
}

/// The queries in flight, by the session of their role.
#[derive(Default)]
pub(crate) struct Relay(BTreeMap<ClientId, Mailbox>);

impl Relay {
    fn mailbox(&mut self, role: ClientId, now: Duration) -> Result<&mut Mailbox> {
        if !self.0.contains_key(&role) {
            self.0.retain(|_, it| now < it.serves_until || it.unanswered.values().any(|admin| !admin.is_closed()));
            if self.0.len() >= ROLES_MAX {
                return Err(Error::new(ErrorCode::LimitExceeded, format!("more than {ROLES_MAX} roles have logs")));
            }
        }
        Ok(self.0.entry(role).or_default())
    }
}

/// Lists the roles, and the logs that they no longer write.
pub(crate) async fn list_roles(scm: &Scm, request: ListAuditRoles) -> Result<AuditRoleList> {
    scm.log.read_barrier().await?;
    let roles = roles(scm)?;
    let (ended, unknown_until_ms) = audit_logs::ended(scm, &roles, request.since_ms)?;
    Ok(AuditRoleList { roles, ended, unknown_until_ms })
}

/// Returns the roles that serve their logs, and those that the hosts should have besides. The caller must have passed a
/// read barrier.
pub(super) fn roles(scm: &Scm) -> Result<Vec<AuditRole>> {
    let hosts = hosts::list::all(scm)?;
    let now = scm.env.clock.boot();
    let mut roles = Vec::new();
    let mut add = |(host, service): (&str, &str), id: &[u8], state: AuditRoleState| {
        let (id, host, service) = (id.to_vec().into(), host.to_owned(), service.to_owned());
        roles.push(AuditRole { id, host, service, state: state.into() });
    };
    // By host and service. Roles are matched by their number, because a datanode's report has no port.
    let (mut serving, mut old) = (BTreeMap::<_, usize>::new(), BTreeSet::new());
    let (activity, relay) = (scm.observations.activity.lock(), scm.observations.audit.lock());
    for (client, host, report) in activity.by_session(now) {
        let kind = (host, report.service.as_str());
        if relay.0.get(&client).is_some_and(|mailbox| now < mailbox.serves_until) {
            *serving.entry(kind).or_default() += 1;
            add(kind, client.as_bytes(), AuditRoleState::Serving);
        } else if !report.serves_audit {
            old.insert(kind);
        }
    }
    // Beside a serving role, such a report may be from before its upgrade.
    old.iter().filter(|kind| !serving.contains_key(*kind)).for_each(|kind| add(*kind, &[], AuditRoleState::OldRelease));
    for host in &hosts {
        let mut expected = Vec::from_iter(host.roles.iter().filter(|role| !role.is_replaced));
        expected.sort_by_key(|role| !role.is_up);
        for role in expected {
            let kind = (host.name.as_str(), role.service.as_str());
            match (serving.get_mut(&kind), old.contains(&kind)) {
                (Some(count @ 1..), _) => *count -= 1,
                _ if !role.is_up => add(kind, &[], AuditRoleState::Down),
                (Some(_), true) => add(kind, &[], AuditRoleState::OldRelease),
                (None, true) => {}
                (_, false) => add(kind, &[], AuditRoleState::Silent),
            }
        }
    }
    Ok(roles)
}

/// Passes a query to its role, and waits for the answer.
pub(crate) async fn query(scm: &Scm, request: QueryAudit) -> Result<AuditAnswer> {
    let role = ClientId::from_slice(&request.role)?;
    if !scm.observations.activity.lock().has(role) {
        return Err(Error::new(ErrorCode::Unavailable, "the role does not report to the SCM leader"));
    }
    let (sender, answer) = oneshot::channel();
    {
        let mut relay = scm.observations.audit.lock();
        let Mailbox { unsent, unanswered, arrived, .. } = relay.mailbox(role, scm.env.clock.boot())?;
        unanswered.retain(|_, admin| !admin.is_closed());
        unsent.retain(|query| unanswered.contains_key(&query.number));
        if unanswered.len() >= QUERIES_MAX {
            return Err(Error::new(ErrorCode::Overloaded, "too many searches wait for this role's audit log"));
        }
        // A random number cannot match the late answer to an earlier leader's query.
        let number = scm.env.rng.next_u64();
        unanswered.insert(number, sender);
        unsent.push(NumberedAuditQuery { number, read: request.read });
        arrived.notify_one();
    }
    match tokio::time::timeout(ANSWER_WAIT, answer).await {
        Ok(Ok(answer)) => answer,
        _ => Err(Error::new(ErrorCode::Unavailable, "the role does not answer").with_retry(RetryClass::Never)),
    }
}

/// Marks a role as no longer serving if its poll is dropped, which happens when its process ends.
struct Poll<'a> {
    scm: &'a Scm,
    role: ClientId,
    serves_until: Duration,
}

impl Drop for Poll<'_> {
    fn drop(&mut self) {
        if let Some(mailbox) = self.scm.observations.audit.lock().0.get_mut(&self.role) {
            mailbox.serves_until = self.serves_until;
        }
    }
}

/// Returns the calling role's queries, and waits for one if there are none.
pub(crate) async fn poll(scm: &Scm, peer: &Peer) -> Result<AuditQueries> {
    if !peer.authenticated {
        return Err(Error::new(ErrorCode::PermissionDenied, "only a role may wait for queries about its audit log"));
    }
    if !scm.observations.activity.lock().has(peer.client) {
        return Err(Error::invalid("the role must first report its activity on this session"));
    }
    let now = scm.env.clock.boot();
    let arrived = {
        let mut relay = scm.observations.audit.lock();
        let mailbox = relay.mailbox(peer.client, now)?;
        mailbox.serves_until = now + POLL_WAIT + POLL_PAUSE_MAX;
        mailbox.arrived.clone()
    };
    let mut poll = Poll { scm, role: peer.client, serves_until: Duration::ZERO };
    drop(tokio::time::timeout(POLL_WAIT, arrived.notified()).await);
    let now = scm.env.clock.boot();
    poll.serves_until = now + POLL_PAUSE_MAX;
    let queries = std::mem::take(&mut scm.observations.audit.lock().mailbox(peer.client, now)?.unsent);
    Ok(AuditQueries { queries })
}

/// Passes a role's answer to the admin, if she still waits.
pub(crate) fn answer(scm: &Scm, peer: &Peer, AnswerAudit { number, answer, error }: AnswerAudit) {
    let mut relay = scm.observations.audit.lock();
    let mailbox = relay.0.get_mut(&peer.client).filter(|_| peer.authenticated);
    if let Some(admin) = mailbox.and_then(|mailbox| mailbox.unanswered.remove(&number)) {
        let error = error.map(|error| Error::from(error).with_retry(RetryClass::Never));
        drop(admin.send(error.map_or(Ok(answer.unwrap_or_default()), Err)));
    }
}
