//! A bucket with POSIX permissions, and the requests that the tests make in it.

use bytes::Bytes;
use ozone_common::ErrorCode;
use ozone_common::name::POSIX_ACL;
use ozone_proto::om::v1::{self as om, om_request::Op};

use super::{Extent, check};
use crate::core::command::{Address, Caller, Command, CommandRequest, Layout, SetAttributes};
use crate::core::queries::list;
use crate::core::test_support::{CoreFixture, Outcome, address, bucket, directory, name, put};
use crate::core::{CoreError, NamespaceView};
use crate::prepare::operations::required_access;

/// The owner of the bucket.
pub const OWNER: &str = "olga";

pub struct TestBucket {
    pub fixture: CoreFixture,
}

pub fn bucket_address() -> Address {
    address(&("s3v".into(), "files".into()))
}

pub fn wire_address() -> Option<om::BucketAddress> {
    Some(om::BucketAddress { volume: "s3v".into(), bucket: "files".into() })
}

pub fn user(name: &str) -> Caller {
    Caller { user: name.into(), ..Caller::default() }
}

pub fn bytes(path: &str) -> Bytes {
    path.to_owned().into()
}

/// Returns a command that changes nothing about `path`.
pub fn no_change(path: &str) -> SetAttributes {
    SetAttributes {
        address: bucket_address(),
        path: (!path.is_empty()).then(|| name(path.as_bytes())),
        mode: None,
        owner: None,
        group: None,
        modified_ms: None,
        accessed_ms: None,
        extended: Vec::new(),
        removed: Vec::new(),
        expected_mode: None,
        expected_extended: Vec::new(),
        requires_enforcement: false,
    }
}

/// Parses a request such as `read a/b` or `rename a b`. The path `/` is the root.
pub fn request(text: &str) -> Op {
    let words: Vec<&str> = text.split(' ').collect();
    let (bucket, path) = (wire_address(), bytes(words[1].trim_start_matches('/')));
    let set = || om::SetAttributes { bucket: bucket.clone(), path: path.clone(), ..Default::default() };
    let open = |mode: om::OpenMode| {
        Op::OpenFile(om::OpenFile {
            bucket: bucket.clone(),
            path: path.clone(),
            mode: mode.into(),
            ..Default::default()
        })
    };
    match words[0] {
        "stat" => Op::GetStatus(om::GetStatus { bucket, path }),
        "read" => Op::LookupKey(om::LookupKey { bucket, key: path, ..Default::default() }),
        "ls" => Op::ListStatus(om::ListStatus { bucket, path, ..Default::default() }),
        "keys" => Op::ListKeys(om::ListKeys { bucket, prefix: path, ..Default::default() }),
        "du" => Op::GetContentSummary(om::GetContentSummary { bucket, path }),
        "put" => Op::CommitKey(om::CommitKey { bucket, key: path, ..Default::default() }),
        "upload" => Op::CompleteUpload(om::CompleteUpload { bucket, key: path, ..Default::default() }),
        "create" => open(om::OpenMode::Create),
        "append" => open(om::OpenMode::Append),
        "recover" => Op::RecoverLease(om::RecoverLease { bucket, path }),
        "mkdir" => Op::CreateDirectory(om::CreateDirectory { bucket, path, ..Default::default() }),
        "unlink" => Op::DeleteKey(om::DeleteKey { bucket, key: path, ..Default::default() }),
        "delete" => Op::DeletePath(om::DeletePath { bucket, path, recursive: true, ..Default::default() }),
        "rename" => Op::RenameKey(om::RenameKey {
            bucket,
            from: path,
            to: bytes(words[2]),
            replace: true,
            ..Default::default()
        }),
        "chmod" => Op::SetAttributes(om::SetAttributes { mode: Some(0o777), ..set() }),
        "chown" => Op::SetAttributes(om::SetAttributes { owner: Some(words[2].into()), ..set() }),
        "chgrp" => Op::SetAttributes(om::SetAttributes { group: Some(words[2].into()), ..set() }),
        "touch" => Op::SetAttributes(om::SetAttributes { modified_ms: Some(1), ..set() }),
        "xattr" => Op::SetAttributes(om::SetAttributes { extended: [(words[2].into(), bytes("v"))].into(), ..set() }),
        "diff" => Op::DiffSnapshots(om::DiffSnapshots { bucket, from: words[1].into(), ..Default::default() }),
        "drop-bucket" => Op::DeleteBucket(om::DeleteBucket { address: bucket }),
        other => panic!("unknown request `{other}`"),
    }
}

impl TestBucket {
    pub fn new(seed: u64) -> Self {
        let mut fixture = CoreFixture::new(seed);
        fixture.run(Command::CreateBucket(bucket(bucket_address(), OWNER, Layout::FileSystemOptimized))).unwrap();
        Self { fixture }
    }

    /// Creates a file, or a directory if the path ends in `/`, without a mode.
    pub fn add(&mut self, path: &str) {
        let command = match path.ends_with('/') {
            true => directory(bucket_address(), path.as_bytes()),
            false => Command::CommitKey(put(bucket_address(), path.as_bytes(), OWNER, "data")),
        };
        self.fixture.run(command).unwrap();
    }

    /// Sets an entry's owner, group and mode, and its stored ACL unless that is empty.
    pub fn set(&mut self, path: &str, (owner, group): (&str, &str), mode: u32, acl: &str) {
        let extended = Vec::from_iter((!acl.is_empty()).then(|| (POSIX_ACL.to_owned(), bytes(acl))));
        let (owner, group, mode) = (Some(owner.to_owned()), Some(group.to_owned()), Some(mode));
        self.fixture
            .run(Command::SetAttributes(SetAttributes { owner, group, mode, extended, ..no_change(path) }))
            .unwrap();
    }

    /// Runs `command` with the checks of the request `text`.
    pub fn run(&mut self, caller: &Caller, text: &str, command: Command) -> Outcome {
        let acl_checks = required_access(&request(text)).unwrap();
        self.fixture.run(CommandRequest { caller: caller.clone(), acl_checks, command })
    }

    /// Checks the request `text`, and returns the message of a denial.
    pub fn check(&mut self, caller: &Caller, text: &str) -> Result<(), String> {
        self.fixture.apply(0);
        for required in required_access(&request(text)).unwrap() {
            match check(&self.fixture.view(), &self.fixture.settings, caller, &required, Extent::Whole) {
                Ok(_) => {}
                Err(CoreError::Rejected(error)) => {
                    assert!(matches!(error.code, ErrorCode::PermissionDenied | ErrorCode::NotADirectory), "{error}");
                    return Err(error.message);
                }
                Err(CoreError::Store(error)) => panic!("{error}"),
            }
        }
        Ok(())
    }

    /// Returns the files in a flat listing, fetched in pages of two that start after `start_after`, or `None` if a
    /// page is refused.
    pub fn files(&mut self, caller: &Caller, prefix: &str, start_after: &str) -> Option<Vec<String>> {
        self.fixture.apply(0);
        let (view, mut files) = (self.fixture.view(), Vec::new());
        let required = required_access(&request(&format!("keys /{prefix}"))).unwrap().remove(0);
        let permissions = check(&view, &self.fixture.settings, caller, &required, Extent::Whole).unwrap().unwrap();
        let mut next =
            om::ListKeys { prefix: bytes(prefix), start_after: bytes(start_after), limit: 2, ..Default::default() };
        loop {
            let list = |view: &NamespaceView<'_>| list::keys(view, &bucket_address(), &next);
            let page = match permissions.list(&view, prefix.as_bytes(), list) {
                Err(CoreError::Rejected(error)) if error.code == ErrorCode::PermissionDenied => return None,
                page => page.unwrap(),
            };
            let names = page.keys.iter().map(|info| String::from_utf8(info.key.to_vec()).unwrap());
            files.extend(names.filter(|name| !name.ends_with('/')));
            if !page.truncated {
                return Some(files);
            }
            next.start_after = page.last;
        }
    }
}
