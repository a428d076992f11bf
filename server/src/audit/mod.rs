//! A role's audit log: where it is, and the answers to `ozone admin audit`.
//!
//! The role fetches queries from the SCM leader. `logs` finds the logs that it can read, `scan` reads a page of one,
//! `record` parses its lines, and `filter` selects among them. No state is kept between two queries.

mod default_file;
mod filter;
mod logs;
mod record;
mod scan;
#[cfg(test)]
mod search_test;

use std::sync::Arc;
use std::time::Duration;

use futures::{FutureExt, StreamExt, stream};
use ozone_client::CallContext;
use ozone_client::proto::scm::v1::{
    AnswerAudit, AuditAnswer, AuditLogInUse, NumberedAuditQuery, PollAudit, ReadAuditLog,
};
use ozone_client::scm::Scm;
use ozone_common::env::Env;
use ozone_common::telemetry::audit_file;
use ozone_common::telemetry::coverage::Identity;
use ozone_common::{Error, ErrorCode};

pub(crate) use self::logs::Places;

/// The timeout of a call to the SCM, which holds a poll for 3 s.
const TIMEOUT: Duration = Duration::from_secs(6);
/// The pause after a failed poll. The first can precede the role's report, and an SCM of release 0.3.0 refuses all.
const PAUSE: Duration = Duration::from_millis(500);
/// LIMIT: maximum number of queries that a role answers at once.
const QUERIES_MAX: usize = 4;

/// Returns a function that tells where the records of a role go.
pub(crate) fn reporter(started_ms: u64) -> impl Fn() -> Option<AuditLogInUse> {
    let of_process_log = Identity::new(started_ms);
    move || {
        let has_no_file = !audit_file::exists();
        let Identity { serial, since_ms } = if has_no_file { of_process_log } else { audit_file::identity()? };
        Some(AuditLogInUse { serial, since_ms, has_no_file })
    }
}

/// Answers queries until the future is dropped. `scm` must be the session on which the role reports its activity.
pub(crate) async fn serve(scm: Scm, places: Places, env: Env) {
    // This loads the identity of an existing log, which the role thus reports before its next record.
    drop(tokio::task::spawn_blocking(audit_file::current).await);
    let (scm, places, env) = (&scm, &Arc::new(places), &env);
    let context = || CallContext::new("audit", None, TIMEOUT);
    let poll = move |()| async move {
        match scm.poll_audit(&context(), PollAudit {}).await {
            Ok(polled) => stream::iter(polled.queries),
            Err(error) => {
                tracing::debug!(%error, "failed to fetch queries about the audit log from the SCM");
                tokio::time::sleep(PAUSE).await;
                stream::iter(Vec::new())
            }
        }
    };
    let respond = move |NumberedAuditQuery { number, read }| async move {
        let (places, env) = (places.clone(), env.clone());
        let answered = tokio::task::spawn_blocking(move || answer(&places, read, &env)).await;
        let response = match answered.unwrap_or_else(|error| Err(Error::internal(error.to_string()))) {
            Ok(answer) => AnswerAudit { number, answer: Some(answer), error: None },
            Err(error) => AnswerAudit { number, answer: None, error: Some(error.into()) },
        };
        if let Err(error) = scm.answer_audit(&context(), response).await {
            tracing::warn!(%error, "failed to answer a query about the audit log");
        }
    };
    stream::repeat(()).then(poll).flatten().for_each_concurrent(QUERIES_MAX, respond).boxed().await;
}

/// Answers one query. Blocks on disk I/O.
fn answer(places: &Places, read: Option<ReadAuditLog>, env: &Env) -> Result<AuditAnswer, Error> {
    let failed = |error| Error::internal(format!("failed to read the audit log: {error}"));
    let (logs, problem) = places.find().map_err(failed)?;
    let Some(read) = read else {
        let logs = logs.iter().map(|log| log.describe(env.clock.now_ms())).collect::<Result<_, _>>().map_err(failed)?;
        return Ok(AuditAnswer { logs, problem, page: None });
    };
    let log = logs.iter().find(|log| log.id == read.log);
    let log = log.ok_or_else(|| Error::new(ErrorCode::EntityNotFound, "the audit log no longer exists"))?;
    let page = scan::read_page(&log.path, &read, &*env.clock).map_err(failed)?;
    Ok(AuditAnswer { page: Some(page), ..AuditAnswer::default() })
}
