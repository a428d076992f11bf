//! ApplyMirror, O3's extension by which a destination receives the rounds of a mirror and the state of its pair, so
//! that the sites need only each other's S3 port.
//!
//! ```text
//!   body = ApplyMirror message [‖ the data of a file or a part ‖ its CRC32C | ‖ the data to restore]
//! ```
//! A signed header has the message's length and hash. The message names a bucket of any volume, and the OM authorizes it.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use futures::{Stream, StreamExt, stream};
use ozone_client::proto::om::v1::{self as om, apply_mirror::Step};
use ozone_client::upload::Sink;
use ozone_client::{CallContext, Hold, Written};
use ozone_common::checksum::{crc32c, crc32c_combine};
use ozone_encryption::{SSE_KMS, SSE_S3};
use ozone_s3::replica::{MIRROR_STEP, describe_step};
use ozone_s3::upload::UploadSettings;
use prost::Message;

use super::object::strict_text;
use super::{Backend, Bucket, Request, replica};
use crate::body::Body;
use crate::encryption::{EncryptionKey, EncryptionMode};
use crate::error::{S3Code, S3Error, S3Result};
use crate::gateway::SiteService;
use crate::response::Response;

/// LIMIT: bytes in the message.
const MESSAGE_MAX: usize = 4 << 20;

/// The part of the message that is decoded for any user. A decoded page can be hundreds of times its size.
#[derive(Message)]
struct Addressed {
    #[prost(message, optional, tag = "1")]
    bucket: Option<om::BucketAddress>,
}

/// Reads `length` bytes, starting with those in `rest`, in which it leaves the bytes that follow.
async fn read_exactly(body: &mut Body, rest: &mut Bytes, length: usize) -> S3Result<Bytes> {
    let mut all = BytesMut::new();
    while all.len() < length {
        if rest.is_empty() {
            *rest = body.next().await?.ok_or(S3Code::IncompleteBody)?;
        }
        all.extend_from_slice(&rest.split_to(rest.len().min(length - all.len())));
    }
    Ok(all.freeze())
}

/// The bytes that follow the message, starting with `rest`.
struct Data<'a> {
    body: &'a mut Body,
    rest: Bytes,
}

impl Data<'_> {
    fn into_stream(self) -> impl Stream<Item = S3Result<Bytes>> + Send {
        let more = stream::try_unfold(self.body, |body| async { Ok(body.next().await?.map(|chunk| (chunk, body))) });
        stream::iter([Ok(self.rest)]).chain(more)
    }
}

/// Returns the response, without what the OM has told only this gateway.
fn respond(mut reply: om::MirrorReply) -> Response {
    reply.found = None;
    reply.upload = reply.upload.map(|upload| Box::new(om::MirrorUpload { parts: upload.parts, ..Default::default() }));
    replica::announce(Response::ok(), true).bytes(reply.encode_to_vec().into())
}

impl<B: Backend> SiteService<B> {
    pub(super) async fn apply_mirror(&self, mut request: Request) -> S3Result<Response> {
        if request.identity.user().is_empty() || request.identity.session().is_some() {
            return Err(S3Error::new(S3Code::AccessDenied, "another site needs an access key"));
        }
        let claimed = strict_text(&request.headers, MIRROR_STEP)?.unwrap_or_default().to_owned();
        let invalid =
            || S3Error::invalid_argument(MIRROR_STEP, claimed.as_bytes(), "it does not describe a valid step");
        let length =
            claimed.split('-').next().and_then(|text| text.parse().ok()).filter(|length| *length <= MESSAGE_MAX);
        let length = length.ok_or_else(invalid)?;
        let mut rest = Bytes::new();
        let reservation = self.shared.memory.reserve(length as u64).await?;
        let message = read_exactly(&mut request.body, &mut rest, length).await?;
        if describe_step(&message) != claimed {
            return Err(S3Code::BadDigest.into());
        }
        // ORDER: nothing else is decoded or stored for a user whom the OM refuses.
        let mut address = Addressed::decode(message.clone()).map_err(|_| invalid())?.bucket.unwrap_or_default();
        if address.volume.is_empty() && !address.is_cluster() {
            address.volume = request.volume().to_string();
        }
        let ctx = self.shared.ctx_with(&request, self.access.authorize_step(&request, &address).await);
        let mut _hold = None;
        let bucket = Some(address);
        let describe = om::ApplyMirror { bucket: bucket.clone(), ..Default::default() };
        let mut reply = self.shared.client.apply_mirror(&ctx, describe).await?;
        let om::ApplyMirror { attempt, step, .. } = om::ApplyMirror::decode(message).map_err(|_| invalid())?;
        let mut apply = om::ApplyMirror { bucket, attempt, step, ..Default::default() };
        // A transfer waits for memory of its own.
        let has_data = matches!(
            apply.step,
            Some(Step::File(_) | Step::Part(_) | Step::Read(_) | Step::Hash(_) | Step::Restore(_))
        );
        let _reservation = (!has_data).then_some(reservation);
        let address = apply.bucket.clone().unwrap_or_default();
        if let Some(Step::Read(object) | Step::Hash(om::ObjectRange { object: Some(object), .. })) = &apply.step {
            let bucket = self.bucket_at(&ctx, &address).await?;
            self.access.authorize_copy(&mut request, &bucket, &address.volume, &object.copy)?;
        }
        let data = Data { body: &mut request.body, rest };
        match &apply.step {
            None => return Ok(respond(reply)),
            Some(Step::File(file)) => {
                (apply.data, _hold) = Some(self.store_file(&ctx, address, file, data).await?).unzip();
            }
            Some(Step::Upload(file)) => {
                reply = self.shared.client.apply_mirror(&ctx, apply.clone()).await?;
                if reply.upload.is_some() {
                    return Ok(respond(reply));
                }
                let encryption = self.file_key(&ctx, &address, file).await?.map(|key| key.encryption);
                let meta = Some(om::ObjectMeta { encryption, ..Default::default() });
                apply.data = Some(om::CommitKey { meta, ..Default::default() });
            }
            Some(Step::Part(om::MirrorPart { part, .. })) => {
                let upload =
                    self.shared.client.apply_mirror(&ctx, apply.clone()).await?.upload.ok_or(S3Code::NoSuchUpload)?;
                let stored = self.store_part(&ctx, address, *upload, part.clone().unwrap_or_default(), data).await?;
                (apply.part_data, _hold) = Some(stored).unzip();
            }
            Some(Step::Read(_)) => {
                return Ok(Response {
                    body: self.read_copy(&ctx, apply.clone()).await?,
                    ..respond(Default::default())
                });
            }
            Some(Step::Hash(range)) => {
                reply = self.shared.client.apply_mirror(&ctx, apply.clone()).await?;
                if let Some(found) = &reply.found {
                    reply.hash = Some(self.hash_range(&ctx, &address, found, range).await?);
                }
                return Ok(respond(reply));
            }
            Some(Step::Restore(_)) => {
                data.body.allow_any_rate();
                self.restore(&ctx, apply.clone(), data.into_stream()).await?;
                return Ok(respond(reply));
            }
            Some(_) => {}
        }
        let encryption = apply.data.as_ref().and_then(|data| data.meta.as_ref()?.encryption.as_ref());
        if let Some(encryption) = encryption.filter(|encryption| encryption.kind == SSE_KMS) {
            self.access.authorize_kms_key(
                &request,
                None,
                ozone_iam::ServiceAction::GenerateDataKey,
                &encryption.key,
            )?;
        }
        Ok(respond(self.shared.client.apply_mirror(&ctx.renewed(self.shared.timeout()), apply).await?))
    }

    async fn bucket_at(&self, ctx: &CallContext, address: &om::BucketAddress) -> S3Result<Arc<Bucket>> {
        let om::BucketAddress { volume, bucket } = address;
        Ok(self
            .shared
            .bucket_cache
            .get(volume, bucket, |known| self.shared.fetch_bucket(ctx, volume, bucket, known))
            .await?)
    }

    /// Generates the key of a file's copy. That is encrypted if the original is, or by the bucket's default.
    async fn file_key(
        &self,
        ctx: &CallContext,
        address: &om::BucketAddress,
        file: &om::MirrorEntry,
    ) -> S3Result<Option<EncryptionKey>> {
        let user = ctx.user.as_deref().unwrap_or_default();
        let mode = match file.meta.as_ref().and_then(|meta| meta.encryption.as_ref()) {
            None => return self.objects.default_key(user, &*self.bucket_at(ctx, address).await?).await,
            Some(om::Encryption { kind: SSE_S3, .. }) => EncryptionMode::Cluster,
            Some(om::Encryption { kind: SSE_KMS, key, .. }) => {
                EncryptionMode::from_algorithm("aws:kms", Some(key), None)?
            }
            Some(_) => return Err(S3Error::not_implemented("mirroring a file with SSE-C")),
        };
        self.objects.keyring.generate_key(user, mode).await.map(Some)
    }

    async fn store_file(
        &self,
        ctx: &CallContext,
        address: om::BucketAddress,
        file: &om::MirrorEntry,
        data: Data<'_>,
    ) -> S3Result<(om::CommitKey, Hold)> {
        let bucket = self.bucket_at(ctx, &address).await?;
        let key = self.file_key(ctx, &address, file).await?;
        let (written, salt) = self.store_data(ctx, &bucket, key.as_ref(), file.length, data).await?;
        let overhead = written.length - file.length;
        let encryption = key.map(|key| om::Encryption { salt, overhead, ..key.encryption.clone() });
        let bucket = Some(address);
        let meta = Some(om::ObjectMeta { encryption, ..Default::default() });
        Ok(written.into_commit(om::CommitKey { bucket, key: file.path.clone(), meta, ..Default::default() }))
    }

    async fn store_part(
        &self,
        ctx: &CallContext,
        address: om::BucketAddress,
        upload: om::MirrorUpload,
        om::PartInfo { part, length, md5, checksum, .. }: om::PartInfo,
        data: Data<'_>,
    ) -> S3Result<(om::CommitPart, Hold)> {
        let settings = UploadSettings::new(upload.settings.unwrap_or_default());
        let bucket = settings.bucket_for_parts(om::BucketInfo::clone(&*self.bucket_at(ctx, &address).await?));
        let user = ctx.user.as_deref().unwrap_or_default();
        let key = self.objects.keyring.unwrap_key(user, settings.encryption.as_ref(), None).await?;
        let (written, salt) = self.store_data(ctx, &bucket, key.as_ref(), length, data).await?;
        let overhead = written.length - length;
        let (commit, hold) =
            written.into_part(om::CommitPart { upload: upload.id, part, md5, checksum, ..Default::default() });
        Ok((om::CommitPart { salt, overhead, ..commit }, hold))
    }

    /// Stores `length` bytes, and checks the CRC32C that follows them. Returns the salt with which they are encrypted.
    async fn store_data(
        &self,
        ctx: &CallContext,
        bucket: &om::BucketInfo,
        key: Option<&EncryptionKey>,
        length: u64,
        Data { body, mut rest }: Data<'_>,
    ) -> S3Result<(Written, Bytes)> {
        self.shared.client.await_placement(ctx, bucket, Some(length)).await?;
        let mut flow = self.shared.memory.flow(length.min(self.shared.write_window())).await?;
        let (mut writer, salt) = self.objects.open_writer(ctx, bucket, Some(length), key)?;
        let mut left = length;
        let mut crc = 0;
        body.allow_any_rate();
        while left != 0 {
            writer.set_narrow(flow.is_narrow()).await?;
            if rest.is_empty() {
                let Some(next) = flow.receive(body.next()).await else { continue };
                rest = next?.ok_or(S3Code::IncompleteBody)?;
                flow.received(rest.len());
            }
            let chunk = rest.split_to(left.min(rest.len() as u64) as usize);
            left -= chunk.len() as u64;
            crc = crc32c_combine(crc, crc32c(&chunk), chunk.len() as u64);
            writer.write(chunk).await?;
        }
        if read_exactly(body, &mut rest, 4).await?[..] != crc.to_be_bytes() {
            return Err(S3Code::BadDigest.into());
        }
        Ok((writer.finish(&ctx.renewed(self.shared.timeout())).await?, salt))
    }
}
