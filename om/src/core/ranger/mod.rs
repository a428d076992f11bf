//! The commands that store the documents of a service of Apache Ranger, and bind buckets to it
//! (docs/internals/ranger.md).

use std::ops::Bound;

use bytes::Bytes;
use ozone_common::{Error, ErrorCode};
use ozone_kvstore::{Direction, Read};
use ozone_proto::om::v1::{RangerBinding, om_response::Op};

use super::command::Address;
use super::identity::tenant;
use super::transaction::{Tx, find_bucket_or_link};
use super::{CoreError, empty_response};
use crate::migrate;
use crate::tables::bucket::{self, BucketRow};
use crate::tables::ranger::{self, ServiceRow};
use crate::tables::{decode, encode};

/// A change to a service or to a binding.
#[derive(Clone, PartialEq, Debug)]
pub enum RangerCommand {
    /// Stores a part of a new version.
    PutChunk {
        /// The service's name.
        service: String,
        /// The version's digest.
        digest: Bytes,
        /// The position of the part.
        index: u32,
        /// The part.
        data: Bytes,
    },
    /// Puts a stored version in force and deletes the others, or confirms the one that is in force.
    Activate {
        /// The service's name.
        service: String,
        /// The version's digest.
        digest: Bytes,
        /// The number of parts that were just stored.
        chunks: u32,
        /// Whether the service's type is `hdfs`.
        is_hdfs: bool,
    },
    /// Deletes a service to which no bucket is bound.
    Remove(String),
    /// Binds or unbinds a bucket.
    Bind(Address, Option<RangerBinding>),
}

pub(super) fn run(tx: &mut Tx<'_>, command: RangerCommand) -> Result<Op, CoreError> {
    match command {
        RangerCommand::PutChunk { service, digest, index, data } => {
            tx.batch.put(ranger::CHUNKS, ranger::chunk_key(&service, &digest, index), data);
        }
        RangerCommand::Activate { service, digest, chunks, is_hdfs } => {
            activate(tx, &service, digest, chunks, is_hdfs)?
        }
        RangerCommand::Remove(service) => {
            if let Some((name, _)) = bound_buckets(tx.view)?.iter().find(|(_, binding)| binding.service == service) {
                return Err(refusal(format!("`{name}` is bound to it, and keeps its last policies")));
            }
            tx.batch.delete_range(ranger::CHUNKS, ranger::chunk_prefix(&service, b""), chunks_end(&service));
            tx.batch.delete(ranger::TABLE, service);
        }
        RangerCommand::Bind(address, binding) => {
            let row = find_bucket_or_link(tx.view, &address)?;
            let ranger = binding.map(|binding| complete(tx, &address, &row, binding)).transpose()?;
            if row.link.is_some() {
                return Err(refusal(format!("`{address}` is a link, for which the binding of its source applies")));
            }
            tx.put_bucket(&BucketRow { ranger, ..row })?;
        }
    }
    Ok(empty_response())
}

fn refusal(text: String) -> CoreError {
    Error::new(ErrorCode::PreconditionFailed, text).into()
}

fn chunks_end(service: &str) -> Vec<u8> {
    [service.as_bytes(), &[1]].concat()
}

fn activate(tx: &mut Tx<'_>, service: &str, digest: Bytes, chunks: u32, is_hdfs: bool) -> Result<(), CoreError> {
    let now_ms = tx.stamp.now_ms;
    let row = match ranger::get(tx.view, service)?.filter(|row| row.digest == digest) {
        Some(row) => ServiceRow { checked_ms: now_ms, ..row },
        None => {
            // Another leader may have activated a version meanwhile, which deleted the first chunks.
            if chunks == 0 || tx.view.get(ranger::CHUNKS, &ranger::chunk_key(service, &digest, 0))?.is_none() {
                return Err(refusal("the stored documents have changed during the update".to_owned()));
            }
            let start = ranger::chunk_prefix(service, b"");
            tx.batch.delete_range(ranger::CHUNKS, start, ranger::chunk_prefix(service, &digest));
            tx.batch.delete_range(ranger::CHUNKS, ranger::chunk_key(service, &digest, chunks), chunks_end(service));
            ServiceRow { digest, is_hdfs, updated_ms: now_ms, checked_ms: now_ms }
        }
    };
    tx.batch.put(ranger::TABLE, service.to_owned(), encode(&row));
    Ok(())
}

/// Checks that a bucket can have a binding, and returns that in its stored form.
fn complete(
    tx: &Tx<'_>,
    address: &Address,
    bucket: &BucketRow,
    mut binding: RangerBinding,
) -> Result<RangerBinding, CoreError> {
    let refuse = |reason: &str| refusal(format!("cannot bind `{address}` to `{}`: {reason}", binding.service));
    let Some(ServiceRow { is_hdfs, .. }) = ranger::get(tx.view, &binding.service)? else {
        return Err(refuse("the OM has no policies of that service; see `ozone ranger status`"));
    };
    if !migrate::is_accepted(tx.view)? {
        // The previous release can still return, and would then run the bucket's jobs with the cluster's permissions.
        return Err(refuse("the upgrade's changes of access are not accepted; see `ozone admin upgrade check`"));
    } else if tenant::is_tenant(tx.view, address.volume.as_str())? {
        return Err(refuse("it is a tenant's, and a tenant's admins choose the names of its users"));
    } else if is_hdfs && !bucket.posix_permissions && bucket.link.is_none() {
        return Err(refuse("a service of type `hdfs` needs a bucket with directories and POSIX permissions"));
    } else if !is_hdfs && (!binding.path.is_empty() || binding.ignores_modes) {
        return Err(refuse("a service of type `ozone` has no paths and never uses modes"));
    }
    if is_hdfs && binding.path.is_empty() {
        binding.path.push('/');
    }
    Ok(binding)
}

/// Returns each bound bucket as `/VOLUME/BUCKET`, with its binding.
pub(crate) fn bound_buckets(view: &dyn Read) -> Result<Vec<(String, RangerBinding)>, CoreError> {
    let mut found = Vec::new();
    for entry in view.scan(bucket::TABLE, Bound::Unbounded, Bound::Unbounded, Direction::Forward)? {
        let (key, value) = entry?;
        if let Some(binding) = decode::<BucketRow>(bucket::TABLE, value)?.ranger {
            let (volume, name) = bucket::split(&key)?;
            found.push((format!("/{volume}/{name}"), binding));
        }
    }
    Ok(found)
}
