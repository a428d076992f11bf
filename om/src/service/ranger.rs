//! Handlers for Ranger's services and bindings, and the audit lines of its decisions.

use std::collections::BTreeSet;

use bytes::Bytes;
use ozone_common::limits::KEY_LENGTH_MAX;
use ozone_common::telemetry::audit_json;
use ozone_common::{Error, ErrorCode};
use ozone_proto::om::v1::{self as om, om_response::Op, ranger_service};
use ozone_ranger::Event;

use super::{AccessService, Context, reply};
use crate::background::ranger::HOST;
use crate::core::buckets::binding;
use crate::core::command::{BoundName, Command, RangerCommand};
use crate::log::Log;
use crate::prepare::operations::Action;
use crate::tables::ranger;

/// LIMIT: findings, and bound names, that the status lists for one service.
const LISTED_MAX: usize = 1000;
/// How much older than its `interval` the last check of a service may be. A poll that hangs reports no error itself.
const OVERDUE_MS: u64 = 120_000;

/// Returns the name that HDFS has for an operation, on which Ranger's audit filters match.
const fn hdfs_name(action: Action) -> &'static str {
    match action {
        Action::LookupKey => "open",
        Action::GetStatus | Action::StatKeys | Action::LookupInode | Action::InfoBucket => "getfileinfo",
        Action::ListStatus | Action::ListEntries | Action::ListKeys | Action::ListVersions => "listStatus",
        Action::OpenFile | Action::CommitKey | Action::InitiateUpload | Action::CompleteUpload => "create",
        Action::SyncFile => "complete",
        Action::CreateDirectory => "mkdirs",
        Action::DeleteKey | Action::DeleteKeys | Action::DeletePath => "delete",
        Action::RenameKey => "rename",
        Action::GetContentSummary => "contentSummary",
        Action::ConcatFiles => "concat",
        Action::CheckAccess => "checkAccess",
        other => other.name(),
    }
}

/// Returns an absolute path without a slash at its end, or nothing if `text` is empty.
///
/// # Errors
/// `InvalidArgument` for any other text.
pub fn parse_ranger_path(text: &str) -> Result<String, Error> {
    let path = text.strip_suffix('/').filter(|path| !path.is_empty()).unwrap_or(text);
    let is_name = |name: &str| !matches!(name, "" | "." | "..") && !name.contains(char::is_control);
    let is_absolute = path.strip_prefix('/').is_some_and(|rest| rest.is_empty() || rest.split('/').all(is_name));
    match path.is_empty() || is_absolute && path.len() <= KEY_LENGTH_MAX {
        true => Ok(path.to_owned()),
        false => Err(Error::invalid(format!("`{:.100}` is not an absolute path such as `/warehouse`", text))),
    }
}

impl<L: Log> AccessService<L> {
    pub(super) async fn bind_ranger(&self, context: &Context<'_>, request: om::BindRanger) -> Result<Bytes, Error> {
        let om::BindRanger { volume, bucket, binding } = request;
        let name = BoundName::new(&volume, &bucket)?;
        if let Some(om::RangerBinding { service, .. }) = &binding {
            self.require_first_download(service).await?;
        }
        let binding = match binding {
            Some(binding) => Some(om::RangerBinding { path: parse_ranger_path(&binding.path)?, ..binding }),
            None => None,
        };
        self.shared.propose_change(context, Command::Ranger(RangerCommand::Bind(name, binding))).await
    }

    /// Makes the caller retry while a service's first download runs, as it does when a new cluster applies its file.
    async fn require_first_download(&self, service: &str) -> Result<(), Error> {
        self.shared.log.require_leader().await?;
        let polled = self.shared.ranger.polled(service);
        let row = ranger::get(&self.shared.log.view(), service).map_err(|error| crate::error::store(&error))?;
        if row.is_none() && polled.error.is_empty() && self.shared.config.ranger.contains_key(service) {
            let text = format!("the OM has yet to get the policies of the Ranger service `{service}`");
            return Err(Error::new(ErrorCode::Unavailable, text));
        }
        Ok(())
    }

    pub(super) async fn ranger_status(&self, request: om::GetRangerStatus) -> Result<Bytes, Error> {
        // Only the leader polls the sources, and so knows their errors.
        self.shared.log.require_leader().await?;
        let (rows, bound) = self.shared.read_blocking(|view| Ok((ranger::all(view)?, binding::all(view)?))).await?;
        let configured = &self.shared.config.ranger;
        let names = configured.keys().chain(rows.iter().map(|(name, _)| name));
        let names = BTreeSet::from_iter(names.chain(bound.values().map(|binding| &binding.service)));
        let describe = |name: &String| {
            let row = rows.iter().find(|(stored, _)| stored == name).map(|(_, row)| row);
            let engine = row.and_then(|row| self.shared.ranger.engine(&row.digest));
            let polled = self.shared.ranger.polled(name);
            let checked_ms = row.map_or(0, |row| row.checked_ms.max(polled.checked_ms));
            let age_ms = row.map_or(0, |_| self.shared.now_ms().saturating_sub(checked_ms));
            let interval_ms = configured.get(name).map_or(0, |source| source.interval.duration().as_millis() as u64);
            let error = match &engine {
                _ if !polled.error.is_empty() => polled.error,
                _ if !configured.contains_key(name) => "the service is not in om.ranger".to_owned(),
                None => "the OM has yet to get its policies".to_owned(),
                Some(_) if polled.checked_ms == 0 => "the OM has yet to check for a new version".to_owned(),
                Some(_) if age_ms > interval_ms + OVERDUE_MS => "the check for a new version is overdue".to_owned(),
                Some(_) => String::new(),
            };
            let findings = engine.as_deref().map_or(&[][..], ozone_ranger::Engine::findings);
            let finding = |it: &ozone_ranger::Finding| ranger_service::Finding {
                policy_id: it.policy_id,
                policy_name: format!("{:.255}", it.policy_name),
                feature: format!("{:.255}", it.feature),
                effect: it.effect.to_string(),
            };
            let buckets = bound.iter().filter(|(bound, binding)| binding.service == *name && **bound > request.after);
            let bucket = |(name, binding): (&String, &om::RangerBinding)| ranger_service::Bucket {
                name: name.clone(),
                binding: Some(binding.clone()),
            };
            let versions = engine.as_ref().map(|engine| engine.versions());
            om::RangerService {
                name: name.clone(),
                source: configured.get(name).map(|source| source.describe()).unwrap_or_default(),
                r#type: engine.as_ref().map_or("", |engine| engine.kind().name()).to_owned(),
                policy_count: engine.as_ref().map_or(0, |engine| engine.policy_count() as u64),
                policy_version: versions.map_or(-1, |it| it.policies),
                role_version: versions.map_or(-1, |it| it.roles),
                tag_version: versions.map_or(-1, |it| it.tags),
                updated_ms: row.map_or(0, |row| row.updated_ms),
                checked_ms,
                age_ms,
                error,
                findings: findings.iter().take(LISTED_MAX).map(finding).collect(),
                finding_count: findings.len() as u64,
                bucket_count: buckets.clone().count() as u64,
                buckets: buckets.take(LISTED_MAX).map(bucket).collect(),
            }
        };
        Ok(reply(Op::RangerStatus(om::RangerStatus { services: names.into_iter().map(describe).collect() })))
    }
}

/// Writes the audit lines of a call's checks, also if the call is dropped.
pub(super) struct RangerAudit<'a>(pub &'a Context<'a>, pub Action);

impl Drop for RangerAudit<'_> {
    fn drop(&mut self) {
        let Self(context, action) = self;
        let mut number = 0;
        let groups = context.subject.as_ref().map_or(&[][..], |subject| &subject.principal.groups);
        context.ranger.replay((&context.identity.user, groups), |check, engine, request, decision| {
            let id = format_args!("{}-{}-{number}", context.call.request_id, context.call.sequence);
            let event = Event { is_allowed: check.is_allowed, operation: hdfs_name(*action), id: &id, host: &HOST };
            if let Some(line) = engine.audit_line(request, decision, &event) {
                audit_json(line);
            }
            number += 1;
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_root_is_an_absolute_path() {
        for (text, root) in [("", ""), ("/", "/"), ("/a b/c/", "/a b/c")] {
            assert_eq!(parse_ranger_path(text).unwrap(), root);
        }
        for text in ["a", "/a//b", "/a/../b", "/a//", "hdfs://nn/a", "/a\n"] {
            assert!(parse_ranger_path(text).is_err(), "{text}");
        }
    }
}
