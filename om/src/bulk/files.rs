//! Loads small files into an empty bucket with directories.
//!
//! Real commands create the directories, and write and delete one file. Each loaded file is a copy of that one, with its
//! own numbers and data, so it has the rows that a filesystem client's write leaves.

use std::ops::Range;

use bytes::Bytes;
use ozone_common::Error;
use ozone_common::checksum::crc32c;
use ozone_common::id::{BucketId, ClientId, DirectoryId};
use ozone_common::name::KeyName;
use ozone_consensus::executor::Stamp;
use ozone_consensus::group::bulk::Loaded;
use ozone_kvstore::{Batch, Store};
use prost::Message;

use super::Load;
use crate::core::command::{Command, Data, NewAttributes, ObjectMetadata, OpenFile, OpenMode, SyncFile};
use crate::core::directories::path::{self, EntryLocation, child_row_name, innermost};
use crate::core::statistics::count::count_loaded;
use crate::core::{CoreError, NamespaceView, execute};
use crate::tables::key::{self, KeyRow};
use crate::tables::statistics::directory_length;
use crate::tables::{inode, usage, value};

/// The block size that Hadoop's client requests by default.
const BLOCK_SIZE: u64 = 128 << 20;
/// A file is written by two commands, which open and close it.
const COMMANDS_PER_FILE: u64 = 2;

fn data_of(n: u64) -> [u8; 8] {
    super::random(n, 0xbf58_476d_1ce4_e5b9)
}

/// Executes commands directly on the store.
struct Commands<'a> {
    load: &'a Load<'a>,
    next: Stamp,
}

impl Commands<'_> {
    fn run(&mut self, command: Command) -> Result<(), CoreError> {
        let request = crate::core::command::CommandRequest::of_cluster(command);
        let effects = execute(self.load.settings, &NamespaceView::uncached(self.load.store), self.next, request)?;
        effects.reply?;
        self.next.sequence += 1;
        Ok(self.load.store.write(&effects.rows)?)
    }

    /// Returns the row of a file that is written, and deletes the file.
    fn write_template(&mut self) -> Result<KeyRow, CoreError> {
        let Load { address, ref bucket, store, .. } = *self.load;
        let (path, lease) = (KeyName::new(&b"template"[..])?, self.next.sequence);
        let mut attributes = NewAttributes::with_mode(0o644);
        attributes.requested.block_size = BLOCK_SIZE;
        self.run(Command::OpenFile(OpenFile {
            address: address.clone(),
            path: path.clone(),
            holder: "omgen".to_owned(),
            mode: OpenMode::Create,
            metadata: ObjectMetadata { attributes: Some(attributes), ..ObjectMetadata::default() },
            require_parent: false,
            call_id: 0,
        }))?;
        let data = Bytes::copy_from_slice(&data_of(0));
        self.run(Command::SyncFile(SyncFile {
            holder: ClientId::from_bytes([0; 16]),
            address: address.clone(),
            lease,
            offset: 0,
            length: data.len() as u64,
            segments: Vec::new(),
            data: Data::Inline(data),
            close: true,
            replace_content: false,
            replaced_blocks: 0,
            epoch: 0,
            concat_id: 0,
            sets_time: None,
            added: None,
            crc_format: None,
            members: 1,
        }))?;
        let written = path::find(&NamespaceView::uncached(store), bucket, path.as_bytes(), None)?;
        let row = written.ok_or_else(|| Error::internal("the written file does not exist"))?.row;
        let address = address.clone();
        self.run(Command::DeletePath { address, path, recursive: false, to_trash: false, condition: None })?;
        Ok(row)
    }

    /// Creates the directory of `name`, and counts `count` files like `template` in it.
    fn create_directory(&mut self, name: &Bytes, template: &KeyRow, count: u64) -> Result<DirectoryId, CoreError> {
        let Load { settings, address, ref bucket, store, .. } = *self.load;
        let (path, last) = (KeyName::new(name.slice(..directory_length(name)))?, &name[directory_length(name)..]);
        let (address, attributes) = (address.clone(), Some(NewAttributes::with_mode(0o755)));
        self.run(Command::CreateDirectory { address, path, attributes, require_parent: false })?;
        let view = NamespaceView::uncached(store);
        let ancestors = path::resolve_directories(&view, bucket, &path::Path::parse(name)?.ancestors, None)?;
        let directory = innermost(&ancestors);
        let run = (EntryLocation { name: child_row_name(directory, last, false), ancestors }, count);
        store.write(&count_loaded(settings, &view, self.next, (BucketId(bucket.id), template), [run])?)?;
        Ok(directory)
    }
}

/// Returns the keys from `start` on that have the same directory, in logarithmic time.
fn run_from(load: &Load<'_>, start: u64) -> Range<u64> {
    let first = (load.options.name)(start);
    let (mut inside, mut end) = (start, load.options.keys);
    while inside + 1 < end {
        // The steps grow from 1, because most directories are small.
        let n = inside + (inside - start + 1).min((end - inside) / 2);
        let name = (load.options.name)(n);
        if name[..directory_length(&name)] == first[..directory_length(&first)] { inside = n } else { end = n }
    }
    start..end
}

pub(super) fn load(load: &Load<'_>) -> Result<Loaded, CoreError> {
    let Load { options, address, ref bucket, store, first, .. } = *load;
    let id = BucketId(bucket.id);
    let used = usage::get(store, id, DirectoryId::ROOT)?;
    if !used.is_empty() || crate::tables::snapshot::latest_before(store, id, u64::MAX)? != 0 {
        let text = format!(
            "cannot bulk-load bucket `{address}`: it has directories, so it must be empty and have no snapshot"
        );
        return Err(Error::invalid(text).into());
    }
    let mut commands = Commands { load, next: first };
    let template = commands.write_template()?;
    // The first key of each directory. Both the keys and the IDs ascend.
    let (mut directories, mut start) = (Vec::new(), 0);
    while start < options.keys {
        let run = run_from(load, start);
        directories.push((start, commands.create_directory(&(options.name)(start), &template, run.end - start)?));
        start = run.end;
    }
    let opened = |n: u64| commands.next.sequence + n * COMMANDS_PER_FILE;
    let row_key = |n: u64| {
        let (_, directory) = directories[directories.partition_point(|(first, _)| *first <= n) - 1];
        let name = (options.name)(n);
        key::key(id, &child_row_name(directory, &name[directory_length(&name)..], false))
    };
    let digest = load.ingest(&[key::TABLE, inode::TABLE, value::TABLE], |part, digest| {
        let (row_keys, mut row) = (Vec::from_iter(part.clone().map(row_key)), template.clone());
        let rows = part.clone().zip(&row_keys).map(|(n, row_key)| {
            (row.identity.inode, row.identity.last_lease, row.identity.generation) =
                (opened(n), opened(n), opened(n) + 1);
            (row.metadata.modified_ms, row.content.inline_crc32c) =
                (first.now_ms + n / 1000, Some(crc32c(&data_of(n))));
            (row_key, row.encode_to_vec())
        });
        load.write((key::TABLE, &part), digest, rows)?;
        load.write((inode::TABLE, &part), digest, part.clone().map(|n| opened(n).to_be_bytes()).zip(&row_keys))?;
        load.write((value::TABLE, &part), digest, part.clone().map(|n| (value::key(id, opened(n) + 1), data_of(n))))
    })?;
    Ok(Loaded { commands: opened(options.keys) - first.sequence, digest, rows: Batch::new() })
}

#[cfg(test)]
mod tests {
    use ozone_kvstore::rocks::{RocksOptions, RocksStore};

    use super::*;
    use crate::bulk::FillOptions;
    use crate::core::command::Layout;
    use crate::core::test_support::{SETTINGS, address, bucket};
    use crate::core::{find_bucket, invariants};
    use crate::tables::{LAYOUT, TABLES};

    #[test]
    fn loaded_files_have_consistent_rows_and_need_an_empty_bucket() {
        let (dir, address) = (tempfile::tempdir().unwrap(), &address(&("vol".into(), "data".into())));
        let store = &RocksStore::open(&dir.path().join("store"), TABLES, &RocksOptions::default()).unwrap();
        let stamp = |sequence| Stamp { now_ms: 1_000_000, previous_ms: 0, term: 1, sequence, layout: LAYOUT };
        let mut create = bucket(address.clone(), "alice", Layout::FileSystemOptimized);
        create.inline = crate::core::command::InlinePolicy::Always;
        let created = execute(&SETTINGS, &NamespaceView::uncached(store), stamp(1), Command::CreateBucket(create));
        store.write(&created.unwrap().rows).unwrap();

        let name = |n: u64| Bytes::from(format!("top/{}/{}/{n:03}", n / 21, n / 7 % 3));
        let (volume, bucket) = (address.volume.clone(), address.bucket.clone());
        let options = &FillOptions { volume, bucket, keys: 100, name: &name, threads: 7, progress: &|_| () };
        let bucket = find_bucket(store, address).unwrap();
        let job = Load { options, settings: &SETTINGS, address, bucket, store, first: stamp(2), dir: dir.path() };
        load(&job).unwrap();

        assert_eq!(invariants::check(store).unwrap(), Vec::<String>::new());
        let used = usage::get(store, BucketId(job.bucket.id), DirectoryId::ROOT).unwrap();
        assert_eq!((used.keys, used.bytes, used.directories), (100, 800, 1 + 5 + 15));
        for n in 0..100 {
            let entry = path::find(&NamespaceView::uncached(store), &job.bucket, &name(n), None).unwrap().unwrap();
            assert_eq!(entry.row.content.inline_crc32c, Some(crc32c(&data_of(n))));
        }
        assert!(Error::from(load(&job).unwrap_err()).message.contains("must be empty"));
    }
}
