//! Files that are written to. Their bytes come over the data transfer protocol (`data/write.rs`), block by block; each block belongs to the file once its last
//! byte is answered, so nothing is left to be done when the client says that it is complete.

use std::time::Duration;

use ozone_client::fs::Creation;
use ozone_client::fs::path::{Place, Root};
use ozone_client::fs::status::FileStatus;
use ozone_client::proto::om::v1::{OpenFile, OpenMode, RecoverLease, RenewLease, SyncFile};
use ozone_client::write::kept_as;
use ozone_common::ErrorCode;
use ozone_common::replication::Replication;

use super::locate::{block_id, file_of};
use super::{Call, describe_named};
use crate::error::{Answer, Exception, Fault};
use crate::hadoop::{
    AddBlockRequest, AppendRequest, AppendResponse, Bool, ClientName, CompleteRequest, CreateRequest, ExtendedBlock,
    FileStatusResponse, FsyncRequest, LocatedBlock, LocatedBlockResponse, Src, UpdateBlockRequest, Void,
};
use crate::state::topology::Ends;
use crate::state::{self, BLOCK_UNIT, is_hadoops};
use crate::ticket::Ticket;

/// `create_flag`.
const CREATE: u32 = 1;
const OVERWRITE: u32 = 2;
const APPEND: u32 = 4;

pub async fn create(call: &Call, request: CreateRequest) -> Answer<FileStatusResponse> {
    let CreateRequest { src, masked, client_name, create_flag, create_parent, block_size, .. } = request;
    let place = call.place_to("create", &src).await?;
    if create_flag & APPEND != 0 {
        match append(call, AppendRequest { src: src.clone(), client_name: client_name.clone() }).await {
            Ok(appended) => return Ok(FileStatusResponse { fs: appended.stat }),
            Err(fault) if fault.exception == Exception::FileNotFound && create_flag & CREATE != 0 => {}
            Err(fault) => return Err(fault),
        }
    }
    if block_size == 0 || !block_size.is_multiple_of(BLOCK_UNIT) {
        let text = format!("{src}: a block size of {block_size}; a multiple of {BLOCK_UNIT} is needed");
        return Err(Fault::new(Exception::Io, text));
    }
    let creation = Creation {
        overwrite: create_flag & OVERWRITE != 0,
        mode: masked.perm & 0o777,
        block_size,
        only_last: !create_parent,
    };
    let opened = call.fs.open_new(&call.ctx, &place, creation, client_name, call.id).await;
    let status = FileStatus::from(opened.map_err(|error| Fault::at(error, &src))?.info.unwrap_or_default());
    if let Place::In(bucket, _) = place {
        call.gateway.open.put(status.lease, (bucket, state::OpenFile { length: 0, block_size, kept: status.kept }));
    }
    Ok(FileStatusResponse { fs: Some(opened_status(&status)) })
}

/// For a file to be closed that could not be written to.
const CLOSE_WITHIN: Duration = Duration::from_secs(30);

/// An open file as its writer knows it: by its lease, which stays while the file is renamed, and with one replica, so that the writer asks for no other in place of a gateway that died.
fn opened_status(status: &FileStatus) -> crate::hadoop::FileStatus {
    crate::hadoop::FileStatus { file_id: Some(status.lease), block_replication: Some(1), ..describe_named(status) }
}

/// Always goes on in a block of its own.
pub async fn append(call: &Call, request: AppendRequest) -> Answer<AppendResponse> {
    let AppendRequest { src, client_name: holder } = request;
    let Place::In(bucket, path) = call.place_to("append to", &src).await? else { return Err(Fault::not_a_file(&src)) };
    if path.is_empty() {
        return Err(Fault::not_a_file(&src));
    }
    let (fs, mode) = (&call.fs, OpenMode::Append.into());
    let request = OpenFile { bucket: Some(bucket.clone()), path, holder, mode, call: call.id, ..OpenFile::default() };
    let opened = fs.client().open_file(&call.ctx, request).await.map_err(|error| Fault::at(error, &src))?;
    let status = FileStatus::from(opened.info.unwrap_or_default());
    if !opened.inline.is_empty() {
        // They move to a block: what comes behind them can only be in others.
        let moved = async {
            let bucket = kept_as(fs.bucket(&call.ctx, &bucket).await?, status.kept);
            let mut writer = fs.client().leased_writer(&call.ctx, bucket, status.lease, 0);
            writer.write(opened.inline).await?;
            writer.sync().await
        };
        if let Err(error) = moved.await {
            // The client knows of no file that it would have to close.
            let close = SyncFile { bucket: Some(bucket), lease: status.lease, close: true, ..SyncFile::default() };
            if let Err(error) = fs.client().sync_file(&call.ctx.renewed(CLOSE_WITHIN), close).await {
                tracing::warn!(%error, path = src, "a file that cannot be appended to stays open until its lease ends");
            }
            return Err(error.into());
        }
    }
    call.gateway.open.put(status.lease, (bucket, (&status).into()));
    Ok(AppendResponse { block: None, stat: Some(opened_status(&status)) })
}

/// Where in its file a block ends.
fn end_of(block: ExtendedBlock) -> u64 {
    block.generation_stamp.saturating_add(block.num_bytes())
}

/// Refuses a writer whose lease this gateway knows to be lost.
fn check_lease(call: &Call, lease: u64, holder: &str) -> Answer<()> {
    if call.gateway.lost.get(&lease).is_some() {
        let text = format!("File (inode {lease}) is not open for writing. Holder {holder} has lost its lease.");
        return Err(Fault::new(Exception::LeaseExpired, text));
    }
    Ok(())
}

pub async fn add_block(call: &Call, request: AddBlockRequest) -> Answer<LocatedBlockResponse> {
    let AddBlockRequest { src, client_name, previous, exclude_nodes, file_id } = request;
    let place = call.place_of_lease("add a block to", &src)?;
    let lease = file_id.unwrap_or(0);
    check_lease(call, lease, &client_name)?;
    let known = match (call.gateway.open.get(&lease), &place) {
        // A small file costs no question.
        (Some((own, known)), Place::In(bucket, _)) if previous.is_none() && own == *bucket => known,
        // Another gateway opened it, or may have recovered it by now.
        _ => {
            let ticket = Ticket { lease, ..call.ticket(&place, 0) };
            call.gateway.resume(&ticket, &client_name, 0).await.map_err(|error| Fault::at(error, &src))?
        }
    };
    let start = previous.map_or(known.length, end_of);
    // Other clients give up where the first is dead, so theirs is the one that is known to live.
    let client = if is_hadoops(&client_name) { call.ends.client } else { call.ends.own };
    let mut datanodes = call.gateway.topology.all(Ends { client, ..call.ends });
    datanodes.retain(|datanode| {
        !exclude_nodes.iter().any(|excluded| excluded.id.datanode_uuid == datanode.id.datanode_uuid)
    });
    // The first writes to as many real datanodes as the bucket wants; the second stands by, another one for each file.
    if let [_, others @ ..] = &mut datanodes[..]
        && let Some(turn) = (lease as usize).checked_rem(others.len())
    {
        others.swap(0, turn);
    }
    datanodes.truncate(2);
    if datanodes.is_empty() {
        let text = format!(
            "File {src} could only be written to 0 of the 1 minReplication nodes: the client excludes every gateway"
        );
        return Err(Fault::new(Exception::Io, text));
    }
    let ticket = Ticket {
        lease,
        block_size: known.block_size,
        kept: known.kept.map_or(0, Replication::number),
        standby: datanodes.get(1).map(|standby| standby.id.datanode_uuid.clone()).unwrap_or_default(),
        ..call.ticket(&place, start)
    };
    // A recovery names nothing but the block.
    let pool_id = format!("{}/{}/{}", call.gateway.pool, ticket.volume, ticket.bucket);
    let mut block = call.located(ticket, block_id(lease, start, known.block_size), 0, datanodes);
    block.b.pool_id = pool_id;
    Ok(LocatedBlockResponse { block })
}

/// A pipeline broke: the token with which its block goes on at the standby, which asks the OM whose the file is, and how far.
pub async fn update_block(call: &Call, request: UpdateBlockRequest) -> Answer<LocatedBlockResponse> {
    let b = request.block;
    // The OM is not asked: to it a lease has ended too where only the answer to the end of the last block was lost.
    check_lease(call, file_of(b.block_id), &request.client_name)?;
    let bucket = b.pool_id.strip_prefix(&call.gateway.pool).map(|bucket| Root::Volumes.find(bucket));
    let Some(Ok(place @ Place::In(..))) = bucket else {
        return Err(Fault::new(Exception::Io, format!("block {} of {} is not being written", b.block_id, b.pool_id)));
    };
    let ticket = Ticket { lease: file_of(b.block_id), ..call.ticket(&place, b.generation_stamp) };
    let block = call.located(ticket, b.block_id, b.num_bytes(), Vec::new());
    Ok(LocatedBlockResponse { block: LocatedBlock { b, ..block } })
}

/// Which gateway takes a block's bytes is written down nowhere.
pub async fn update_pipeline(_: &Call, _: Void) -> Answer<Void> {
    Ok(Void {})
}

/// What was not synced of it is in nobody's file.
pub async fn abandon_block(_: &Call, _: Void) -> Answer<Void> {
    Ok(Void {})
}

/// What a sync answered belongs to the file already.
pub async fn fsync(call: &Call, request: FsyncRequest) -> Answer<Void> {
    check_lease(call, request.file_id(), &request.client_name)?;
    Ok(Void {})
}

pub async fn complete(call: &Call, request: CompleteRequest) -> Answer<Bool> {
    let CompleteRequest { src, client_name, last, file_id } = request;
    let place = call.place_of_lease("complete", &src)?;
    let lease = file_id.unwrap_or(0);
    if call.gateway.closed.get(&lease).is_some() {
        return Ok(Bool { result: true });
    }
    let Place::In(bucket, _) = &place else { return Err(Fault::not_a_file(&src)) };
    let close = SyncFile { bucket: Some(bucket.clone()), lease, close: true, ..SyncFile::default() };
    match call.fs.client().sync_file(&call.ctx, close).await {
        Ok(_) => {}
        // It was closed through another gateway, or taken from its writer.
        Err(error) if error.code == ErrorCode::LeaseEnded => {
            let status = call.fs.status(&call.ctx, &place).await.map_err(|error| Fault::at(error, &src))?;
            if !is_complete(&status, lease, last.map_or(0, end_of)) {
                let text = format!("{src} (inode {lease}) Holder {client_name} does not have any open files.");
                return Err(Fault::new(Exception::LeaseExpired, text));
            }
        }
        Err(error) => return Err(Fault::at(error, &src)),
    }
    Ok(Bool { result: true })
}

/// Whether this is the file that was written under `lease`, closed, and with all its bytes up to `end`.
fn is_complete(status: &FileStatus, lease: u64, end: u64) -> bool {
    lease != 0 && status.last_lease == lease && status.lease == 0 && status.length >= end
}

pub async fn renew_lease(call: &Call, request: ClientName) -> Answer<Void> {
    call.fs.client().renew_lease(&call.ctx, RenewLease { holder: request.client_name }).await?;
    Ok(Void {})
}

/// Done when it answers.
pub async fn recover_lease(call: &Call, request: Src) -> Answer<Bool> {
    let place = call.place_to("recover the lease of", &request.src).await?;
    let status = call.status(&place, &request.src).await?;
    if status.is_directory {
        return Err(Fault::not_a_file(&request.src));
    }
    let Place::In(bucket, path) = place.clone() else { return Err(Fault::not_a_file(&request.src)) };
    let recover = RecoverLease { bucket: Some(bucket), path };
    call.fs.client().recover_lease(&call.ctx, recover).await.map_err(|error| Fault::at(error, &request.src))?;
    // A file that was renamed meanwhile is still its writer's.
    if status.lease != 0
        && let Ok(now) = call.fs.status(&call.ctx, &place).await
        && (now.lease, now.last_lease) == (0, status.lease)
    {
        call.gateway.lost.put(status.lease, ());
    }
    Ok(Bool { result: true })
}

#[cfg(test)]
mod tests {
    use ozone_client::proto::om::v1::KeyInfo;

    use super::*;

    #[test]
    fn only_the_writers_own_closed_file_is_complete() {
        for (what, lease, last_lease, length, expected) in [
            ("its own", 0, 7, 10, true),
            ("recovered before its end", 0, 7, 9, false),
            ("open by another", 8, 8, 10, false),
            ("overwritten", 0, 8, 10, false),
            ("replaced by an older file", 0, 6, 10, false),
            ("overwritten over S3", 0, 0, 10, false),
        ] {
            let status = FileStatus::from(KeyInfo { lease, last_lease, length, ..KeyInfo::default() });
            assert_eq!(is_complete(&status, 7, 10), expected, "{what}");
        }
    }
}
