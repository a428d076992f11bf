//! Bad input of every kind is refused, leaves one line in the audit trail, and nothing on the disk.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use ozone_common::ErrorCode;
use ozone_common::token::{Claims, Operations};
use ozone_proto::common::v1::Token;
use ozone_proto::datanode::v1::{FinishBlock, OpenBlock, PutSmall, Request, request};
use parking_lot::Mutex;
use tokio::time::Instant;
use tracing::field::{Field, Visit};
use tracing::span;

use crate::node::{DEADLINE, Node, block, bytes, chunk, claims, sign, token};

/// Lines of the audit trail, by request.
static LINES: Mutex<BTreeMap<String, u32>> = Mutex::new(BTreeMap::new());

/// Counts them.
struct Trail;

impl tracing::Subscriber for Trail {
    fn enabled(&self, metadata: &tracing::Metadata<'_>) -> bool {
        metadata.target() == "audit"
    }
    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        span::Id::from_u64(1)
    }
    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}
    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}
    fn event(&self, event: &tracing::Event<'_>) {
        event.record(&mut Self);
    }
    fn enter(&self, _: &span::Id) {}
    fn exit(&self, _: &span::Id) {}
}

impl Visit for Trail {
    fn record_str(&mut self, field: &Field, value: &str) {
        if field.name() == "request_id" {
            *LINES.lock().entry(value.to_owned()).or_default() += 1;
        }
    }
    fn record_debug(&mut self, _: &Field, _: &dyn Debug) {}
}

fn files(folder: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    entries.flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] }).collect()
}

#[tokio::test]
async fn bad_input_is_refused_with_one_line_and_writes_nothing() {
    tracing::subscriber::set_global_default(Trail).expect("nobody else listens");
    let node = Node::fresh().await;
    let client = &node.client;
    let (id, payload) = (block(1, 1), bytes(40_000, 1));
    let put = |token: Option<Token>| request::Op::PutSmall(PutSmall { token, ..client.put_request(id, &payload) });
    let good = claims(Operations::WRITE, id);
    let lie = PutSmall { crcs: client.put_request(id, &bytes(90_000, 1)).crcs, ..client.put_request(id, &payload) };
    let long = OpenBlock { token: token(Operations::READ, id), ..client.open_request(id) };
    let bad = [
        ("no token", put(None), ErrorCode::InvalidToken),
        ("a token of before", put(sign(&Claims { expires_ms: 1, ..good })), ErrorCode::InvalidToken),
        ("a block of another container", put(token(Operations::WRITE, block(2, 1))), ErrorCode::InvalidToken),
        ("a token to read", request::Op::OpenBlock(long), ErrorCode::InvalidToken),
        ("checksums of another length", request::Op::PutSmall(lie), ErrorCode::Corrupt),
        ("more than was granted", put(sign(&Claims { max_length: 39_999, ..good })), ErrorCode::TooLarge),
        ("a chunk of a block that is not open", chunk(id, 0, &payload), ErrorCode::BlockNotFound),
        (
            "the end of one",
            request::Op::FinishBlock(FinishBlock { block: id.get(), length: 1 }),
            ErrorCode::BlockNotFound,
        ),
    ];
    let connection = client.connection().await;
    let containers = node.folder.path().join("disk1/containers");
    for (what, op, expected) in bad {
        let carries = matches!(op, request::Op::PutSmall(_) | request::Op::WriteChunk(_));
        let payload = if carries { payload.clone() } else { Bytes::new() };
        let request = Request { request_id: what.into(), op: Some(op) };
        let refused = connection.call(&request, payload, Instant::now() + DEADLINE).await.map(drop).unwrap_err();
        assert_eq!(refused.code, expected, "{what}: {refused}");
        let lines = LINES.lock().get(what).copied().unwrap_or(0);
        assert_eq!(lines, 1, "{what}");
        assert_eq!(files(&containers), Vec::<PathBuf>::new(), "{what}");
    }
    // The same request again, with its good token: what it wrote the first time stays.
    let replayed = Request { request_id: "again".into(), op: Some(put(sign(&good))) };
    let call = |payload: &Bytes| connection.call(&replayed, payload.clone(), Instant::now() + DEADLINE);
    call(&payload).await.unwrap();
    let size = || files(&containers).iter().map(|path| path.metadata().unwrap().len()).sum::<u64>();
    let written = size();
    assert_eq!(call(&payload).await.map(drop).unwrap_err().code, ErrorCode::InvalidBlock);
    assert_eq!((size(), LINES.lock()["again"]), (written, 1));
    client.holds(id, &payload).await;
    node.stop().await;
}
