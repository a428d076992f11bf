//! Audits, which end the uncertainty that failed calls leave behind, and the verification after the faults.
//!
//! No promise limits how late a call with an unknown outcome takes effect. An audit therefore takes its targets away:
//! it renames the tree's root, which defeats calls by path, and recovers the leases that such calls could write under.
//! It then observes the whole tree, so that the model is left with one state.

use std::sync::Arc;
use std::time::Duration;

use ozone_client::Client;
use ozone_client::proto::om::v1 as om;
use ozone_common::{Error, ErrorCode};
use tokio::time::{Instant, sleep};

use super::operation::{Entry, Operation, Outcome, Query, Reply, join};
use super::plan::LeaseEnding;
use super::session::{POLL_INTERVAL, Session, list_files};
use super::user::{SNAPSHOT_NAMES, User};
use super::{Setup, bucket, context, resolve, root_name};
use crate::random::Random;
use crate::report;
use crate::workload::LostKeys;
use crate::workload::outcome::Failures;

/// The number of changes with an unknown outcome that triggers an audit.
const UNKNOWN_CHANGES_MAX: u32 = 3;
/// How long a lease may outlast its limit. The OM looks for expired leases once a minute.
const LEASE_MARGIN: Duration = Duration::from_secs(75);
/// The number of random actions that must work after the faults.
const FINAL_ACTIONS: usize = 8;

/// A call of the audit failed because of a fault.
struct Interrupted;

/// Audits the tree whenever it is due, until the workload stops.
pub async fn run(mut session: Session, interval: Duration) {
    session.is_auditor = true;
    let (recorder, mut next) = (session.recorder.clone(), Instant::now() + interval);
    while !recorder.lock().is_stopping {
        let is_due = Instant::now() >= next || recorder.lock().unknown_changes() >= UNKNOWN_CHANGES_MAX;
        recorder.lock().is_reserved |= is_due;
        if !recorder.lock().is_reserved {
            sleep(Duration::from_secs(1)).await;
        } else if recorder.lock().has_calls_in_flight() || audit(&mut session).await.is_err() {
            sleep(POLL_INTERVAL).await;
        } else {
            recorder.lock().is_reserved = false;
            next = Instant::now() + interval;
            report::count("files: audits");
        }
    }
}

/// Checks every name and byte, and that all kinds of calls work again. No other client may be running.
pub async fn verify(client: Client, setup: Arc<Setup>, random: Random) {
    let mut session = Session::new(client, &setup, Failures::forbidden());
    session.is_auditor = true;
    let mut user = User::new(session, setup.clone(), random);
    if verify_with(&mut user, &setup).await.is_err() {
        report::violation("availability", "the verification of the files was interrupted");
    }
    user.finish().await;
}

/// Checks every name, and the bytes of all files except `lost`. No other client may be running.
pub async fn verify_except(client: Client, setup: Arc<Setup>, lost: Arc<LostKeys>) {
    let mut session = Session::new(client, &setup, Failures::forbidden());
    session.is_auditor = true;
    if read_except(&mut session, &lost).await.is_err() {
        report::violation("availability", "the verification of the files was interrupted");
    }
}

async fn read_except(session: &mut Session, lost: &LostKeys) -> Result<(), Interrupted> {
    observe(session).await?;
    let root = root_name(session.recorder.lock().epoch);
    for Entry { path, .. } in list(session, None, Query::ListFiles).await? {
        if !lost.contains(&(bucket().bucket, join(&root, &path))) {
            query(session, None, Query::Read { path, offset: 0 }).await?;
        }
    }
    Ok(())
}

async fn verify_with(user: &mut User, setup: &Setup) -> Result<(), Interrupted> {
    audit(&mut user.session).await?;
    end_leases(&mut user.session, setup).await?;
    // The root has no quota, so these calls reach the datanodes whatever the random ones do.
    let create = Operation::Create { path: "x-last".to_owned(), overwrite: false, creates_parents: false };
    if let Some(Reply::Opened { lease, .. }) = call(&mut user.session, create).await? {
        let data = user.data(4 << 10);
        call(&mut user.session, Operation::Sync { lease, data }).await?;
    }
    for _ in 0..FINAL_ACTIONS {
        user.act().await;
    }
    observe(&mut user.session).await?;
    for snapshot in SNAPSHOT_NAMES.map(Some).into_iter().chain([None]) {
        for Entry { path, .. } in list(&mut user.session, snapshot, Query::ListFiles).await? {
            query(&mut user.session, snapshot, Query::Read { path, offset: 0 }).await?;
        }
    }
    let recounted = recount_bucket(user.session.fs.client()).await;
    check(&user.session, "the recount of the bucket", recounted)
}

async fn audit(session: &mut Session) -> Result<(), Interrupted> {
    let epoch = session.recorder.lock().epoch;
    let (from, to) = (resolve(&root_name(epoch)), resolve(&root_name(epoch + 1)));
    session.failures.begin_operation();
    // The call ID lets the next audit repeat a rename whose outcome is unknown.
    let renamed = session.fs.rename(&context(0), &from, &to, false, epoch + 1).await;
    check(session, "the rename of the tree's root", renamed)?;
    session.recorder.lock().epoch += 1;
    for Entry { path, lease, .. } in list(session, None, Query::ListFiles).await? {
        if session.recorder.lock().is_in_doubt(lease) {
            call(session, Operation::RecoverLease { path }).await?;
        }
    }
    session.recorder.lock().fence();
    observe(session).await
}

/// Queries all names, lengths, counters, quotas and ACLs.
async fn observe(session: &mut Session) -> Result<(), Interrupted> {
    let mut directories = vec![String::new()];
    while let Some(path) = directories.pop() {
        query(session, None, Query::Usage { path: path.clone() }).await?;
        query(session, None, Query::Acl { path: path.clone() }).await?;
        let entries = list(session, None, Query::ListDirectory { path }).await?;
        directories.extend(entries.into_iter().filter(|entry| entry.is_directory).map(|entry| entry.path));
    }
    for name in SNAPSHOT_NAMES {
        if query(session, Some(name), Query::ListDirectory { path: String::new() }).await?.is_some() {
            query(session, Some(name), Query::ListFiles).await?;
        }
    }
    Ok(())
}

/// Closes the files that killed writers have left open.
async fn end_leases(session: &mut Session, setup: &Setup) -> Result<(), Interrupted> {
    let (ending, om) = (setup.plan.lease_ending, &setup.om);
    let limit = if ending == LeaseEnding::Expiry { om.lease_hard_limit } else { om.lease_soft_limit };
    let limit = limit.duration() + LEASE_MARGIN;
    let deadline = Instant::now() + limit;
    loop {
        let files = list(session, None, Query::ListFiles).await?;
        let Some(Entry { path, .. }) = files.into_iter().find(|file| file.lease != 0) else { return Ok(()) };
        if Instant::now() > deadline {
            report::violation("availability", format_args!("`{path}` is still open after {limit:?} ({ending:?})"));
        }
        let reply = match ending {
            LeaseEnding::Recovery => call(session, Operation::RecoverLease { path }).await?,
            LeaseEnding::Takeover => call(session, Operation::Append { path }).await?,
            LeaseEnding::Expiry => None,
        };
        match reply {
            Some(Reply::Opened { lease, .. }) => {
                report::count("files: leases taken over at the end");
                call(session, Operation::Close { lease, data: None }).await?;
            }
            Some(_) => {}
            None => sleep(limit / 40).await,
        }
    }
}

/// Compares the bucket's counters with a listing. This includes the files that late calls created under a former root.
async fn recount_bucket(client: &Client) -> Result<(), Error> {
    let files = list_files(client, &context(0), "").await?;
    let counted = (files.len() as u64, files.iter().map(|file| file.length).sum::<u64>());
    let info = client.info_bucket(&context(0), om::InfoBucket { address: Some(bucket()) }).await?;
    let stored = (info.key_count, info.used_bytes);
    if stored != counted {
        report::violation("I6", format_args!("the bucket of the files has {counted:?} keys and bytes, not {stored:?}"));
    }
    Ok(())
}

fn check(session: &Session, step: &str, result: Result<(), Error>) -> Result<(), Interrupted> {
    result.map_err(|error| {
        match error.code {
            ErrorCode::KeyNotFound => report::violation("I5", format_args!("{step} found no tree: {error}")),
            _ => session.failures.check(step, &error),
        }
        Interrupted
    })
}

/// Returns the reply, or `None` if the call was refused.
async fn call(session: &mut Session, operation: Operation) -> Result<Option<Reply>, Interrupted> {
    match session.call(operation).await {
        Outcome::Replied(reply) => Ok(Some(reply)),
        Outcome::Refused(_) => Ok(None),
        Outcome::Unknown => Err(Interrupted),
    }
}

async fn query(session: &mut Session, snapshot: Option<&str>, query: Query) -> Result<Option<Reply>, Interrupted> {
    call(session, Operation::Query { snapshot: snapshot.map(str::to_owned), query }).await
}

async fn list(session: &mut Session, snapshot: Option<&str>, listing: Query) -> Result<Vec<Entry>, Interrupted> {
    match query(session, snapshot, listing).await? {
        Some(Reply::Entries(entries)) => Ok(entries),
        _ => Ok(Vec::new()),
    }
}
