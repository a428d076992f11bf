//! Delivery queues in memory, and a webhook's server on the loopback interface.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ozone_common::env::mem_disk::MemDisk;
use ozone_common::id::BucketId;
use ozone_consensus::executor::Stamp;
use ozone_kvstore::Store;
use ozone_kvstore::mem::MemStore;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use super::backlog::{Backlog, Batch};
use crate::Config;
use crate::core::command::Command;
use crate::core::{NamespaceView, execute};
use crate::tables::event::{self, DeliveryRow, EventRow, EventType, QueueRow};
use crate::tables::{self, TABLES, encode};

pub(super) const TARGET: &str = "target";

/// The queues of [`TARGET`].
pub(super) struct Queues {
    pub store: MemStore,
    sequence: u64,
}

impl Queues {
    pub fn new() -> Self {
        Self { store: MemStore::new(Arc::new(MemDisk::new()), TABLES), sequence: 0 }
    }

    /// Adds an event with the time 0 to the queue of the bucket `bucketN`.
    pub fn add(&mut self, bucket: u64, key: &str) {
        self.sequence += 1;
        let queue_key = event::queue_key(TARGET, BucketId(bucket));
        let stored: QueueRow = tables::get(&self.store, event::QUEUES, &queue_key).unwrap().unwrap_or_default();
        let queue = QueueRow { length: stored.length + 1, volume: "s3v".into(), bucket: format!("bucket{bucket}") };
        let event = EventRow { event_type: EventType::Put as u32, key: key.to_owned().into(), ..EventRow::default() };
        let row_key = event::delivery_key(&queue_key, &event::key(BucketId(bucket), self.sequence, 0), 0);
        let mut rows = ozone_kvstore::Batch::new();
        rows.put(event::DELIVERIES, row_key, encode(&DeliveryRow { event, ..DeliveryRow::default() }));
        rows.put(event::QUEUES, queue_key, encode(&queue));
        self.store.write(&rows).unwrap();
    }

    pub fn remove(&mut self, rows: Vec<Bytes>) {
        let stamp =
            Stamp { now_ms: 0, previous_ms: 0, term: 1, sequence: self.sequence, layout: crate::tables::LAYOUT };
        let view = NamespaceView::uncached(&self.store);
        let effects = execute(&Config::default().settings(), &view, stamp, Command::RemoveEvents { rows }).unwrap();
        self.store.write(&effects.rows).unwrap();
    }

    /// Returns the batches of a first round.
    pub fn batches(&self, partitions: usize) -> Vec<Batch> {
        Backlog::default()
            .next_round(&NamespaceView::uncached(&self.store), TARGET, partitions, Duration::ZERO)
            .unwrap()
            .batches
    }
}

/// A webhook's server that handles each request when the test asks for it.
pub(crate) struct Receiver(TcpListener);

/// A request that a [`Receiver`] has read.
pub(crate) struct Received {
    /// The request line and the headers.
    pub head: String,
    pub message: serde_json::Value,
    stream: TcpStream,
}

impl Receiver {
    pub async fn bind() -> Self {
        Self(TcpListener::bind("127.0.0.1:0").await.unwrap())
    }

    pub fn url(&self) -> String {
        format!("http://{}", self.0.local_addr().unwrap())
    }

    /// Reads the next request.
    pub async fn accept(&self) -> Received {
        let accepted = tokio::time::timeout(Duration::from_secs(30), self.0.accept()).await;
        let (mut stream, mut request) = (accepted.expect("a request arrives").unwrap().0, Vec::new());
        loop {
            assert_ne!(stream.read_buf(&mut request).await.unwrap(), 0, "the request is incomplete");
            if let Some((head, body)) = String::from_utf8_lossy(&request).split_once("\r\n\r\n")
                && let Ok(message) = serde_json::from_str(body)
            {
                return Received { head: head.to_owned(), message, stream };
            }
        }
    }

    /// Reads the next request and responds with `status`.
    pub async fn respond(&self, status: u16) -> Received {
        let mut request = self.accept().await;
        request.respond(status).await;
        request
    }
}

impl Received {
    pub async fn respond(&mut self, status: u16) {
        self.stream.write_all(format!("HTTP/1.1 {status} X\r\ncontent-length: 0\r\n\r\n").as_bytes()).await.unwrap();
    }
}
