//! An HDFS block that is being written: its file's writer, and the copies of the data that is not synced yet.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use ozone_client::FileWriter;
use ozone_client::flow::Flow;
use ozone_client::memory::Memory;
use ozone_client::proto::om::v1::WriteStreamFound;
use ozone_client::write::{Unsynced, UnsyncedReader, with_replication};
use ozone_common::replication::Replication;
use ozone_common::telemetry::Span;
use ozone_common::{Error, ErrorCode};
use ozone_rpc::rate_limit::Throttle;
use tokio::time::timeout;

use super::standby::{STANDBY_BYTES_MAX, Standby};
use super::unsynced;
use crate::block_token::BlockClaims;
use crate::state::group_commit::{ActiveStep, ClientGroups, SMALL_FILE_MAX, Step};
use crate::state::standby_buffers::Chunk;
use crate::state::{Gateway, OpenFile, STREAM_MEMORY};

/// Maximum number of unsynced bytes that a block may buffer without a memory reservation.
const UNRESERVED_BYTES_MAX: u64 = 256 << 10;
/// Time that a write waits to be admitted as a transfer. If it is not admitted, it continues with small buffers.
const ADMISSION_TIMEOUT: Duration = Duration::from_secs(2);
/// Number of bytes that Hadoop's client certainly sends ahead of the acknowledgements. Its window is 81 packets, or
/// 4.98 MiB, of which the writer may buffer a part.
const CLIENT_WINDOW: u64 = 4 << 20;
/// The standby gets the start of a stripe in batches of this many bytes. Every stripe size is a multiple of it.
const STANDBY_BATCH: u64 = 512 << 10;

/// The place from which another gateway can get the data that this one acknowledges before it is synced.
pub(super) enum Backup {
    /// The members of the uncommitted block. The standby gets only the start of each stripe that exceeds the client's
    /// window. It takes over if the datanodes cannot be the backup.
    Datanodes(Option<Standby>),
    Standby(Standby),
    /// There is none, or the client would not ask for it.
    None,
}

/// The state of the file's write stream at the OM (`unsynced.rs`).
#[derive(Clone, Copy, PartialEq, Eq)]
enum Record {
    /// It is absent, or from an earlier HDFS block.
    Missing,
    /// It names this gateway and this block, if any.
    Block(Option<u64>),
    /// The upgrade is not finalized.
    Unsupported,
}

pub(super) struct OpenBlock<'a> {
    gateway: &'a Gateway,
    claims: &'a BlockClaims,
    /// The file's replication, as in [`BlockClaims`]. A token for pipeline recovery lacks it.
    replication: u32,
    is_encrypted: bool,
    /// The stripe size in bytes, or 0 if the file is replicated.
    stripe: u64,
    pub writer: FileWriter,
    /// Size in bytes at which the block is full.
    pub size: u64,
    /// Number of bytes received.
    pub received: u64,
    /// Number of bytes received since the last sync.
    unsynced: u64,
    /// The transfer memory. It is reserved once the client streams data, and released when the client flushes, because
    /// a log that is synced after each record needs little memory.
    pub flow: Option<Flow>,
    pub backup: Backup,
    /// This gateway's data transfer address, as other gateways reach it.
    pub address: String,
    record: Record,
    inherited: Option<Box<Inherited>>,
    /// The bandwidth limits. They are not part of `flow`, because a client that flushes often has no flow.
    pub throttle: Throttle,
    groups: ClientGroups,
}

/// The data that an earlier writer of an HDFS block has not synced.
#[derive(Default)]
struct Inherited {
    /// The offset and the reader of the data on datanodes.
    stored: Option<(u64, UnsyncedReader)>,
    /// The data that this gateway holds as the standby. It has gaps if the datanodes were the backup.
    buffered: Vec<Chunk>,
}

impl Inherited {
    /// Returns the length to which the data extends a block of `length` bytes.
    fn extend(&self, length: u64) -> u64 {
        let stored = self.stored.iter().map(|(offset, reader)| (*offset, reader.remaining()));
        let buffered = self.buffered.iter().map(|(offset, bytes)| (*offset, bytes.len() as u64));
        stored
            .chain(buffered)
            .fold(length, |end, (offset, count)| if offset <= end { end.max(offset + count) } else { end })
    }
}

/// Admits a write as a transfer. Returns `None` if too many transfers are open.
async fn open_flow(memory: &Memory) -> Option<Flow> {
    timeout(ADMISSION_TIMEOUT, memory.flow(STREAM_MEMORY)).await.ok()?.ok()
}

impl<'a> OpenBlock<'a> {
    /// Opens the block that `claims` identifies for appending. The file may already contain a part of the block.
    /// `holder` is the client's name, if it is known.
    pub async fn for_append(
        file: OpenFile,
        gateway: &'a Gateway,
        claims: &'a BlockClaims,
        holder: Option<&str>,
        span: &Span,
    ) -> Result<Self, Error> {
        let received = file.length.checked_sub(claims.start).ok_or_else(|| {
            Error::invalid(format!("block offset {} is beyond the file's length of {}", claims.start, file.length))
        })?;
        let ctx = gateway.block_context(claims).with_span(span);
        let bucket = with_replication(gateway.fs.bucket(&ctx, &claims.address()).await?, file.replication);
        let scheme = bucket.replication.parse::<Replication>()?.scheme();
        let mut writer = gateway.fs.client().leased_writer(&ctx, bucket, claims.lease, file.length);
        writer.set_encrypted(file.is_encrypted);
        writer.set_epoch(claims.epoch());
        writer.set_time_at_close();
        if let Some(holder) = holder {
            writer.set_holder(holder.to_owned());
        }
        Ok(Self {
            gateway,
            claims,
            replication: file.replication.map_or(0, Replication::number),
            is_encrypted: file.is_encrypted,
            stripe: scheme.map_or(0, |scheme| scheme.stripe_size() as u64),
            writer,
            size: file.block_size,
            received,
            unsynced: 0,
            flow: None,
            backup: Backup::None,
            address: String::new(),
            record: Record::Missing,
            inherited: None,
            throttle: gateway.limiter.throttle(&claims.user, &claims.volume, &claims.bucket),
            groups: gateway.group_commit.client(&claims.user, holder.unwrap_or_default()),
        })
    }

    /// Returns the number of the block's bytes that are durable.
    pub fn synced(&self) -> u64 {
        self.received - self.unsynced
    }

    pub fn is_backed_by_datanodes(&self) -> bool {
        matches!(self.backup, Backup::Datanodes(_))
    }

    fn standby(&mut self) -> Option<&mut Standby> {
        match &mut self.backup {
            Backup::Datanodes(standby) => standby.as_mut(),
            Backup::Standby(standby) => Some(standby),
            Backup::None => None,
        }
    }

    /// Gives up on the datanodes as the backup.
    fn use_standby(&mut self) {
        if let Backup::Datanodes(standby) = &mut self.backup {
            self.backup = standby.take().map_or(Backup::None, Backup::Standby);
        }
    }

    /// Makes the standby the backup of an erasure-coded file, because its stripes do not arrive at the datanodes in
    /// time.
    pub async fn stop_waiting_for_stripes(&mut self) -> Result<(), Error> {
        if self.stripe != 0 && self.is_backed_by_datanodes() {
            // The standby lacks the data since the last sync.
            Box::pin(self.sync()).await?;
            self.use_standby();
        }
        Ok(())
    }

    /// Returns the number of bytes at the start of a stripe that must be acknowledged for the client to send its end.
    fn stripe_head(&self) -> u64 {
        self.stripe.saturating_sub(CLIENT_WINDOW)
    }

    /// Returns whether the standby may need the next `count` bytes. Stripes start at the last sync.
    fn is_for_standby(&self, count: u64) -> bool {
        let (head, position) = (self.stripe_head(), self.unsynced.checked_rem(self.stripe).unwrap_or(0));
        let is_in_head = head != 0 && (position < head || position + count > self.stripe);
        is_in_head || self.record == Record::Missing || !self.is_backed_by_datanodes()
    }

    /// Appends the data at `offset`, skipping bytes that the block already has. After a flush, a client resends its
    /// last partial checksum chunk. After pipeline recovery, it resends all unacknowledged packets.
    pub async fn append(&mut self, offset: u64, bytes: Bytes) -> Result<(), Error> {
        let overlap = self.received.checked_sub(offset).ok_or_else(|| {
            Error::new(
                ErrorCode::OutOfOrder,
                format!("packet offset {offset} is beyond block length {}", self.received),
            )
        })?;
        let new = bytes.slice(bytes.len().min(usize::try_from(overlap).unwrap_or(usize::MAX))..);
        if new.is_empty() {
            return Ok(());
        }
        // Copy the payload, so that a few new bytes do not keep a large packet in memory without a reservation.
        let new = if 2 * new.len() < bytes.len() { Bytes::copy_from_slice(&new) } else { new };
        if self.is_encrypted {
            self.use_standby();
        } else if self.flow.as_ref().is_some_and(Flow::is_narrow) {
            self.stop_waiting_for_stripes().await?;
        }
        let offset = self.received;
        if self.is_for_standby(new.len() as u64)
            && let Some(standby) = self.standby()
        {
            standby.add(offset, new.clone());
        }
        self.received += new.len() as u64;
        self.unsynced += new.len() as u64;
        if let Some(flow) = &mut self.flow {
            flow.received(new.len());
        }
        self.writer.write(new).await?;
        if self.flow.is_none() && self.unsynced > UNRESERVED_BYTES_MAX {
            // ORDER: wait for datanodes before reserving memory, so that a waiting write holds none.
            self.writer.await_placement().await?;
            self.flow = open_flow(&self.gateway.memory).await;
        }
        let unsynced_max = match (&self.flow, &self.backup) {
            (None, _) => UNRESERVED_BYTES_MAX,
            // Slow streams must not fill the standby's memory. Each sync adds a block, so long files sync less often.
            (Some(flow), Backup::Standby(_)) if flow.is_narrow() => {
                (self.writer.length() >> 10).clamp(UNRESERVED_BYTES_MAX, STANDBY_BYTES_MAX)
            }
            (Some(_), _) => u64::MAX,
        };
        let is_standby_full = self.standby().is_some_and(|standby| standby.length() > STANDBY_BYTES_MAX);
        let unsynced_max = unsynced_max.min(self.gateway.config.unsynced_max.get());
        if self.unsynced > unsynced_max || is_standby_full { self.sync().await } else { Ok(()) }
    }

    /// Secures the data that this gateway has buffered as the standby of an earlier writer. Returns the length that the
    /// block will have after [`Self::append_inherited`].
    pub fn inherit_buffered(&mut self) -> u64 {
        let inherited = self.inherited.get_or_insert_default();
        inherited.buffered = self.gateway.standby_buffers.get(self.claims);
        inherited.extend(self.received)
    }

    /// Like [`Self::inherit_buffered`], for the data that the earlier writer has left on datanodes.
    pub async fn inherit_stored(&mut self, found: &WriteStreamFound) -> Result<u64, Error> {
        let inherited = self.inherited.get_or_insert_default();
        if let Some(block) = &found.block
            && let Some(offset) = block.offset.checked_sub(self.claims.start)
        {
            let ctx = self.gateway.block_context(self.claims);
            inherited.stored = Some((offset, self.gateway.fs.client().read_unsynced(&ctx, block).await?));
        }
        Ok(inherited.extend(self.received))
    }

    /// Copies the inherited data into the file, if there is any.
    pub async fn append_inherited(&mut self) -> Result<(), Error> {
        let Some(inherited) = self.inherited.as_mut().map(std::mem::take) else { return Ok(()) };
        if let Some((mut offset, mut reader)) = inherited.stored {
            while reader.remaining() > 0 {
                for bytes in Box::pin(reader.next()).await? {
                    let length = bytes.len() as u64;
                    Box::pin(self.append(offset, bytes)).await?;
                    offset += length;
                }
            }
        }
        // The data after a gap was not acknowledged, so the client sends it again.
        for (offset, bytes) in inherited.buffered {
            if offset <= self.received {
                Box::pin(self.append(offset, bytes)).await?;
            }
        }
        self.inherited = None;
        Box::pin(self.sync()).await?;
        // ORDER: the buffers stay until their data is durable, because another recovery needs them if this one fails.
        // Only a pipeline recovery has fenced their writer, which could otherwise still add to them.
        if self.claims.is_recovery() {
            self.gateway.standby_buffers.discard(self.claims);
        }
        Ok(())
    }

    /// Syncs after a failure, unless a part of the inherited data would then hide the rest from a later recovery.
    pub async fn sync_after_failure(&mut self) -> Result<(), Error> {
        if self.inherited.is_none() { self.sync().await } else { Ok(()) }
    }

    /// Waits for the client, and keeps the writer within the flow's window meanwhile.
    pub async fn wait<T>(&mut self, next: impl Future<Output = T>) -> io::Result<T> {
        match &mut self.flow {
            Some(flow) => flow.receive_for(&mut self.writer, next).await.map_err(io::Error::other),
            None => Ok(next.await),
        }
    }

    /// Makes sure that the OM names this gateway as the file's writer.
    pub async fn record_gateway(&mut self) -> Result<(), Error> {
        if self.record == Record::Missing { self.record_block(None, None).await } else { Ok(()) }
    }

    /// Records that this gateway writes the file, and that `block` has the data after the file's end. `grant`
    /// contains the block, or is `None` if the block is that of the stream that this gateway takes over.
    pub async fn record_block(&mut self, block: Option<u64>, grant: Option<u64>) -> Result<(), Error> {
        let claims = BlockClaims { path: Bytes::new(), replication: self.replication, ..self.claims.clone() };
        let offset = self.writer.length();
        // Boxed, to keep the rarely used state out of every write's future.
        match Box::pin(unsynced::record(self.gateway, &claims, &self.address, (block, grant), offset)).await {
            Ok(()) => self.record = Record::Block(block),
            Err(error) if error.code == ErrorCode::NotSupported => {
                self.record = Record::Unsupported;
                self.use_standby();
            }
            Err(error) => return Err(error),
        }
        if self.stripe_head() == 0
            && let Backup::Datanodes(Some(standby)) = &mut self.backup
        {
            standby.release().await;
        }
        Ok(())
    }

    /// If the datanodes are the backup, returns the number of the block's bytes that another gateway could recover, and
    /// whether more are on their way to the datanodes.
    pub async fn recoverable(&mut self) -> Result<Option<(u64, bool)>, Error> {
        if !self.is_backed_by_datanodes() {
            return Ok(None);
        }
        let (length, is_growing) = match self.writer.unsynced() {
            Unsynced::Buffered => (0, false),
            Unsynced::InBlock { block, grant, length, is_growing } => {
                if self.record != Record::Block(Some(block)) {
                    self.record_block(Some(block), Some(grant)).await?;
                }
                (length, is_growing)
            }
            _ => self.sync().await.map(|()| (0, false))?,
        };
        // The standby gets the head of the next stripe before that is acknowledged.
        let stripe_start = length - length.checked_rem(self.stripe).unwrap_or(0);
        let head = (self.unsynced - stripe_start).min(self.stripe_head()) / STANDBY_BATCH * STANDBY_BATCH;
        let end = self.synced() + length.max(stripe_start + head);
        Ok((self.record != Record::Unsupported).then_some((end, is_growing)))
    }

    /// Starts to send the buffered data of a replicated file to the datanodes. A part of a stripe would not help.
    pub async fn push(&mut self) -> Result<(), Error> {
        if self.stripe == 0 { self.writer.push().await } else { Ok(()) }
    }

    /// Copies the data to the standby that it needs. If the standby fails, the write continues without it, as an HDFS
    /// pipeline does.
    pub async fn copy_to_standby(&mut self) {
        if let Some(standby) = self.standby()
            && let Err(error) = standby.replicate().await
        {
            tracing::warn!(%error, "standby gateway failed; continuing the block write without it");
            metrics::counter!("ozone_fs_standbys_lost_total").increment(1);
            self.backup = if self.is_backed_by_datanodes() { Backup::Datanodes(None) } else { Backup::None };
        }
    }

    /// Waits for the client's other threads to reach `step`, if the file is small.
    async fn join_group(&mut self, step: Step) -> Option<ActiveStep> {
        if self.writer.length() + self.unsynced > SMALL_FILE_MAX {
            return None;
        }
        Some(self.groups.join(step).await)
    }

    /// Syncs because the client waits for an acknowledgement. Only a file's first flush joins a group: a later one
    /// belongs to a log, whose writer needs low latency.
    pub async fn flush(&mut self) -> Result<(), Error> {
        let _active = if self.writer.length() == 0 { self.join_group(Step::Flush).await } else { None };
        self.sync().await
    }

    pub async fn sync(&mut self) -> Result<(), Error> {
        self.writer.sync().await?;
        self.unsynced = 0;
        if let Some(standby) = self.standby() {
            standby.release().await;
        }
        Ok(())
    }

    /// Makes the block durable after its last packet. A partial block is the file's last unless `file_continues` is
    /// set, so the same commit also closes the file.
    pub async fn finish(mut self, file_continues: bool) -> Result<(), Error> {
        let lease = self.writer.lease();
        // Only the gateway that opened the file closes it here. That gateway receives `complete`, and would not know
        // that another gateway had closed the file.
        if file_continues || self.received >= self.size || self.gateway.open_files.get(&lease).is_none() {
            return self.sync().await;
        }
        let _active = self.join_group(Step::Close).await;
        self.writer.close().await?;
        self.gateway.closed_leases.put(lease, ());
        if let Backup::Datanodes(Some(standby)) | Backup::Standby(standby) = &mut self.backup {
            standby.release().await;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use ozone_common::config::ByteSize;

    use super::*;

    #[tokio::test]
    async fn open_flow_returns_none_while_memory_is_exhausted() {
        for wait in [Duration::from_millis(1), 2 * ADMISSION_TIMEOUT] {
            let memory = Memory::new(ByteSize::kib(64), wait, metrics::Counter::noop());
            let only = open_flow(&memory).await.unwrap();
            assert!(only.is_narrow() && open_flow(&memory).await.is_none());
            drop(only);
            assert!(open_flow(&memory).await.is_some());
        }
    }
}
