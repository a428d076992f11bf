//! `ozone iceberg restore`: restores one table or view from a snapshot of its warehouse.
//!
//! A table is its files and a pointer in the catalog. One restore of the OM brings back the files and then the pointer,
//! so a reader sees either the present table or the complete earlier one.

use std::io::{self, IsTerminal};

use anyhow::{Context, Result, anyhow, bail, ensure};
use bytes::Bytes;
use clap::Args;
use futures::{StreamExt, stream};
use ozone_client::proto::om::v1 as om;
use ozone_common::limits::LIST_LIMIT_MAX;
use ozone_common::name::{BucketName, KeyName, S3_VOLUME, VolumeName};
use ozone_common::telemetry::print_stderr;
use ozone_common::{Error, ErrorCode};
use ozone_iceberg::{StoredTable, TableName};

use crate::address::Address;
use crate::confirm::confirm_async;
use crate::connect::{ClusterArgs, Connection, Manager};
use crate::exit::Usage;
use crate::render::{self, Output};
use crate::sh::get::KeyDownload;
use crate::sh::restore::{Job, Source, SourceArgs};

/// LIMIT: pointers that a search of the catalog reads at once.
const READS_MAX: usize = 16;

// The arguments of `ozone iceberg restore`.
#[derive(Args, Debug)]
pub struct RestoreArgs {
    /// Name of the warehouse's bucket
    warehouse: String,
    /// Name of the table or view, as NAMESPACE.TABLE; put backticks around a part that contains a dot
    table: String,
    #[command(flatten)]
    source: SourceArgs,
    /// Volume of the bucket, which differs for a tenant
    #[arg(long, default_value = S3_VOLUME)]
    volume: String,
    /// Print the changes without making them
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation; a script needs this only if the name now belongs to another table
    #[arg(short, long)]
    yes: bool,
}

/// What a restore does to the names in the catalog.
enum Naming {
    /// The name is free, or belongs to the same table.
    Kept,
    /// The table had this name in the snapshot, and keeps its present one.
    RenamedFrom(TableName),
    /// The table now has this name, whose pointer has this generation, and gets its earlier one back.
    RenamedTo(TableName, u64),
    /// The name now belongs to another table or view, which leaves the catalog.
    Replaces(StoredTable),
}

impl RestoreArgs {
    /// Runs the command.
    pub fn run(self, cluster: &ClusterArgs, output: Output) -> Result<()> {
        let name = TableName::parse(&self.table);
        let name = name.map_err(|error| Usage(format!("invalid table name `{}`: {}", self.table, error.message)))?;
        let volume = VolumeName::new(&*self.volume).map_err(|error| Usage(error.message))?;
        let bucket = BucketName::new(&*self.warehouse).map_err(|error| Usage(error.message))?;
        let address = Address { volume: Some(volume), bucket: Some(bucket), ..Address::default() };
        let source = self.source.parse()?;
        let job = |paths| Job::new(&address, source.clone(), paths, output);
        cluster.run(Manager::Om, None, async |connection| {
            let live = Catalog { connection: &connection, bucket: address.require_bucket()?, root: String::new() };
            let generation = live.generation(&name).await?;
            let planned = plan(&live, &name, &source, job).await;
            let failure = || format!("failed to restore {name} {source}");
            let (mut job, naming) = planned.with_context(failure)?;
            let effect = naming.describe(&name);
            let note =
                || effect.iter().for_each(|it| print_stderr(format_args!("note: {}", render::name(it.as_bytes()))));
            if self.dry_run {
                note();
                return job.dry_run(&connection).await;
            }
            // A skipped file would be missing from the table.
            let plan = job.check(&connection).await?;
            plan.require_complete().with_context(failure)?;
            let asks = !self.yes && io::stdin().is_terminal();
            match (&naming, &effect) {
                _ if self.yes => {}
                (Naming::Replaces(_), Some(effect)) => confirm_async(render::name(effect.as_bytes())).await?,
                _ if asks => job.confirm(&plan, effect.as_deref()).await?,
                _ => {}
            }
            if asks {
                // The names were chosen before the dry run, so its confirmation does not cover them.
                ensure!(
                    live.generation(&name).await? == generation,
                    "{name} has changed since the dry run, so nothing was restored; run the command again"
                );
                job = job.limited_to(plan);
            }
            // ORDER: the rename comes first. With two pointers, a purge of one name would destroy the other's files.
            if let Naming::RenamedTo(present, generation) = &naming {
                job.check(&connection).await?.require_complete().with_context(failure)?;
                let renamed = live.rename(present, *generation, &name).await;
                renamed.with_context(|| format!("failed to rename {present} back to {name}"))?;
                // The confirmation was checked above, and would now count this rename as a change.
                job = job.unconfirmed();
            }
            note();
            job.requiring_all().run(&connection, true).await
        })
    }
}

impl Naming {
    fn describe(&self, name: &TableName) -> Option<String> {
        Some(match self {
            Self::Kept => return None,
            Self::RenamedFrom(earlier) => {
                format!("{name} was called {earlier} in the snapshot, and keeps its new name")
            }
            Self::RenamedTo(present, _) => {
                format!("{present} is renamed back to {name}, and keeps that name if the restore is undone")
            }
            Self::Replaces(other) => format!(
                "{name} is now another {} ({}), which the restore removes from the catalog; its files stay, and you \
                 can rename it first to keep both",
                other.kind(),
                other.uuid()
            ),
        })
    }
}

fn path(key: String, keep_new: bool) -> om::RestorePath {
    om::RestorePath { path: key.into(), keep_new, ..Default::default() }
}

/// Returns the restore that brings back `name`, and its effect on the catalog's names.
async fn plan(
    live: &Catalog<'_>,
    name: &TableName,
    source: &Source,
    job: impl Fn(Vec<om::RestorePath>) -> Result<Job>,
) -> Result<(Job, Naming)> {
    let connection = live.connection;
    let selected = match job(vec![path(name.pointer(), false)])?.resolve(connection).await {
        // The snapshot may have the table under another name.
        Err(error) if error.code == ErrorCode::KeyNotFound => {
            let catalog = job(vec![path(TableName::CATALOG.to_owned(), true)])?.resolve(connection).await;
            catalog.context("the snapshot has no such table, and no readable catalog")?
        }
        selected => selected?,
    };
    let snapshot = &selected.snapshot;
    ensure!(!snapshot.is_empty(), "the bucket has versions, so it is not a warehouse");
    ensure!(!snapshot.contains('/'), "`{snapshot}` is a directory's snapshot; name one of the bucket with --from");
    let past = Catalog { connection, bucket: live.bucket.clone(), root: format!(".snapshot/{snapshot}/") };
    let (table, naming) = identify(live, &past, name).await.map_err(|error| match source {
        Source::AsOf(_) => error.context(format!("snapshot {snapshot}")),
        Source::Snapshot(_) | Source::Undo(_) => error,
    })?;
    let warehouse = &live.bucket.bucket;
    let metadata = table.metadata_key(warehouse).map_err(|error| anyhow!(error.message))?;
    ensure!(past.has(metadata).await?, "snapshot {snapshot} lacks the metadata file `{metadata}`; use an earlier one");
    let mut paths = Vec::new();
    for files in table.paths(warehouse).map_err(|error| anyhow!(error.message))? {
        // Newer files stay, because running queries and other tables in the same location may use them.
        paths.extend(past.has(&files).await?.then(|| path(files, true)));
    }
    for (directory, properties) in name.namespaces() {
        if !live.has(&directory).await? && past.has(&properties).await? {
            paths.push(path(properties, true));
        }
    }
    // ORDER: the pointer comes last, so that it never refers to a file that is still missing.
    paths.push(match &naming {
        Naming::RenamedFrom(earlier) => {
            om::RestorePath { to: name.pointer().into(), overwrite: true, ..path(earlier.pointer(), false) }
        }
        _ => path(name.pointer(), false),
    });
    // The slash selects the bucket's snapshot, even if a directory has one of the same name.
    Ok((job(paths)?.with_snapshot(format!("/{snapshot}")), naming))
}

/// Returns the table that `name` means, as it was in the snapshot.
async fn identify(live: &Catalog<'_>, past: &Catalog<'_>, name: &TableName) -> Result<(StoredTable, Naming)> {
    // A damaged pointer is one of the things that a restore repairs.
    let present = live.read(name).await?.and_then(|pointer| StoredTable::parse(&pointer.data).ok());
    let Some(pointer) = past.read(name).await? else {
        let found = match &present {
            Some(present) => past.find(present.uuid(), live).await?,
            None => None,
        };
        let missing = || Error::new(ErrorCode::KeyNotFound, format!("the snapshot has no table or view {name}"));
        return Ok(found.map(|found| (found.table, Naming::RenamedFrom(found.name))).ok_or_else(missing)?);
    };
    let table = StoredTable::parse(&pointer.data).map_err(|error| anyhow!("in the snapshot, {}", error.message))?;
    if present.as_ref().is_some_and(|present| present.uuid() == table.uuid()) {
        return Ok((table, Naming::Kept));
    }
    let Some(Found { name: renamed, generation, .. }) = live.find(table.uuid(), past).await? else {
        return Ok((table, present.map_or(Naming::Kept, Naming::Replaces)));
    };
    let kind = table.kind();
    if live.has(&name.pointer()).await? {
        bail!("the {kind} is now called {renamed}, and {name} is another one; rename or drop that one first");
    }
    for (directory, _) in name.namespaces() {
        ensure!(
            live.has(&directory).await?,
            "the {kind} is now called {renamed}, and its earlier namespace was dropped; create the namespace again, or \
             restore the {kind} by its new name"
        );
    }
    Ok((table, Naming::RenamedTo(renamed, generation)))
}

/// The catalog of a warehouse, as it is now or in a snapshot.
struct Catalog<'a> {
    connection: &'a Connection,
    bucket: om::BucketAddress,
    /// Empty, or `.snapshot/NAME/`.
    root: String,
}

struct Pointer {
    data: Vec<u8>,
    generation: u64,
}

struct Found {
    name: TableName,
    table: StoredTable,
    generation: u64,
}

fn has_code(error: &anyhow::Error, codes: &[ErrorCode]) -> bool {
    error.downcast_ref::<Error>().is_some_and(|error| codes.contains(&error.code))
}

impl Catalog<'_> {
    fn key(&self, path: &str) -> Bytes {
        format!("{}{path}", self.root).into()
    }

    async fn has(&self, path: &str) -> Result<bool> {
        let request = om::GetStatus { bucket: Some(self.bucket.clone()), path: self.key(path) };
        match self.connection.client.get_status(&self.connection.context(), request).await {
            Err(error) if matches!(error.code, ErrorCode::KeyNotFound | ErrorCode::DirectoryNotFound) => Ok(false),
            status => Ok(status.map(|_| true)?),
        }
    }

    async fn read(&self, name: &TableName) -> Result<Option<Pointer>> {
        let key = KeyName::new(self.key(&name.pointer()))?;
        let mut download = match KeyDownload::new(self.connection, &self.bucket, &key).await {
            Err(error) if has_code(&error, &[ErrorCode::KeyNotFound, ErrorCode::DirectoryNotFound]) => return Ok(None),
            download => download?,
        };
        let mut data = Vec::new();
        while data.len() < StoredTable::POINTER_MAX
            && let Some(chunk) = download.next().await?
        {
            data.extend_from_slice(&chunk);
        }
        Ok(Some(Pointer { data, generation: download.info.generation }))
    }

    /// Returns the generation of a name's pointer, which every commit changes.
    async fn generation(&self, name: &TableName) -> Result<Option<u64>> {
        Ok(self.read(name).await?.map(|pointer| pointer.generation))
    }

    /// Returns the table of this name if it has the ID `uuid`.
    async fn read_if(&self, name: TableName, uuid: &str) -> Result<Option<Found>> {
        let Some(Pointer { data, generation }) = self.read(&name).await? else { return Ok(None) };
        let table = StoredTable::parse(&data).ok().filter(|table| table.uuid() == uuid);
        Ok(table.map(|table| Found { name, table, generation }))
    }

    /// Finds a name that the table `uuid` has here, but not in `other`. A name that it has in both is a second
    /// registration, and not the result of a rename.
    async fn find(&self, uuid: &str, other: &Self) -> Result<Option<Found>> {
        let bucket = Some(self.bucket.clone());
        let prefix = self.key(TableName::CATALOG);
        let mut request = om::ListKeys { bucket, prefix, limit: LIST_LIMIT_MAX, brief: true, ..Default::default() };
        let mut hidden = 0;
        loop {
            let page = self.connection.client.list_keys(&self.connection.context(), request.clone()).await;
            let page = page.context("failed to list the catalog, to check whether the table was renamed")?;
            let keys = page.keys.iter().filter_map(|info| str::from_utf8(&info.key).ok()?.strip_prefix(&self.root));
            let reads = keys.filter_map(TableName::of_pointer).map(|name| self.read_if(name, uuid));
            let mut reads = stream::iter(reads).buffered(READS_MAX);
            while let Some(read) = reads.next().await {
                match read {
                    Ok(Some(found)) if other.read_if(found.name.clone(), uuid).await?.is_none() => {
                        return Ok(Some(found));
                    }
                    Ok(_) => {}
                    Err(error) if has_code(&error, &[ErrorCode::PermissionDenied]) => hidden += 1,
                    Err(error) => return Err(error),
                }
            }
            if !page.truncated {
                break;
            }
            request.start_after = page.last.clone();
        }
        if hidden != 0 {
            print_stderr(format_args!(
                "warning: you may not read {hidden} of the catalog's tables; if one is this table under another name, \
                 it then has two names, whose commits do not see each other"
            ));
        }
        Ok(None)
    }

    async fn rename(&self, from: &TableName, generation: u64, to: &TableName) -> Result<()> {
        let request = om::RenameKey {
            bucket: Some(self.bucket.clone()),
            from: self.key(&from.pointer()),
            to: self.key(&to.pointer()),
            key_only: true,
            if_from: Some(om::Conditions { if_generation: generation, ..Default::default() }),
            ..Default::default()
        };
        Ok(self.connection.client.rename_key(&self.connection.context(), request).await.map(drop)?)
    }
}
