//! The handlers that share a path, and that find out who can reach one.

use std::sync::Arc;

use bytes::Bytes;
use ozone_common::id::BucketId;
use ozone_common::{Error, ErrorCode};
use ozone_iam::{Action, Share};
use ozone_proto::convert::required;
use ozone_proto::om::v1::{self as om, AccessRule, SettingKind, access_holder::Kind, om_response::Op};

use super::identity::{check_external_name, check_identity_name};
use super::read_check::CallerRights;
use super::{AccessService, Context, reply};
use crate::core::access::named::Names;
use crate::core::access::samples::Samples;
use crate::core::access::{Caller, Principal, RequiredAccess, Subject};
use crate::core::buckets::link;
use crate::core::buckets::share::{self, ANY_USER, ShareChange};
use crate::core::command::{Address, Command};
use crate::core::identity::user;
use crate::core::queries::list;
use crate::core::{CoreError, NamespaceView};
use crate::log::Log;
use crate::prepare::caller::Actor;
use crate::prepare::convert;
use crate::prepare::explain::Probe;
use crate::tables::identity::{self, IdentityKind};
use crate::tables::setting;

/// The name of a file that no rule names, and that stands for all such files of a folder.
const ANY_FILE: &str = "\u{10fffd}";

fn check_holder(name: String, is_group: bool) -> Result<String, Error> {
    if is_group { check_external_name(name, "group") } else { check_identity_name(name, "user") }
}

/// Returns the decisions on `path` for the user of `rights`, with one entry for each deciding rule.
fn decisions(
    view: &NamespaceView<'_>,
    rights: &CallerRights,
    (address, path, samples): (&Address, &str, &Samples),
) -> Result<Vec<om::AccessHolder>, CoreError> {
    let subject = rights.subject_in(view, &[RequiredAccess::to_reach(address.clone())])?;
    let probe = |action, key: &[u8]| Probe {
        view,
        settings: rights.settings,
        buckets: &rights.buckets,
        subject: subject.clone(),
        caller: Caller { member: subject.member(), ..rights.caller.clone() },
        action,
        volume: address.volume.as_str(),
        bucket: address.bucket.as_str(),
        key: Bytes::copy_from_slice(key),
        is_for_admin: true,
        assumes_key: true,
    };
    let is_folder = path.is_empty() || path.ends_with('/');
    let file = if is_folder { format!("{path}{ANY_FILE}") } else { path.to_owned() };
    let mut below = if is_folder { probe(Action::GetObject, path.as_bytes()).example_keys()? } else { Vec::new() };
    let as_file = |path: &Bytes| [&path[..], if path.ends_with(b"/") { ANY_FILE.as_bytes() } else { b"" }].concat();
    below.extend(samples.paths(&rights.caller).map(as_file));
    let mut found: Vec<om::AccessHolder> = Vec::new();
    for action in [Action::ListBucket, Action::GetObject, Action::PutObject].into_iter().skip(usize::from(!is_folder)) {
        let key = if action == Action::ListBucket { path } else { &file };
        let (mut decided, mut in_part) = (probe(action, key.as_bytes()).explain()?, false);
        // Only a policy gives these actions without the first one.
        let related = match action {
            Action::GetObject => Some(Action::GetObjectVersion),
            Action::PutObject => Some(Action::DeleteObject),
            _ => None,
        };
        let keys = || below.iter().map(Vec::as_slice);
        let others = related.into_iter().flat_map(|it| keys().chain([key.as_bytes()]).map(move |key| (it, key)));
        for (probed, key) in keys().map(|key| (action, key)).chain(others) {
            if decided.allowed {
                break;
            }
            let counts = |it: &om::AccessExplanation| {
                let is_by_policy = matches!(it.rule(), AccessRule::BucketPolicy | AccessRule::IdentityPolicy);
                it.allowed && (probed == action || is_by_policy && !it.by_share)
            };
            match probe(probed, key).explain() {
                Ok(explanation) if counts(&explanation) => (decided, in_part) = (explanation, true),
                // A pattern can describe an impossible key.
                Ok(_) | Err(CoreError::Rejected(_)) => {}
                Err(stop) => return Err(stop),
            }
        }
        let deciding = decided.statements.iter().filter(|it| it.decides && !it.policy.is_empty());
        let policies = Vec::from_iter(deciding.map(|statement| statement.policy.as_str())).join(", ");
        let om::AccessExplanation { allowed, rule, by_share, detail, .. } = decided;
        let detail = if policies.is_empty() { detail } else { policies };
        let holder = om::AccessHolder { allowed, in_part, rule, by_share, detail, ..Default::default() };
        let is_same = |it: &om::AccessHolder| om::AccessHolder { list: false, read: false, ..it.clone() } == holder;
        let index = found.iter().position(is_same).unwrap_or_else(|| {
            found.push(holder.clone());
            found.len() - 1
        });
        match action {
            Action::ListBucket => found[index].list = true,
            Action::GetObject => found[index].read = true,
            _ => found[index].write = true,
        }
    }
    Ok(found)
}

/// Returns whether a user or group has a row, a key or an entry in the directory.
fn is_stored(view: &NamespaceView<'_>, name: &str, is_group: bool) -> Result<bool, CoreError> {
    let kind = if is_group { IdentityKind::Group } else { IdentityKind::User };
    Ok(identity::get(view, kind, name)? != identity::IdentityRow::default()
        || !is_group && crate::tables::ldap_entry::id_of(view, name)?.is_some()
        || !is_group && !user::describe(view, name.to_owned(), 0)?.access_keys.is_empty())
}

impl<L: Log> AccessService<L> {
    pub(super) async fn change_share(&self, context: &Context<'_>, request: om::ChangeShare) -> Result<Bytes, Error> {
        let address = convert::address(request.bucket)?;
        let om::Share { name, group: is_group, path, read, write } = required(request.share, "share")?;
        if !read && !write {
            return Err(Error::invalid("a grant needs the permission to read, to write, or both"));
        }
        let share = Share { name: check_holder(name, is_group)?, is_group, path, read, write, enters_volume: false };
        let change = match (request.revoke, is_group) {
            (true, _) => ShareChange::Revoke(share),
            (false, true) => ShareChange::Grant(share.clone(), vec![share.name]),
            (false, false) => ShareChange::Grant(share.clone(), self.principal(&share.name, &[]).await?.groups.clone()),
        };
        self.shared.propose_grant(context, Command::ChangeShare { address, change }).await
    }

    pub(super) async fn list_holders(&self, context: &Context<'_>, request: om::ListHolders) -> Result<Bytes, Error> {
        let om::ListHolders { bucket, path, name, group: is_group } = request;
        let address = convert::address(bucket)?;
        let only = if name.is_empty() { None } else { Some(check_holder(name, is_group)?) };
        let (target, wanted) = (address.clone(), only.clone());
        let read = self.read_blocking_checked(context, move |view, allowed| {
            let (source, bucket) = link::follow(view, &target)?;
            if !(allowed.caller.admin || allowed.caller.is_allowed_by_policy() || allowed.caller.is(&bucket.owner)) {
                let text = format!("only its owner `{}` and admins may list who can reach `{target}`", bucket.owner);
                return Err(Error::new(ErrorCode::PermissionDenied, text).into());
            }
            let source = source.as_ref().unwrap_or(&target);
            let path = share::complete_path(view, &bucket, &path)?;
            let mut shares =
                share::parse(setting::get(view, BucketId(bucket.id), SettingKind::Policy)?.as_deref(), source);
            shares.retain(|share| share.covers(path.as_bytes()) || share.is_within(path.as_bytes()));
            let first = om::ListKeys { prefix: path.clone().into(), limit: 1, ..Default::default() };
            let is_folder = path.is_empty() || path.ends_with('/');
            let mut samples =
                if is_folder { Samples::below(view, &bucket, path.as_bytes())? } else { Samples::default() };
            let mut list = om::AccessList {
                is_sampled: samples.is_partial,
                shares: shares.iter().map(share::to_wire).collect(),
                is_bound: bucket.ranger.is_some(),
                is_missing: !path.is_empty() && list::keys(view, &target, &first)?.keys.is_empty(),
                path,
                ..Default::default()
            };
            if let Some(name) = wanted {
                list.is_unknown_name = !is_stored(view, &name, is_group)?;
                return Ok((list, Names::default(), samples));
            }
            let (mut names, has_more) = Names::stored(view, view.limits.holder_names)?;
            let named = Names::in_rules(view, (source, &bucket), list.path.as_bytes())?;
            for named in [named, std::mem::take(&mut samples.names)] {
                names.users.extend(named.users.into_iter().filter(|name| !name.is_empty()));
                names.groups.extend(named.groups);
            }
            Ok((om::AccessList { truncated: has_more, ..list }, names, samples))
        });
        let (mut list, mut names, samples) = read.await?;
        let samples = Arc::new(samples);
        let config = &self.shared.config;
        list.is_open = !config.enforces_acls();
        let holders = match only.clone() {
            Some(name) if is_group => {
                list.is_unknown_name &= !config.groups.contains_key(&name);
                vec![(Kind::Group, name)]
            }
            Some(name) => {
                list.is_unknown_name &= !config.is_admin(&name) && self.principal(&name, &[]).await?.groups.is_empty();
                vec![(Kind::User, name)]
            }
            None => {
                names.users.extend(config.with_admins(<[String]>::to_vec).into_iter().filter(|name| name != "*"));
                names.groups.extend(config.groups.keys().cloned());
                let kinds = [Kind::Anonymous, Kind::Everybody].map(|kind| (kind, String::new())).into_iter();
                let groups = names.groups.into_iter().map(|name| (Kind::Group, name));
                kinds.chain(groups).chain(names.users.into_iter().map(|name| (Kind::User, name))).collect()
            }
        };
        let mut common = Vec::new();
        for (kind, name) in holders {
            for holder in self.examine(context, (kind, &name), (&address, &list.path, &samples)).await? {
                if only.is_some() || holder.allowed && !common.contains(&holder) {
                    list.holders.push(om::AccessHolder { kind: kind.into(), name: name.clone(), ..holder.clone() });
                }
                common.extend((kind == Kind::Everybody).then_some(holder));
            }
        }
        Ok(reply(Op::AccessList(list)))
    }

    /// Returns the [`decisions`] for a user or a kind of user, who connects from the caller's address.
    async fn examine(
        &self,
        context: &Context<'_>,
        (kind, name): (Kind, &str),
        (bucket, path, samples): (&Address, &str, &Arc<Samples>),
    ) -> Result<Vec<om::AccessHolder>, Error> {
        let (bucket, path, address) = (bucket.clone(), path.to_owned(), context.identity.origin.address);
        let samples = Arc::clone(samples);
        let groups = Vec::from_iter((kind == Kind::Group).then(|| name.to_owned()));
        let is_superuser = self.shared.config.is_superuser_group(&groups);
        let examined = async {
            let user = if kind == Kind::User { name } else { "" };
            let mut rights = self.rights(Actor::Tested { user, groups: &[], address, is_encrypted: true }).await?;
            let read = self.shared.read_blocking(move |view| {
                // The user does not exist, so no directory can be asked about her.
                if matches!(kind, Kind::Group | Kind::Everybody) {
                    let principal = Arc::new(Principal::read(view, ANY_USER, groups)?);
                    rights.subject = Subject { principal, is_superuser, ..rights.subject };
                    let actor = Actor::Tested { user: ANY_USER, groups: &[], address, is_encrypted: true };
                    rights.caller = Caller::new(actor, Some(&rights.subject), rights.caller.ranger);
                }
                decisions(view, &rights, (&bucket, &path, &samples))
            });
            read.await
        };
        match examined.await {
            Err(error) if error.code == ErrorCode::PermissionDenied => {
                let (rule, detail) = (AccessRule::UserRefused.into(), error.message);
                Ok(vec![om::AccessHolder { list: true, read: true, write: true, rule, detail, ..Default::default() }])
            }
            examined => examined,
        }
    }
}
