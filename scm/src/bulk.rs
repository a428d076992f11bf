//! Bulk-loads containers into a stopped SCM. Scale tests use this, because opening and closing each container would
//! take hours.

use std::path::Path;

use ozone_common::checksum::crc32c;
use ozone_common::env::Env;
use ozone_common::id::ContainerId;
use ozone_common::{Error, Result};
use ozone_consensus::group::bulk::{self, Loaded};
use ozone_consensus::identity;
use ozone_kvstore::rocks::{RocksStore, SortedWriter};
use ozone_kvstore::{Batch, TableOptions};
use ozone_rpc::Credentials;
use tokio_util::sync::CancellationToken;

use crate::Config;
use crate::scm::storage_error;
use crate::server::{member_config, open_member, store_options};
use crate::tables::container::{CONTAINERS, Container, index_key};
use crate::tables::sequence::Sequence;

/// Number of rows per SST file, which is about 100 MB.
const ROWS_PER_FILE: u64 = 1 << 20;

/// Loads containers with ids from 1 to `count` into the SCM that `config` describes, and creates its data directory if
/// necessary. The containers must be settled, which means that they have no row in the index of active containers.
///
/// # Errors
/// Fails if the SCM is running, has other members or already has containers, or on a disk error. The SCM's state is
/// then unchanged.
pub async fn load_containers(
    config: &Config,
    credentials: &Credentials,
    env: &Env,
    count: u64,
    container: impl Fn(ContainerId) -> Container,
) -> Result<()> {
    config.validate()?;
    let stopped = CancellationToken::new();
    let wakeups = Default::default();
    // Opening the member creates its data directory.
    let member = open_member(config, config.advertised_address(), credentials, env, wakeups, stopped.clone()).await?;
    stopped.cancel();
    member.close().await?;
    drop(member);
    let found = identity::load(env, &config.data, "SCM", credentials.cluster)?;
    let identity = found.ok_or_else(|| Error::internal("the SCM's data directory has no identity file"))?;
    let group = member_config(config, config.advertised_address()).group_config(credentials.cluster, &identity);
    bulk::load(&group, env, &store_options(config), |store, _, directory| ingest(store, directory, count, container))
}

fn ingest(
    store: &RocksStore,
    directory: &Path,
    count: u64,
    make_container: impl Fn(ContainerId) -> Container,
) -> Result<Loaded> {
    if Sequence::Container.last(store).map_err(storage_error)? != 0 {
        return Err(Error::invalid("cannot bulk-load containers into an SCM that already has containers"));
    }
    let mut digest = 0_u64;
    let mut files = Vec::new();
    let ids = (1..=count).filter_map(ContainerId::new);
    let mut rows = ids.map(|id| {
        let container = make_container(id);
        debug_assert!(index_key(&container).is_none(), "bulk-loaded containers must not need a row in the index");
        let row = container.encode();
        digest = digest.rotate_left(7) ^ u64::from(crc32c(&row));
        (id.get().to_be_bytes(), row)
    });
    for file in 0..count.div_ceil(ROWS_PER_FILE) {
        files.push(directory.join(format!("load-{file:06}")));
        let writer = SortedWriter::new(&files[file as usize], TableOptions::Rows);
        writer.write(rows.by_ref().take(ROWS_PER_FILE as usize)).map_err(storage_error)?;
    }
    drop(rows);
    store.ingest(CONTAINERS, &files).map_err(storage_error)?;
    let mut rows = Batch::new();
    Sequence::Container.set(&mut rows, count);
    Ok(Loaded { commands: count, digest, rows })
}
