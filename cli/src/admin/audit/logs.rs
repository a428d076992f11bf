//! Finds the cluster's audit logs, and what a search of them lacks.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::Duration;

use anyhow::Result;
use bytes::Bytes;
use futures::{StreamExt, stream};
use ozone_client::proto::scm::v1::{
    AuditAnswer, AuditCursor, AuditFilter, AuditGap, AuditLog, AuditRecord, AuditRole, AuditRoleList, AuditRoleState,
    EndedAuditLog, ListAuditRoles, QueryAudit, ReadAuditLog,
};
use ozone_common::{Error, ErrorCode};
use tokio::time::Instant;

use super::merge;
use crate::connect::Connection;
use crate::render;

/// LIMIT: maximum number of queries in flight.
pub(super) const QUERIES_MAX: usize = 64;
/// How long the roles may take to find a new SCM leader, or a leader that has just started.
const SETTLE_TIME: Duration = Duration::from_secs(8);

/// A log, and the position of the search in it.
#[derive(Clone, Default)]
pub(super) struct Log {
    pub id: String,
    pub host: String,
    pub path: String,
    /// The role that reads it for this search. Empty while no role offers it.
    pub role: Bytes,
    pub cursor: Option<AuditCursor>,
    /// Whether the cursor was at the log's end when the search began. Its host's clock then does not matter.
    pub starts_at_end: bool,
}

/// A search, which can be continued.
pub(super) struct Search<'a> {
    connection: &'a Connection,
    pub filter: AuditFilter,
    logs: Vec<Log>,
    /// The reasons why records may be missing.
    pub problems: BTreeSet<String>,
}

impl<'a> Search<'a> {
    pub fn new(connection: &'a Connection, filter: AuditFilter) -> Self {
        Self { connection, filter, logs: Vec::new(), problems: BTreeSet::new() }
    }

    /// Finds the logs. With `starts_now`, the search skips the records that they have.
    pub async fn find_logs(&mut self, starts_now: bool) -> Result<()> {
        let deadline = Instant::now() + SETTLE_TIME;
        let mut list = self.roles().await?;
        while Instant::now() < deadline && list.roles.iter().any(|role| role.state() == AuditRoleState::Silent) {
            tokio::time::sleep(Duration::from_millis(100)).await;
            list = self.roles().await?;
        }
        self.update(list).await;
        let connection = self.connection;
        let skip = async |log: &mut Log| {
            let read = ReadAuditLog { log: log.id.clone(), skip_to_end: true, ..ReadAuditLog::default() };
            // After a failure, the log is searched by time.
            if let Ok(AuditAnswer { page: Some(page), .. }) = query(connection, &log.role, Some(read)).await {
                (log.cursor, log.starts_at_end) = (page.cursor, true);
            }
        };
        stream::iter(self.logs.iter_mut().filter(|_| starts_now)).for_each_concurrent(QUERIES_MAX, skip).await;
        Ok(())
    }

    /// Finds the logs again, for a search that continues whatever fails.
    pub async fn find_more_logs(&mut self) {
        match self.roles().await {
            Ok(list) => self.update(list).await,
            Err(error) => {
                self.logs.iter_mut().for_each(|log| log.role.clear());
                self.problems.insert(format!("the SCM does not answer ({error}); trying again"));
            }
        }
    }

    /// Lists the roles. An OM or an SCM is expected even if the SCM has not heard of one yet.
    async fn roles(&self) -> Result<AuditRoleList, Error> {
        let request = ListAuditRoles { since_ms: self.filter.since_ms };
        let listed = self.connection.client.scm()?.list_audit_roles(&self.connection.context(), request).await;
        let explain = |error: Error| match error.code {
            ErrorCode::NotSupported => error.context("the SCM leader runs a release that cannot search audit logs"),
            _ => error,
        };
        let mut list = listed.map_err(explain)?;
        for service in ["om", "scm"] {
            if !list.roles.iter().any(|role| role.service == service) {
                let (host, state) = ("an unknown host".to_owned(), AuditRoleState::Silent.into());
                list.roles.push(AuditRole { host, service: service.to_owned(), state, id: Bytes::new() });
            }
        }
        Ok(list)
    }

    /// Asks the roles for their logs, and keeps the positions in those that are known.
    async fn update(&mut self, AuditRoleList { roles, ended, unknown_until_ms }: AuditRoleList) {
        let connection = self.connection;
        let list = async |role: AuditRole| {
            let answer = match role.state() {
                AuditRoleState::Serving => query(connection, &role.id, None).await.map_err(|error| error.message),
                AuditRoleState::Down => Err("it is down".to_owned()),
                AuditRoleState::OldRelease => Err("it runs a release whose log cannot be searched".to_owned()),
                AuditRoleState::Silent | AuditRoleState::Unspecified => Err("it does not answer".to_owned()),
            };
            (role, answer.unwrap_or_else(|problem| AuditAnswer { problem, ..AuditAnswer::default() }))
        };
        let mut answers = stream::iter(roles).map(list).buffered(QUERIES_MAX);
        let mut offers = BTreeMap::<String, (AuditRole, AuditLog)>::new();
        let mut lacking = BTreeMap::<_, BTreeSet<String>>::new();
        while let Some((role, AuditAnswer { logs, problem, .. })) = answers.next().await {
            if !problem.is_empty() {
                lacking.entry((role.host.clone(), problem)).or_default().insert(role.service.clone());
            }
            for log in logs {
                // Only the writer knows all gaps.
                if log.is_own || !offers.contains_key(&log.id) {
                    offers.insert(log.id.clone(), (role.clone(), log));
                }
            }
        }
        for ((host, problem), services) in lacking {
            self.problems.insert(format!("{host}: {}: {problem}", Vec::from_iter(services).join(", ")));
        }
        let offered = BTreeSet::from_iter(offers.values().map(|(_, log)| log.serial));
        let vanished = ended.iter().filter(|log| !offered.contains(&log.serial));
        self.problems.extend(vanished.filter_map(|log| describe_vanished(log, &self.filter)));
        self.problems.extend(describe_unknown(unknown_until_ms, &self.filter));
        self.logs.iter_mut().for_each(|log| log.role.clear());
        for (id, (role, offer)) in offers {
            // A reboot changes the ID.
            let is_same = |log: &Log| log.role.is_empty() && log.host == role.host && log.path == offer.path;
            let known = self.logs.iter().position(|log| log.id == id).or_else(|| self.logs.iter().position(is_same));
            let Log { cursor, starts_at_end, .. } = known.map(|index| self.logs.swap_remove(index)).unwrap_or_default();
            let log = Log { id, host: role.host, path: offer.path, role: role.id, cursor, starts_at_end };
            self.problems.extend(offer.gaps.iter().filter_map(|gap| describe_gap(&log, gap, &self.filter)));
            self.logs.push(log);
        }
    }

    /// Passes the records up to the end of each log to `emit`, in time order and each with its host.
    pub async fn read(&mut self, emit: impl FnMut(&str, AuditRecord) -> io::Result<()>) -> io::Result<()> {
        self.problems.extend(merge::read(self.connection, &mut self.logs, &self.filter, emit).await?);
        Ok(())
    }
}

/// Sends a query to a role.
pub(super) async fn query(
    connection: &Connection,
    role: &Bytes,
    read: Option<ReadAuditLog>,
) -> Result<AuditAnswer, Error> {
    connection.client.scm()?.query_audit(&connection.context(), QueryAudit { role: role.clone(), read }).await
}

/// Describes a gap of a log, if it overlaps the filter's period.
pub(super) fn describe_gap(log: &Log, gap: &AuditGap, filter: &AuditFilter) -> Option<String> {
    describe(&format!("{}: {}", log.host, log.path), (gap.from_ms, gap.to_ms), &gap.reason, filter)
}

/// Describes a log that no role offers, if it overlaps the filter's period.
fn describe_vanished(log: &EndedAuditLog, filter: &AuditFilter) -> Option<String> {
    let reason = match log.has_no_file {
        true => "the role sent its records to its process log",
        false => "no role has their file, which was deleted or moved, or has left with its disk or host",
    };
    describe(&format!("{}: {}", log.host, log.service), (log.since_ms, log.ended_ms), reason, filter)
}

/// Describes the time for which the SCM cannot tell whether a log has vanished, if it overlaps the filter's period.
fn describe_unknown(until_ms: u64, filter: &AuditFilter) -> Option<String> {
    if until_ms == u64::MAX {
        return Some("all hosts: a missing log goes unnoticed until the upgrade is finalized".to_owned());
    }
    let reason = "the SCM has no list of that time's logs, normally because release 0.3.0 kept none";
    describe("all hosts", (0, until_ms), reason, filter)
}

fn describe(subject: &str, (from_ms, to_ms): (u64, u64), reason: &str, filter: &AuditFilter) -> Option<String> {
    let overlaps = to_ms > filter.since_ms && filter.until_ms.is_none_or(|until_ms| from_ms <= until_ms);
    let from = if from_ms == 0 { String::new() } else { format!(" from {}", render::time(from_ms)) };
    overlaps.then(|| format!("{subject}: records{from} up to {} may be missing: {reason}", render::time(to_ms)))
}
