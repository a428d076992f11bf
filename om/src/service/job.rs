//! Checks that the author of a [job](crate::core::buckets::job) may do its work.
//!
//! The same check refuses new rules, stops running ones and explains that in the status. Nothing about a stop is stored,
//! so the work resumes when the permissions return.

use std::collections::{BTreeSet, HashMap};

use bytes::Bytes;
use ozone_common::id::BucketId;
use ozone_common::{Error, ErrorCode};
use ozone_encryption::SSE_KMS;
use ozone_iam::{Action, ServiceAction};
use ozone_proto::convert::required;
use ozone_proto::om::v1::{self as om, Author, SettingKind, om_request::Op};
use ozone_ranger::{Access, Kind, Outcome};
use prost::Message;

use super::read_check::CallerRights;
use super::{AccessService, Context, reply};
use crate::core::buckets::job::{self, Job, Rules};
use crate::core::buckets::link;
use crate::core::command::{Address, Caller, RequiredAccess};
use crate::core::queries::read::{self, KeySelector};
use crate::core::ranger::Ranger;
use crate::core::{CoreError, NamespaceView, empty_response, encryption, find_bucket};
use crate::log::Log;
use crate::prepare::convert;
use crate::prepare::policy::needs::{self, Need, Needs, Scope, Target};
use crate::prepare::policy::{self, Subject};
use crate::tables::bucket::BucketRow;

fn denied(text: String) -> Error {
    Error::new(ErrorCode::PermissionDenied, text)
}

/// Checks `needs` against the policies, and returns the author as their bucket knows her, with its address and row.
fn check_policies(
    view: &NamespaceView<'_>,
    rights: &CallerRights,
    needs: Needs,
) -> Result<(Caller, Address, BucketRow), CoreError> {
    let Scope::Bucket(address) = &needs.scope else { return Err(Error::internal("a job has no bucket").into()) };
    let address = address.clone();
    let bucket = find_bucket(view, &address)?;
    let reach = vec![RequiredAccess::to_reach(address.clone())];
    let mut check = rights.check(view, reach, |subject| policy::check_job(needs, subject, &rights.buckets))?;
    check.run(view)?;
    Ok((check.caller, address, bucket))
}

/// Checks one request of a job for all keys that its rules can ever cover.
///
/// Native ACLs and modes are per key, and say nothing about future keys. So only a policy can allow the work, and only
/// the owner, who can turn modes off, is exempt from them.
fn check_work(view: &NamespaceView<'_>, rights: &CallerRights, needs: Needs) -> Result<(), CoreError> {
    let actions = Vec::from_iter(BTreeSet::from_iter(needs.grants.iter().map(|(action, _)| action.to_string())));
    let grants = needs.grants.clone();
    let (caller, address, bucket) = check_policies(view, rights, needs)?;
    if !caller.admin && bucket.ranger.is_some() {
        let source = link::follow(view, &address)?.0.unwrap_or(address);
        let ranger = Ranger::of(view, &caller, (&source, &bucket))?;
        let is_owner = caller.is(&bucket.owner) || caller.superuser;
        let refusal = ranger.map_or(Ok(None), |ranger| ranger_refusal(view, &ranger, &bucket, &grants, is_owner))?;
        return refusal
            .map_or(Ok(()), |reason| Err(denied(format!("`{source}` is bound to Ranger, and {reason}")).into()));
    }
    let reason = if caller.is(&bucket.owner) || actions.is_empty() {
        return Ok(());
    } else if !caller.policy_allows && !caller.is_admin_user {
        format!("no policy allows {} for all keys of the rules", actions.join(" and "))
    } else if bucket.posix_permissions && !caller.superuser && !caller.admin {
        "modes can protect its files".to_owned()
    } else {
        return Ok(());
    };
    Err(denied(format!("user `{}` does not own `{address}`, and {reason}", caller.user)).into())
}

/// Returns the reason that Ranger does not allow a job's actions for all keys that its rules can ever cover.
fn ranger_refusal(
    view: &NamespaceView<'_>,
    ranger: &Ranger<'_>,
    bucket: &BucketRow,
    grants: &[Need],
    is_owner: bool,
) -> Result<Option<String>, CoreError> {
    let is_hdfs = ranger.kind() == Kind::Hdfs;
    let owner = if is_hdfs { String::new() } else { ranger.enter(view, bucket)? };
    for (action, target) in grants {
        let (Target::Prefix(prefix) | Target::Listing(prefix, _)) = target else { continue };
        let accesses: &[Access] = match action {
            // The other site would not apply the policies.
            Action::ListBucketVersions => return Ok(Some("only an admin can replicate it".to_owned())),
            Action::ListBucket if is_hdfs => &[Access::Read],
            Action::ListBucket => &[Access::List],
            Action::PutObject if is_hdfs => &[Access::Write],
            _ if is_hdfs && !is_owner => return Ok(Some("the sticky bit can protect its files".to_owned())),
            _ if is_hdfs => &[Access::Write],
            Action::PutObject => &[Access::Create, Access::Write],
            _ => &[Access::Delete],
        };
        let directory = &prefix[..prefix.iter().rposition(|byte| *byte == b'/').map_or(0, |slash| slash + 1)];
        let allows_at = |path: &[u8], access| ranger.ask(path, &owner, access).outcome == Outcome::Allowed;
        let allows = |access: &&Access| match **access {
            Access::List => allows_at(b"", Access::List),
            access => ranger.allows_all_below(directory, access) && (!is_hdfs || allows_at(directory, access)),
        };
        if is_hdfs && ranger.may_deny_below(directory, Access::Execute) {
            return Ok(Some("a policy may deny execute for a directory of the rules".to_owned()));
        } else if let Some(access) = accesses.iter().find(|access| !allows(access)) {
            return Ok(Some(format!("no policy allows {} for all keys of the rules", access.name())));
        }
    }
    Ok(None)
}

/// Checks that no policy refuses the tags or the SSE-KMS key of the version that `lookup` finds, because replication
/// sends the version decrypted and with its tags.
fn check_sent(view: &NamespaceView<'_>, rights: &CallerRights, lookup: &om::LookupKey) -> Result<(), CoreError> {
    let address = convert::address(lookup.bucket.clone())?;
    let selector = KeySelector { version: convert::version(&lookup.version)?, ..KeySelector::default() };
    let meta = match read::find_key(view, &address, &convert::key(lookup.key.clone())?, selector) {
        Ok(found) => found.row.meta.unwrap_or_default(),
        // The lookup itself reports a missing version.
        Err(CoreError::Rejected(_)) => return Ok(()),
        Err(stop) => return Err(stop),
    };
    if !meta.tags.is_empty() {
        let version = Target::Key(lookup.key.clone(), lookup.version.clone());
        check_policies(view, rights, needs::bucket(&lookup.bucket)?.veto(Action::GetObjectVersionTagging, version))?;
    }
    match meta.encryption.as_ref().filter(|encryption| encryption.kind == SSE_KMS) {
        Some(encryption) => rights.check_key(view, Scope::Bucket(address), ServiceAction::Decrypt, &encryption.key),
        None => Ok(()),
    }
}

/// Checks that no policy refuses the SSE-KMS key with which the target of an access log encrypts it.
fn check_log_key(view: &NamespaceView<'_>, rights: &CallerRights, job: &Job) -> Result<(), CoreError> {
    let Rules::Logging(logging) = &job.rules else { return Ok(()) };
    let target = convert::address(Some(om::BucketAddress { bucket: logging.bucket.clone(), ..job.address.to_wire() }))?;
    let default = encryption::bucket_default(view, &find_bucket(view, &target)?)?;
    // No log is written with a malformed default.
    let default = default.and_then(|document| om::DefaultEncryption::decode(document).ok());
    let Some(default) = default.filter(|default| default.algorithm == "aws:kms") else { return Ok(()) };
    let key = if default.key.is_empty() { ozone_kms::DEFAULT_KEY } else { &default.key };
    rights.check_key(view, Scope::Bucket(target), ServiceAction::GenerateDataKey, key)
}

/// Checks that the target of an access log exists and has its source's owner, as the gateways require for any author.
fn check_log_target(view: &NamespaceView<'_>, Job { address, rules, .. }: &Job) -> Result<(), CoreError> {
    let Rules::Logging(logging) = rules else { return Ok(()) };
    let target = convert::address(Some(om::BucketAddress { bucket: logging.bucket.clone(), ..address.to_wire() }))?;
    let owner_of = |address: &Address| {
        let owner = find_bucket(view, address)?.owner;
        Ok::<_, CoreError>(ozone_iam::plain_name(&owner, address.volume.as_str()).unwrap_or(&owner).to_owned())
    };
    let reason = match owner_of(&target) {
        Ok(owner) if owner == owner_of(address)? => return Ok(()),
        Ok(_) => format!("bucket `{target}` has another owner"),
        Err(CoreError::Rejected(error)) => error.message,
        Err(stop) => return Err(stop),
    };
    Err(Error::invalid(format!("cannot write the access log of `{address}`: {reason}")).into())
}

impl<L: Log> AccessService<L> {
    /// Returns an author's current permissions, within the limits of the session in which she set the rules.
    pub(super) async fn author_rights(&self, author: &Author) -> Result<CallerRights, Error> {
        let Author { user, session_policy, .. } = author;
        if author.is_deleted {
            return Err(denied(format!("user `{user}` was deleted")));
        }
        let principal = self.principal(user, &author.groups).await?;
        principal.require_admitted(|| self.shared.now_ms())?;
        principal.require_account()?;
        let session =
            (!session_policy.is_empty()).then(|| self.authorizer.principals.session_policy(user, session_policy));
        let is_admin = self.shared.config.is_admin(user);
        let caller = Caller {
            user: user.clone(),
            groups: principal.groups.clone(),
            admin: is_admin && session.is_none(),
            is_admin_user: is_admin,
            ranger: self.shared.ranger.call(|| self.shared.env.clock.now_ms(), author.address.parse().ok()),
            superuser: self.shared.config.is_superuser_group(&principal.groups) && session.is_none(),
            ..Caller::default()
        };
        let subject = Subject {
            principal,
            tenancy: None,
            is_admin,
            is_session: session.is_some(),
            is_delegated: true,
            session,
            address: author.address.parse().ok(),
            // The work uses no connection of the user's.
            is_encrypted: true,
            now_ms: self.shared.env.clock.now_ms(),
        };
        let buckets = self.authorizer.buckets.clone();
        let tenancies = self.authorizer.tenancies.detached();
        Ok(CallerRights { settings: self.shared.config.settings(), caller, subject, buckets, tenancies })
    }

    /// Returns whether no user's permissions limit a job.
    pub(super) fn is_unlimited(&self, Job { author, .. }: &Job) -> bool {
        author.is_admin || author.is_presumed && self.shared.config.is_admin(&author.user)
    }

    async fn check_author(&self, job: Job) -> Result<(), Error> {
        if self.is_unlimited(&job) {
            return Ok(());
        }
        let failure = format!("cannot run the {} of `{}` with the author's permissions", job.rules.name(), job.address);
        let check = async {
            let rights = self.author_rights(&job.author).await?;
            let requests = needs::job(&job)?;
            self.shared
                .read_blocking(move |view| {
                    requests.into_iter().try_for_each(|it| check_work(view, &rights, it))?;
                    check_log_key(view, &rights, &job)
                })
                .await
        };
        check.await.map_err(|error| error.context(failure))
    }

    /// Refuses a setting whose work the caller may not do.
    pub(super) async fn check_new_job(
        &self,
        context: &Context<'_>,
        address: &Address,
        kind: SettingKind,
        document: &Bytes,
    ) -> Result<(), Error> {
        let Some(rules) = Rules::parse(kind, document) else { return Ok(()) };
        let address = address.clone();
        let author = context.caller().as_author();
        let read = self.read_blocking_checked(context, move |view, _| {
            let address = link::follow(view, &address)?.0.unwrap_or(address);
            Ok(Job { address, rules, author })
        });
        self.check_author(read.await?).await
    }

    pub(super) async fn check_access_log(&self, request: om::CheckAccessLog) -> Result<Bytes, Error> {
        let om::CheckAccessLog { volume, bucket, destination, author } = request;
        let address = convert::address(Some(om::BucketAddress { volume, bucket }))?;
        let rules = Rules::Logging(required(destination, "destination")?);
        let author = required(author, "author")?;
        self.shared.log.read_barrier().await?;
        self.check_author(Job { address, rules, author }).await?;
        Ok(reply(empty_response()))
    }

    /// Returns why the job in a bucket's setting must not run now, if it must not.
    pub(crate) async fn job_refusal(&self, id: BucketId, kind: SettingKind) -> Result<Option<Error>, Error> {
        let read = self.shared.read_blocking(move |view| {
            Job::get(view, id, kind)?.map(|job| check_log_target(view, &job).map(|()| job)).transpose()
        });
        let Some(job) = read.await? else { return Ok(None) };
        match self.check_author(job).await {
            Err(error) if error.code != ErrorCode::PermissionDenied => Err(error),
            checked => Ok(checked.err()),
        }
    }

    /// Returns the users other than the caller whose permissions limit the jobs of a bucket, by the kind of setting.
    pub(super) async fn other_authors(&self, caller: &Caller, address: Address) -> Result<HashMap<i32, String>, Error> {
        let read = self.shared.read_blocking(move |view| {
            let id = BucketId(find_bucket(view, &address)?.id);
            job::KINDS.into_iter().map(|kind| Ok((kind, Job::get(view, id, kind)?))).collect::<Result<Vec<_>, _>>()
        });
        let mut authors = HashMap::new();
        for (kind, job) in read.await? {
            let Some(job) = job else { continue };
            let is_callers = !caller.admin && !job.author.is_deleted && caller.is(&job.author.user);
            if !is_callers && !self.is_unlimited(&job) {
                authors.insert(kind as i32, job.author.user);
            }
        }
        Ok(authors)
    }

    /// Checks a read that a gateway makes to replicate a bucket, as if the author of its rules had made it.
    pub(super) async fn check_replicated_read(
        &self,
        bucket: &Option<om::BucketAddress>,
        read: &Op,
    ) -> Result<(), Error> {
        let address = convert::address(bucket.clone())?;
        self.shared.log.read_barrier().await?;
        let job = {
            let rows = self.shared.log.view();
            Job::get(
                &NamespaceView::uncached(&rows),
                BucketId(find_bucket(&rows, &address)?.id),
                SettingKind::SiteRules,
            )?
        };
        let job = job.ok_or_else(|| denied(format!("bucket `{address}` is no longer replicated")))?;
        if self.is_unlimited(&job) {
            return Ok(());
        }
        let rights = self.author_rights(&job.author).await?;
        let read = read.clone();
        let check = self.shared.read_blocking(move |view| {
            rights.check_for(view, &read)?.run(view)?;
            if let Op::LookupKey(lookup) = &read { check_sent(view, &rights, lookup) } else { Ok(()) }
        });
        check.await
    }
}
