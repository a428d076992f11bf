//! Plans a restore page by page, for its steps or for a dry run. Planning only reads.

use std::sync::Arc;

use bytes::Bytes;
use ozone_common::id::BucketId;
use ozone_common::{Error, ErrorCode};
use ozone_proto::om::v1::{self as om, RestoreAction};
use prost::Message;

use super::apply::{Next, Step};
use super::change::{Change, Kind};
use super::permitted::Permitted;
use super::request::{self, Request};
use super::rights::{self, Checks, Rights};
use super::sides::{Shape, Sides};
use super::walk::{Event, Walk};
use super::{Restore, RestoreCommand, changed, lossy, record, tally};
use crate::core::command::Caller;
use crate::core::queries::list::page_limit;
use crate::core::{CoreError, NamespaceView, Settings};
use crate::tables::period;
use crate::tables::snapshot_restore::{Confirmation, Pass, Position, Tally};

/// LIMIT: denied changes after which a restore is refused.
const DENIED_MAX: usize = 10_000;

/// Passes the changes after `start` to `visit`, until that returns false or the page is full. Returns where to continue,
/// or `None` at the end.
fn page(
    sides: Sides<'_>,
    mut start: Position,
    mut visit: impl FnMut(&Walk<'_>, Change) -> Result<bool, CoreError>,
) -> Result<Option<Position>, CoreError> {
    let limits = sides.view.limits;
    let mut stages = 0;
    while let Some(path) = sides.restore.row.paths.get(start.index as usize) {
        let mut walk = Walk::at(sides, path, &start)?;
        loop {
            let wants_more = match walk.step()? {
                Event::End => break,
                Event::Nothing => true,
                Event::Change(change) => visit(&walk, *change)?,
            };
            stages += 1;
            if !wants_more || stages >= limits.restore_stages {
                return Ok(Some(walk.position()));
            }
        }
        start = Position { index: start.index + 1, ..Position::default() };
    }
    Ok(None)
}

/// Returns the last change of `walk` as its step will make it, and the cause if that will skip a part of it.
fn foresee(
    sides: Sides<'_>,
    settings: &Settings,
    user: Option<&dyn Rights>,
    (walk, change): (&Walk<'_>, Change),
) -> Result<(Change, Option<Error>), CoreError> {
    let context = (sides.view, settings, 0);
    let check =
        |ignores_modes| Checks { context, restore: sides.restore, user, change: &change, ignores_modes }.permitted();
    let checked = match check(false) {
        // The modes of the directories that the restore has yet to bring back may allow it.
        Err(CoreError::Rejected(_)) if user.is_some() && !walk.is_settled(&change) => check(true),
        checked => checked,
    };
    match checked {
        Ok(Permitted { change, refusals, .. }) => Ok((change, refusals.0)),
        Err(CoreError::Rejected(error)) if error.code == ErrorCode::PermissionDenied => {
            let kind = Kind::Skip { action: change.to_wire().action(), cause: error.message };
            Ok((Change { kind, ..change }, None))
        }
        Err(CoreError::Rejected(_)) => Ok((change, None)),
        Err(stop) => Err(stop),
    }
}

/// Returns the next commands of a restore, which must be applied in this order. There are none if it has ended.
pub(crate) fn next_steps(
    view: &NamespaceView<'_>,
    settings: &Settings,
    (bucket, id): (BucketId, u64),
    user: Option<Arc<dyn Rights>>,
) -> Result<Vec<RestoreCommand>, CoreError> {
    let Some((restore, progress)) = record::load_active(view, bucket, id)? else { return Ok(Vec::new()) };
    restore.require_source(view)?;
    let readers = rights::authorize_all(view, settings, &restore, user.as_deref())?;
    require_history(view, &restore)?;
    let listing = readers.listing(view, settings, &restore.address, &restore)?;
    let sides = listing.sides(view, &restore);
    let pass = progress.pass();
    let mut planned = progress.planned;
    let mut steps = Vec::new();
    let mut obstacle = None;
    let end = page(sides, progress.position, |walk, change| {
        let is_move = matches!(change.kind, Kind::Move { .. });
        if pass == Pass::Check {
            let (change, _) = foresee(sides, settings, user.as_deref(), (walk, change))?;
            // The pass of the renames runs only if some are planned, and it must report those that it skips.
            planned.counts.renamed += u64::from(is_move && matches!(change.kind, Kind::Skip { .. }));
            if restore.row.requires_all
                && let wire = change.to_wire()
                && wire.action() != RestoreAction::Unspecified
                && !wire.cause.is_empty()
            {
                let (path, cause) = (lossy(&wire.path), &wire.cause);
                obstacle = Some(format!("nothing was restored: `{path}` would be skipped: {cause}"));
                return Ok(false);
            }
            tally::add(sides, &mut planned, &change, walk.ancestors())?;
        } else if is_move == (pass == Pass::Renames) {
            steps.push((Some(change), Next::At(pass, walk.position())));
        }
        Ok(steps.len() < view.limits.restore_steps)
    })?;
    if let Some(error) = obstacle {
        return Ok(vec![RestoreCommand::Fail(bucket, id, error)]);
    }
    let next = match (end, pass) {
        (Some(position), Pass::Check) => Next::Checked(planned, Some(position)),
        (Some(position), _) => Next::At(pass, position),
        (None, Pass::Check) => match tally::refusal(sides, &planned)? {
            Some(cause) => return Ok(vec![RestoreCommand::Fail(bucket, id, format!("nothing was restored: {cause}"))]),
            None => Next::Checked(planned, None),
        },
        (None, Pass::Renames) => Next::At(Pass::Changes, Position::default()),
        (None, Pass::Changes) => Next::End,
    };
    steps.push((None, next));
    let restore = Arc::new(restore);
    let numbered = (progress.steps..).zip(steps);
    let step =
        |(number, (change, next))| Step { id, restore: restore.clone(), user: user.clone(), number, change, next };
    Ok(numbered.map(|it| RestoreCommand::Step(Box::new(step(it)))).collect())
}

/// Fails if the bucket's history no longer covers the time of a restore, or never did as in release 0.3.0.
fn require_history(view: &NamespaceView<'_>, restore: &Restore) -> Result<(), CoreError> {
    let history = period::history(view, restore.source_id())?;
    if restore.snapshot().is_some() || history.is_some_and(|it| it.complete_from_ms <= restore.row.history_ms) {
        return Ok(());
    }
    let text = "the bucket's history of versions no longer reaches back to the restore's time";
    Err(Error::new(ErrorCode::SnapshotNotFound, text).into())
}

/// Checks that each prefix had a key at the time of a restore from versions, which takes too long for the command.
fn check_prefixes(sides: Sides<'_>) -> Result<(), CoreError> {
    let restore = sides.restore;
    for path in restore.row.paths.iter().filter(|it| !it.path.is_empty() && Shape::of(restore, it) == Shape::Prefix) {
        if restore.snapshot().is_none() && !sides.source_has(&path.path)? {
            return Err(request::missing(restore, &path.path));
        }
    }
    Ok(())
}

/// Returns the command that starts a restore, or that refuses it.
pub(crate) fn start(
    view: &NamespaceView<'_>,
    settings: &Settings,
    (caller, user): (&Caller, Option<&dyn Rights>),
    request: Request,
) -> Result<RestoreCommand, CoreError> {
    let checked = request.authorize_undo(view, settings, (caller, user)).and_then(|request| {
        let (restore, readers) = (request.resolve(view, settings, caller)?, request.readers(caller));
        let listing = readers.listing(view, settings, request.address(), &restore)?;
        let sides = listing.sides(view, &restore);
        check_prefixes(sides)?;
        denial(sides, settings, user)?.map_or(Ok(request), |error| Err(error.into()))
    });
    match checked {
        Ok(request) => Ok(RestoreCommand::Start(Box::new(request))),
        Err(CoreError::Rejected(error)) => Ok(RestoreCommand::Refuse(error)),
        Err(stop) => Err(stop),
    }
}

/// Returns the first denial if the user may make none of a restore's first changes.
///
/// A policy's conditions can depend on each object, so no single action says whether she may write to a path.
fn denial(sides: Sides<'_>, settings: &Settings, user: Option<&dyn Rights>) -> Result<Option<Error>, CoreError> {
    if user.is_none() {
        return Ok(None);
    }
    let (mut denial, mut denied) = (None, 0);
    page(sides, Position::default(), |_, change| {
        let context = (sides.view, settings, 0);
        let checks = Checks { context, restore: sides.restore, user, change: &change, ignores_modes: false };
        match checks.permitted().map(|permitted| permitted.caller) {
            Ok(None) => return Ok(true),
            Err(CoreError::Rejected(error)) if error.code == ErrorCode::PermissionDenied => {
                denial.get_or_insert(error);
                denied += 1;
                return Ok(denied < DENIED_MAX);
            }
            Ok(Some(_)) | Err(CoreError::Rejected(_)) => denial = None,
            Err(stop) => return Err(stop),
        }
        Ok(false)
    })?;
    Ok(denial)
}

/// The state of a dry run between two pages. Its client keeps it.
#[derive(Clone, PartialEq, Message)]
struct Cursor {
    #[prost(message, required, tag = "1")]
    position: Position,
    #[prost(message, required, tag = "2")]
    tally: Tally,
    /// The end of the journal at the first page, so that all pages use the same changed names.
    #[prost(uint64, tag = "3")]
    until: u64,
    #[prost(message, required, tag = "5")]
    confirmation: Confirmation,
}

/// Returns one page of the changes that a restore would make now. `view` has at least the commands up to `sequence`.
pub(crate) fn dry_run(
    view: &NamespaceView<'_>,
    settings: &Settings,
    (caller, user): (&Caller, Option<&dyn Rights>),
    request: &Request,
    (cursor, limit, sequence): (Bytes, u32, u64),
) -> Result<om::RestorePlan, CoreError> {
    let invalid = || Error::invalid("invalid cursor: it is not from an earlier page of this dry run");
    let earlier = (!cursor.is_empty()).then(|| Cursor::decode(cursor).map_err(|_| invalid())).transpose()?;
    let is_first = earlier.is_none();
    let mut request = request.clone().authorize_undo(view, settings, (caller, user))?;
    if let Some(cursor) = &earlier {
        request = request.with_time_of(&cursor.confirmation);
    }
    let restore = request.resolve(view, settings, caller)?;
    let Cursor { position, mut tally, until, confirmation } = match earlier {
        Some(cursor) => Some(cursor).filter(|it| restore.has_source_of(&it.confirmation)).ok_or_else(invalid)?,
        None => Cursor {
            until: changed::last_change(view, restore.bucket_id(), u64::MAX)?,
            confirmation: restore.confirmation(sequence, request.as_of_ms),
            ..Cursor::default()
        },
    };
    let (restore, readers) = (Restore { until, ..restore }, request.readers(caller));
    let listing = readers.listing(view, settings, request.address(), &restore)?;
    let sides = listing.sides(view, &restore);
    if is_first {
        check_prefixes(sides)?;
    }
    let mut changes = Vec::new();
    let end = page(sides, position, |walk, change| {
        let (change, refusal) = foresee(sides, settings, user, (walk, change))?;
        tally::add(sides, &mut tally, &change, walk.ancestors())?;
        let wire = change.to_wire();
        let skipped = |Error { message: cause, .. }| om::RestoreChange {
            action: RestoreAction::Update.into(),
            cause,
            ..wire.clone()
        };
        let part = refusal.filter(|_| wire.cause.is_empty()).map(skipped);
        changes.extend(Some(wire).filter(|change| change.action() != RestoreAction::Unspecified));
        changes.extend(part);
        Ok(changes.len() < page_limit(limit))
    })?;
    let refusal = match end.is_none().then(|| denial(sides, settings, user)).transpose()? {
        None => None,
        Some(None) => tally::refusal(sides, &tally)?,
        Some(Some(error)) => Some(error.message),
    };
    Ok(om::RestorePlan {
        source: Some(restore.row.reported_source(restore.bucket.layout())),
        changes,
        confirmation: confirmation.encode_to_vec().into(),
        counts: Some(tally.counts),
        refusal: refusal.unwrap_or_default(),
        next: end
            .map(|position| Cursor { position, tally, until, confirmation }.encode_to_vec().into())
            .unwrap_or_default(),
    })
}
