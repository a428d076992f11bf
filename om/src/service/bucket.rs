//! Handlers for volume and bucket requests.

use bytes::Bytes;
use md5::{Digest, Md5};
use ozone_common::name::{BucketName, S3_VOLUME, VolumeName};
use ozone_common::peer::PeerRole;
use ozone_common::tag::BUCKET_TAGS_MAX;
use ozone_common::{Error, ErrorCode};
use ozone_proto::common::v1::Durability;
use ozone_proto::inode::DIRECTORY_MODE;
use ozone_proto::om::v1::{self as om, om_response::Op};

use super::setting::initial_setting;
use super::{BucketService, Context, reply};
use crate::core::command::{Address, BucketChange, Command, CreateBucket, InlinePolicy, Layout, Quota, VolumeChange};
use crate::core::queries::{list, read};
use crate::log::Log;
use crate::prepare::convert;
use crate::tables;

fn reserved(name: &str) -> Error {
    let text = format!("{name} is reserved for the root of the filesystem (`fs.root`), and only admins may create it");
    Error::new(ErrorCode::PermissionDenied, text)
}

/// Refuses to create the bucket that other users know as `/tmp`, because its owner could read their files. That is
/// `/tmp/tmp` if they share it, and otherwise the MD5 of a user's name.
fn check_tmp_name(address: &Address, user: &str) -> Result<(), Error> {
    let name = address.bucket.as_str();
    let own = format!("{:032x}", u128::from_be_bytes(Md5::digest(user).into()));
    let is_digest = name.len() == own.len() && name.bytes().all(|byte| byte.is_ascii_hexdigit());
    if address.volume.as_str() != "tmp" || name == own || name != "tmp" && !is_digest {
        return Ok(());
    }
    let text = format!("bucket `{address}` is reserved for the `/tmp` of other users, and only admins may create it");
    Err(Error::new(ErrorCode::PermissionDenied, text))
}

impl<L: Log> BucketService<L> {
    /// Returns whether `address` is the filesystem gateway's root.
    fn is_root(&self, address: &Address) -> bool {
        self.shared.config.filesystem_root.trim_matches('/').split_once('/')
            == Some((address.volume.as_str(), address.bucket.as_str()))
    }

    /// Returns whether `volume` contains the filesystem gateway's root, which the volume's owner would control.
    fn is_root_volume(&self, volume: &VolumeName) -> bool {
        self.shared.config.filesystem_root.trim_matches('/').split('/').next() == Some(volume.as_str())
    }

    /// Returns the owner of a new bucket, and the mode of its root directory if it is the filesystem's root. A gateway
    /// creates that bucket for the first admin, whoever the gateway's caller is.
    fn new_bucket_owner(
        &self,
        context: &Context<'_>,
        address: &Address,
        owner: String,
        root_mode: Option<u32>,
    ) -> Result<(String, Option<u32>), Error> {
        let identity = context.identity;
        match root_mode {
            Some(mode) if mode > 0o1777 => Err(Error::invalid(format!("mode {mode:o} exceeds the maximum of 1777"))),
            Some(mode) if identity.authenticated && identity.role == PeerRole::Gateway => {
                Ok((self.shared.config.with_admins(|admins| admins.first().cloned().unwrap_or_default()), Some(mode)))
            }
            Some(_) => Err(Error::new(ErrorCode::PermissionDenied, "only gateways may create a filesystem's root")),
            None if !self.is_root(address) => Ok((context.owner(owner)?, None)),
            None if identity.admin => Ok((context.owner(owner)?, Some(self.shared.config.filesystem_root_mode))),
            None => Err(reserved(&format!("bucket `{address}`"))),
        }
    }

    /// Keeps an ordinary user from giving a bucket to `owner`, unless the user owns its volume. Gateways write a bucket's
    /// access log with the permissions of its owner.
    async fn check_new_owner(&self, context: &Context<'_>, address: &Address, owner: &str) -> Result<(), Error> {
        let caller = context.caller();
        let Some(user) = context.requesting_user().filter(|_| !caller.is(owner) && !caller.admin) else {
            return Ok(());
        };
        self.shared.log.read_barrier().await?;
        let volume = tables::volume::get(&self.shared.log.view(), address.volume.as_str());
        if volume.map_err(|error| crate::error::store(&error))?.is_some_and(|row| row.owner == user) {
            return Ok(());
        }
        let text = format!("only admins and the volume's owner may give bucket `{address}` to another user");
        Err(Error::new(ErrorCode::PermissionDenied, text))
    }

    /// Keeps an ordinary user from linking to another's bucket. A link in the S3 volume would put that bucket under the
    /// user's identity policies, and a link that replaces a bucket would get the decisions that gateways have cached.
    async fn check_link_source(&self, context: &Context<'_>, source: &Address) -> Result<(), Error> {
        let Some(user) = context.requesting_user().filter(|_| !context.identity.admin) else { return Ok(()) };
        self.shared.log.read_barrier().await?;
        let row = tables::bucket::get(&self.shared.log.view(), source.volume.as_str(), source.bucket.as_str());
        let caller = context.caller();
        let is_own = |owner: &str| owner == user || caller.is_member_of(source.volume.as_str()) && caller.is(owner);
        if row.map_err(|error| crate::error::store(&error))?.is_some_and(|row| is_own(&row.owner) && row.link.is_none())
        {
            return Ok(());
        }
        let text = format!("only admins may link to `{source}`: it is not a bucket that user `{user}` owns");
        Err(Error::new(ErrorCode::PermissionDenied, text))
    }

    pub(super) async fn create_volume(&self, context: &Context<'_>, request: om::CreateVolume) -> Result<Bytes, Error> {
        let volume = VolumeName::new(request.volume)?;
        if self.is_root_volume(&volume) && !context.identity.admin {
            return Err(reserved(&format!("volume `/{volume}`")));
        }
        let quota = Quota { bytes: request.quota_bytes, names: request.quota_buckets };
        let owner = context.owner(request.owner)?;
        self.shared
            .propose_change(context, Command::CreateVolume { volume, owner, quota, tenant: request.tenant })
            .await
    }

    pub(super) async fn info_volume(&self, request: om::InfoVolume) -> Result<Bytes, Error> {
        let volume = VolumeName::new(request.volume)?;
        // For a volume without a quota, the usage is summed over all of its buckets.
        let info = self.shared.read_blocking(move |view| read::info_volume(view, volume.as_str())).await?;
        Ok(reply(Op::Volume(info)))
    }

    pub(super) async fn list_volumes(&self, context: &Context<'_>, request: om::ListVolumes) -> Result<Bytes, Error> {
        let rights = self.access.caller_rights(context).await?;
        let page = self.shared.read_blocking(move |view| {
            list::volumes(view, &request, &|name, owner| rights.may_see_volume(view, name, owner))
        });
        Ok(reply(Op::Volumes(page.await?)))
    }

    pub(super) async fn update_volume(&self, context: &Context<'_>, request: om::UpdateVolume) -> Result<Bytes, Error> {
        let volume = VolumeName::new(request.volume)?;
        let change = VolumeChange {
            owner: request.owner.map(|owner| context.owner(owner)).transpose()?,
            quota_bytes: request.quota_bytes,
            quota_buckets: request.quota_buckets,
            tenant: request.tenant,
        };
        let name = volume.as_str().to_owned();
        self.shared.propose_change(context, Command::UpdateVolume { volume, caller: context.caller(), change }).await?;
        self.info_volume(om::InfoVolume { volume: name }).await
    }

    pub(super) async fn delete_volume(&self, context: &Context<'_>, request: om::DeleteVolume) -> Result<Bytes, Error> {
        let volume = VolumeName::new(request.volume)?;
        self.shared.propose_change(context, Command::DeleteVolume { volume }).await
    }

    pub(super) async fn create_bucket(&self, context: &Context<'_>, request: om::CreateBucket) -> Result<Bytes, Error> {
        let inline = match request.inline {
            0 => InlinePolicy::Auto,
            1 => InlinePolicy::Always,
            2 => InlinePolicy::Never,
            other => return Err(Error::invalid(format!("unknown inline policy {other}"))),
        };
        let memory_durability = match Durability::try_from(request.durability) {
            Ok(Durability::Unspecified | Durability::Disk) => false,
            Ok(Durability::Memory) => true,
            Err(_) => return Err(Error::invalid(format!("unknown durability {}", request.durability))),
        };
        let address = convert::address(request.address)?;
        // If ACLs are enabled, only admins may create a volume, except for the S3 volume.
        let may_create_volume = address.volume.as_str() == S3_VOLUME
            || context.identity.admin
            || request.root_mode.is_some()
            || !self.access.enforces_acls(context.identity) && !self.is_root_volume(&address.volume);
        if !context.identity.admin && request.root_mode.is_none() && self.access.enforces_acls(context.identity) {
            check_tmp_name(&address, &context.identity.user)?;
        }
        let (owner, root_mode) = self.new_bucket_owner(context, &address, request.owner, request.root_mode)?;
        self.check_new_owner(context, &address, &owner).await?;
        let source = request.source.map(|source| convert::address(Some(source))).transpose()?;
        if let Some(source) = &source {
            self.check_link_source(context, source).await?;
        }
        let root_mode = root_mode.filter(|_| request.layout == Layout::FileSystemOptimized.name());
        let settings =
            request.settings.into_iter().map(|setting| initial_setting(&self.shared.config, &address, setting));
        let settings = settings.collect::<Result<_, _>>()?;
        let create = CreateBucket {
            address,
            owner,
            replication: self.shared.config.bucket_replication(&request.replication)?,
            memory_durability,
            inline,
            layout: match &*request.layout {
                "" | "OBJECT_STORE" => Layout::ObjectStore,
                "FILE_SYSTEM_OPTIMIZED" => Layout::FileSystemOptimized,
                other => {
                    let text = format!("unknown layout `{other}`: expected OBJECT_STORE or FILE_SYSTEM_OPTIMIZED");
                    return Err(Error::invalid(text));
                }
            },
            source,
            quota: Quota { bytes: request.quota_bytes, names: request.quota_names },
            lock: request.lock.map(convert::bucket_lock).transpose()?,
            create_volume: request.create_volume && may_create_volume,
            members: self.shared.member_count(),
            settings,
            tags: convert::tags(request.tags, BUCKET_TAGS_MAX)?,
            root_mode,
        };
        self.inline_limit.apply_to_reply(self.shared.propose_change(context, Command::CreateBucket(create)).await?)
    }

    pub(super) async fn info_bucket(&self, request: om::InfoBucket) -> Result<Bytes, Error> {
        let address = convert::address(request.address)?;
        self.shared.log.read_barrier().await?;
        let mut info = read::info_bucket(
            &self.shared.log.view(),
            &address,
            self.shared.inline_max_setting(),
            self.shared.member_count(),
        )?;
        self.inline_limit.apply(&mut info);
        Ok(reply(Op::Bucket(info)))
    }

    pub(super) async fn list_buckets(
        &self,
        context: &Context<'_>,
        mut request: om::ListBuckets,
    ) -> Result<Bytes, Error> {
        let inline_max = self.shared.inline_max_setting();
        let members = self.shared.member_count();
        let volume = VolumeName::new(request.volume.clone())?;
        let mut rights = self.access.caller_rights(context).await?;
        let is_s3 = context.identity.has_passed_policies();
        // The OM does not know how an S3 request was signed.
        rights.subject.is_delegated |= is_s3;
        // What a gateway has allowed is the listing, and not the use of each bucket.
        rights.caller.gateway_authorized = false;
        let caller = context.caller();
        // An S3 gateway's `owner` restricts only an admin, until the upgrade's changes of access are accepted.
        let wanted = Some(std::mem::take(&mut request.owner)).filter(|it| !it.is_empty() && (caller.admin || !is_s3));
        let page = self.shared.read_blocking(move |view| {
            let sees_own = caller.admin || rights.sees_own_buckets(view, volume.as_str(), is_s3)?;
            list::buckets(view, &request, inline_max, members, &|name, owner| {
                if wanted.as_ref().is_some_and(|wanted| owner != wanted && !(caller.is(wanted) && caller.is(owner))) {
                    return Ok(false);
                }
                Ok(caller.admin
                    || sees_own && caller.is(owner)
                    || rights.may_use(
                        view,
                        &Address { volume: volume.clone(), bucket: BucketName::new(name)? },
                        is_s3,
                    )?)
            })
        });
        let mut page = page.await?;
        page.buckets.iter_mut().for_each(|info| self.inline_limit.apply(info));
        Ok(reply(Op::Buckets(page)))
    }

    pub(super) async fn update_bucket(&self, context: &Context<'_>, request: om::UpdateBucket) -> Result<Bytes, Error> {
        let address = convert::address(request.address)?;
        let change = BucketChange {
            owner: request.owner.map(|owner| context.owner(owner)).transpose()?,
            quota_bytes: request.quota_bytes,
            quota_names: request.quota_names,
            tags: request.tags.map(|tags| convert::tags(tags.tags, BUCKET_TAGS_MAX)).transpose()?,
            versioning: request.versioning.map(convert::versioning).transpose()?,
            lock: request.lock.map(convert::bucket_lock).transpose()?,
            posix_permissions: request.posix_permissions,
            // Without native ACLs, all users could reach the filesystem's root, so it must not become private.
            root_mode: (request.posix_permissions == Some(true)
                && self.is_root(&address)
                && !self.shared.config.enforces_acls())
            .then_some(DIRECTORY_MODE),
        };
        if let Some(owner) = &change.owner {
            self.check_new_owner(context, &address, owner).await?;
        }
        self.shared.propose_change(context, Command::UpdateBucket { address, caller: context.caller(), change }).await
    }

    pub(super) async fn set_bucket_replication(
        &self,
        context: &Context<'_>,
        request: om::SetBucketReplication,
    ) -> Result<Bytes, Error> {
        let command = Command::SetBucketReplication {
            address: convert::address(request.address)?,
            replication: self.shared.config.bucket_replication(&request.replication)?,
            members: self.shared.member_count(),
        };
        self.inline_limit.apply_to_reply(self.shared.propose_change(context, command).await?)
    }

    pub(super) async fn delete_bucket(&self, context: &Context<'_>, request: om::DeleteBucket) -> Result<Bytes, Error> {
        let address = convert::address(request.address)?;
        self.shared.propose_change(context, Command::DeleteBucket { address }).await
    }
}
