//! ApplyMirror, O3's extension by which a destination receives the rounds of a mirror and the state of its pair, so
//! that the sites need only each other's S3 port.
//!
//! ```text
//!   body = ApplyMirror message [‖ the file's data ‖ its CRC32C]
//! ```
//! A signed header has the message's length and hash. The message names a bucket of any volume, and the OM authorizes it.

use bytes::{Bytes, BytesMut};
use http::HeaderMap;
use ozone_client::proto::om::v1::{self as om, apply_mirror::Step};
use ozone_client::upload::Sink;
use ozone_client::{CallContext, Hold};
use ozone_common::checksum::{crc32c, crc32c_combine};
use ozone_encryption::{SSE_KMS, SSE_S3};
use ozone_s3::replica::{MIRROR_STEP, describe_step};
use prost::Message;

use super::object::strict_text;
use super::{Admission, Backend, ObjectRef, Request, replica};
use crate::body::Body;
use crate::encryption::EncryptionMode;
use crate::error::{S3Code, S3Error, S3Result};
use crate::gateway::Gateway;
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

impl<B: Backend> Gateway<B> {
    pub(super) async fn apply_mirror(&self, mut request: Request) -> S3Result<Response> {
        if request.identity.user().is_empty() || request.identity.session().is_some() {
            return Err(S3Error::new(S3Code::AccessDenied, "another site needs an access key"));
        }
        let claimed = strict_text(&request.headers, MIRROR_STEP)?.unwrap_or_default().to_owned();
        let invalid =
            || S3Error::invalid_argument(MIRROR_STEP, claimed.as_bytes(), "it does not describe a valid step");
        let length =
            claimed.split('-').next().and_then(|text| text.parse().ok()).filter(|length| *length <= MESSAGE_MAX);
        let (length, mut rest) = (length.ok_or_else(invalid)?, Bytes::new());
        let reservation = self.memory.reserve(length as u64).await?;
        let message = read_exactly(&mut request.body, &mut rest, length).await?;
        if describe_step(&message) != claimed {
            return Err(S3Code::BadDigest.into());
        }
        // ORDER: nothing else is decoded or stored for a user whom the OM refuses.
        let mut address = Addressed::decode(message.clone()).map_err(|_| invalid())?.bucket.unwrap_or_default();
        if address.volume.is_empty() {
            address.volume = request.volume().to_string();
        }
        let (ctx, mut _hold) = (self.ctx_with(&request, self.authorize_step(&request, &address).await), None);
        let bucket = Some(address);
        let describe = om::ApplyMirror { bucket: bucket.clone(), ..Default::default() };
        let mut reply = self.client.apply_mirror(&ctx, describe).await?;
        let mut apply =
            om::ApplyMirror { bucket, data: None, ..om::ApplyMirror::decode(message).map_err(|_| invalid())? };
        if let Some(Step::File(entry)) = &apply.step {
            drop(reservation);
            let address = apply.bucket.clone().unwrap_or_default();
            (apply.data, _hold) = Some(self.store_file(&ctx, address, entry, &mut request.body, rest).await?).unzip();
        }
        if apply.step.is_some() {
            reply = self.client.apply_mirror(&ctx.renewed(self.timeout()), apply).await?;
        }
        Ok(replica::announce(Response::ok(), true).bytes(reply.encode_to_vec().into()))
    }

    /// Stores the data of a file, which starts with `rest`. It is encrypted if the original is, or by the bucket's default.
    async fn store_file(
        &self,
        ctx: &CallContext,
        om::BucketAddress { volume, bucket: name }: om::BucketAddress,
        entry: &om::MirrorEntry,
        body: &mut Body,
        mut rest: Bytes,
    ) -> S3Result<(om::CommitKey, Hold)> {
        let bucket = self.buckets.get(&volume, &name, |known| self.fetch_bucket(ctx, &volume, &name, known)).await?;
        let user = ctx.user.as_deref().unwrap_or_default();
        let key = match entry.meta.as_ref().and_then(|meta| meta.encryption.clone()) {
            None => self.new_object_key(user, &HeaderMap::new(), &bucket).await?,
            Some(om::Encryption { kind: SSE_S3, .. }) => {
                Some(self.keyring.generate_key(user, EncryptionMode::Cluster).await?)
            }
            Some(om::Encryption { kind: SSE_KMS, key, .. }) => Some(
                self.keyring.generate_key(user, EncryptionMode::from_algorithm("aws:kms", Some(&key), None)?).await?,
            ),
            Some(_) => return Err(S3Error::not_implemented("mirroring a file with SSE-C")),
        };
        let (admission, path) = (Admission::ByNativeAcls, entry.path.clone());
        let object = ObjectRef { ctx: ctx.clone(), admission, volume: volume.into(), bucket: name, key: path.clone() };
        self.client.await_placement(ctx, &bucket, Some(entry.length)).await?;
        let mut flow = self.memory.flow(entry.length.min(self.write_window())).await?;
        let (mut writer, salt) = self.open_writer(&object, &bucket, Some(entry.length), key.as_ref())?;
        let (mut left, mut crc) = (entry.length, 0);
        body.allow_any_rate();
        while left != 0 {
            writer.set_narrow(flow.is_narrow()).await?;
            if rest.is_empty() {
                let Some(next) = flow.receive(body.next()).await else { continue };
                rest = next?.ok_or(S3Code::IncompleteBody)?;
                flow.received(rest.len());
            }
            let chunk = rest.split_to(left.min(rest.len() as u64) as usize);
            (left, crc) = (left - chunk.len() as u64, crc32c_combine(crc, crc32c(&chunk), chunk.len() as u64));
            writer.write(chunk).await?;
        }
        if read_exactly(body, &mut rest, 4).await?[..] != crc.to_be_bytes() {
            return Err(S3Code::BadDigest.into());
        }
        let written = writer.finish(&ctx.renewed(self.timeout())).await?;
        let overhead = written.length - entry.length;
        let encryption = key.map(|key| om::Encryption { salt, overhead, ..key.encryption.clone() });
        let meta = Some(om::ObjectMeta { encryption, ..Default::default() });
        Ok(written.into_commit(om::CommitKey { bucket: Some(object.address()), key: path, meta, ..Default::default() }))
    }
}
