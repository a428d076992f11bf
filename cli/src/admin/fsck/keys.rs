//! Prints the keys that have damaged blocks, or blocks in a container.

use std::io::{self, Write};

use anyhow::Result;
use ozone_client::proto::om::v1::{self as om, BlockState, list_affected_keys::Blocks};
use ozone_common::id::ContainerId;
use serde::Serialize;

use crate::connect::Connection;
use crate::render::{self, Output};

/// The JSON output for a key.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct AffectedKeyJson<'a> {
    volume: String,
    bucket: String,
    key: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_hex: Option<String>,
    version_id: Option<&'a str>,
    upload_id: Option<&'a str>,
    current: bool,
    snapshots: Vec<String>,
    data_size: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    state: Option<&'static str>,
}

impl<'a> AffectedKeyJson<'a> {
    fn new(affected: &'a om::AffectedKey) -> Self {
        let om::BucketAddress { volume, bucket } = affected.bucket.clone().unwrap_or_default();
        let (key, key_hex) = render::json_name(&affected.key);
        let state = match affected.state() {
            BlockState::Unspecified => None,
            BlockState::Suspect => Some("SUSPECT"),
            BlockState::Unavailable => Some("UNAVAILABLE"),
            BlockState::Lost => Some("LOST"),
        };
        Self {
            volume,
            bucket,
            key: key.into_owned(),
            key_hex,
            version_id: Some(affected.version.as_str()).filter(|id| !id.is_empty()),
            upload_id: Some(affected.upload.as_str()).filter(|id| !id.is_empty()),
            current: affected.current,
            snapshots: affected.snapshots.iter().map(|path| String::from_utf8_lossy(path).into_owned()).collect(),
            data_size: affected.length,
            state,
        }
    }

    fn describe(&self) -> String {
        let notes = [
            self.upload_id.map(|id| format!("incomplete upload {id}")),
            self.version_id.map(|id| format!("{}version {id}", if self.current { "" } else { "noncurrent " })),
            (!self.current && self.upload_id.or(self.version_id).is_none()).then(|| "no longer current".to_owned()),
            (!self.snapshots.is_empty()).then(|| format!("in {}", self.snapshots.join(", "))),
        ];
        let notes = notes.into_iter().flatten().collect::<Vec<_>>().join("; ");
        let notes = if notes.is_empty() { notes } else { format!("  ({notes})") };
        let state = self.state.map(|state| format!("{state:13}")).unwrap_or_default();
        render::name(format!("{state}/{}/{}/{}{notes}", self.volume, self.bucket, self.key).as_bytes())
    }
}

/// Prints the keys with the selected blocks as a JSON array, or one per line. `None` selects no blocks.
pub(super) async fn print_keys(connection: &Connection, output: Output, blocks: Option<Blocks>) -> Result<()> {
    let mut request = om::ListAffectedKeys { blocks, ..Default::default() };
    let mut list = output.json_list();
    loop {
        let page = match request.blocks {
            Some(_) => connection.client.list_affected_keys(&connection.context(), request.clone()).await?,
            None => om::AffectedKeyList::default(),
        };
        let mut out = io::BufWriter::new(io::stdout().lock());
        if output.json && request.cursor.is_empty() {
            list.begin(&mut out)?;
        }
        for key in page.keys.iter().map(AffectedKeyJson::new) {
            match output.json {
                true => list.item(&mut out, &key)?,
                false => writeln!(out, "{}", key.describe())?,
            }
        }
        if output.json && page.cursor.is_empty() {
            list.end(&mut out)?;
        }
        out.flush()?;
        request.cursor = page.cursor;
        if request.cursor.is_empty() {
            return Ok(());
        }
    }
}

/// Prints all keys that have a block in a container.
pub(crate) async fn print_container_keys(connection: &Connection, output: Output, id: ContainerId) -> Result<()> {
    print_keys(connection, output, Some(Blocks::Container(id.get()))).await
}
