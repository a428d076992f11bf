//! Checks that the author of a [job](crate::core::buckets::job) may do its work.
//!
//! The same check refuses new rules, stops running ones and explains that in the status. Nothing about a stop is stored,
//! so the work resumes when the permissions return.

use std::collections::HashMap;

use bytes::Bytes;
use ozone_common::id::BucketId;
use ozone_common::{Error, ErrorCode};
use ozone_encryption::SSE_KMS;
use ozone_iam::{Action, ServiceAction};
use ozone_proto::convert::required;
use ozone_proto::om::v1::{self as om, Author, SettingKind, om_request::Op};

use super::read_check::CallerRights;
use super::{AccessService, Context, reply};
use crate::core::access::{self, policy::Standard};
use crate::core::buckets::job::{self, Job, Rules};
use crate::core::buckets::link;
use crate::core::command::{Address, Caller, RequiredAccess};
use crate::core::queries::read::{self, KeySelector};
use crate::core::{CoreError, NamespaceView, empty_response, encryption, find_bucket};
use crate::log::Log;
use crate::prepare::caller::Actor;
use crate::prepare::convert;
use crate::prepare::needs::{self, Needs, Scope, Target};

fn denied(text: String) -> Error {
    Error::new(ErrorCode::PermissionDenied, text)
}

/// Checks `needs` against the policies, and returns the author as their bucket knows her, with its address. As over S3,
/// a user with policies needs an `Allow` for its actions in every mode. Work that has only vetoes needs none.
fn check_policies(
    view: &NamespaceView<'_>,
    rights: &CallerRights,
    needs: Needs,
) -> Result<(Caller, Address), CoreError> {
    let Scope::Bucket(address) = &needs.scope else { return Err(Error::internal("a job has no bucket").into()) };
    let address = address.clone();
    find_bucket(view, &address)?;
    let standard = if needs.grants.is_empty() { Standard::DenyOnly } else { Standard::NeedsAllow };
    let mut check = rights.check(view, vec![RequiredAccess::to_reach(address.clone())], Some(needs), standard)?;
    check.run(view)?;
    Ok((check.caller, address))
}

/// Checks one request of a job for all keys that its rules can ever cover.
fn check_work(view: &NamespaceView<'_>, rights: &CallerRights, needs: Needs) -> Result<(), CoreError> {
    let grants = needs.grants.clone();
    let (caller, address) = check_policies(view, rights, needs)?;
    access::check_work(view, &caller, &address, &grants)
}

/// Checks that no policy refuses the tags or the SSE-KMS key of the version that `lookup` finds, because replication
/// sends the version decrypted and with its tags.
fn check_sent(view: &NamespaceView<'_>, rights: &CallerRights, lookup: &om::LookupKey) -> Result<(), CoreError> {
    let address = convert::address(lookup.bucket.clone())?;
    let selector = KeySelector { version: convert::version(&lookup.version)?, ..KeySelector::default() };
    let meta = match read::find_key(view, &address, &convert::key(lookup.key.clone())?, selector) {
        Ok(found) => found.row.metadata.meta.unwrap_or_default(),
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
    let Some(key) = encryption::default_kms_key(view, &find_bucket(view, &target)?)? else { return Ok(()) };
    rights.check_key(view, Scope::Bucket(target), ServiceAction::GenerateDataKey, &key)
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
    async fn author_rights(&self, author: &Author) -> Result<CallerRights, Error> {
        self.rights(Actor::Author { author, always_checks_acls: false }).await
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

    /// Checks that the author of a bucket's default encryption may write and read objects with its KMS key.
    pub(super) async fn check_key_author(&self, author: &Author, address: Address, key: &str) -> Result<(), Error> {
        if author.is_admin {
            return Ok(());
        }
        let rights = self.author_rights(author).await?;
        let key = key.to_owned();
        let check = self.shared.read_blocking(move |view| {
            let check = |action| rights.check_key(view, Scope::Bucket(address.clone()), action, &key);
            check(ServiceAction::GenerateDataKey).and_then(|()| check(ServiceAction::Decrypt))
        });
        check.await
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
