//! The commands that store the documents of a service of Apache Ranger (docs/internals/ranger.md).
//! `buckets::binding` binds names to it.

use bytes::Bytes;
use ozone_common::{Error, ErrorCode};
use ozone_kvstore::Read;
use ozone_proto::om::v1::{RangerBinding, om_response::Op};

use super::buckets::binding::{self, BoundName};
use super::transaction::Tx;
use super::{CoreError, empty_response};
use crate::tables::encode;
use crate::tables::ranger::{self, ServiceRow};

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
    /// Deletes a service to which no name is bound.
    Remove(String),
    /// Binds or unbinds a name.
    Bind(BoundName, Option<RangerBinding>),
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
            if let Some((name, _)) = binding::all(tx.view)?.iter().find(|(_, binding)| binding.service == service) {
                return Err(refusal(format!("`{name}` is bound to it, and keeps its last policies")));
            }
            tx.batch.delete_range(ranger::CHUNKS, ranger::chunk_prefix(&service, b""), chunks_end(&service));
            tx.batch.delete(ranger::TABLE, service);
        }
        RangerCommand::Bind(name, binding) => binding::bind(tx, &name, binding)?,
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
