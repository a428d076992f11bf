//! `ozone admin datanode disk`: lists and changes the disk volumes of a running datanode.

use std::path::Path;

use anyhow::{Result, bail};
use clap::{Args, Subcommand};
use ozone_client::proto::common::v1::Media;
use ozone_client::proto::scm::v1::{
    ContainerSample, DiskAction, DiskInfo, DiskReport, DiskState, ManageDisk, NodeInfo,
};
use ozone_common::id::DiskVolumeId;
use ozone_console::nodes::{DiskDevice, describe_hardware};
use serde::Serialize;

use super::wait::Waiter;
use super::{node_address, own_disk, wire_id};
use crate::confirm::confirm;
use crate::connect::Connection;
use crate::render::{self, Column, Output};

/// The subcommands of `ozone admin datanode disk`.
#[derive(Subcommand, Debug)]
pub enum Command {
    /// List a datanode's disk volumes with their state and contents
    List {
        /// Datanode, given by ID or by HOST:PORT, or a host for all its datanodes
        #[arg(value_name = "DATANODE")]
        node: String,
    },
    /// Start to use an empty directory as a disk volume, also after restarts
    Add {
        #[command(flatten)]
        disk: DiskArgs,
    },
    /// Give up a failed or missing disk, and use the empty directory at its path instead
    Replace {
        #[command(flatten)]
        disk: DiskArgs,
        #[command(flatten)]
        consent: Consent,
    },
    /// Return a disk to service with its data, after a temporary fault or a late mount; or cancel its removal
    Enable {
        #[command(flatten)]
        disk: DiskArgs,
        /// Accept a disk that was replaced or removed, to recover its replicas
        #[arg(long)]
        force: bool,
    },
    /// Stop using a disk, after moving its replicas to other disks if it still works
    Remove {
        #[command(flatten)]
        disk: DiskArgs,
        #[command(flatten)]
        consent: Consent,
        /// Return once the drain has started; `disk list` shows its progress
        #[arg(long)]
        no_wait: bool,
    },
}

/// The disk that a command changes.
#[derive(Args, Debug)]
pub struct DiskArgs {
    /// Host, or datanode given by ID or by HOST:PORT
    #[arg(value_name = "DATANODE")]
    node: String,
    /// Absolute path of the disk volume on the datanode's host; the prefix `[SSD]` or `[HDD]` sets the media type
    path: String,
    /// Check the command, but change nothing
    #[arg(long)]
    dry_run: bool,
}

/// The options of a command that gives up a disk.
#[derive(Args, Debug)]
pub struct Consent {
    /// Give up a failed disk even if it may hold the last replica of a container
    #[arg(long)]
    force: bool,
    /// Do not ask for confirmation
    #[arg(short, long)]
    yes: bool,
}

pub(super) async fn send(connection: &Connection, request: ManageDisk) -> Result<DiskReport> {
    Ok(connection.client.scm()?.manage_disk(&connection.context(), request).await?)
}

impl Command {
    pub(super) async fn run(self, connection: &Connection, output: Output, nodes: &[NodeInfo]) -> Result<()> {
        let (action, disk, force, must_ask, must_wait) = match self {
            Self::List { node } => {
                let disks = own_disk::list(connection, nodes, &node).await?;
                return Ok(output.show(&disks.iter().map(DiskJson::from).collect::<Vec<_>>(), || describe(&disks))?);
            }
            Self::Add { disk } => (DiskAction::Add, disk, false, false, false),
            Self::Enable { disk, force } => (DiskAction::Enable, disk, force, false, false),
            Self::Replace { disk, consent } => (DiskAction::Replace, disk, consent.force, !consent.yes, false),
            Self::Remove { disk, consent, no_wait } => {
                (DiskAction::Remove, disk, consent.force, !consent.yes, !no_wait)
            }
        };
        let DiskArgs { node, path, dry_run } = disk;
        let mut request = ManageDisk { action: action.into(), path, force, dry_run, ..ManageDisk::default() };
        let node = own_disk::find(connection, nodes, &node, &request).await?;
        request.datanode = wire_id(node);
        let report = match own_disk::removes_datanode(node, &request) {
            true => own_disk::remove(connection, node, request, must_ask, must_wait).await?,
            false => change(connection, node, request, must_ask, must_wait).await?,
        };
        let text = || {
            let loss = describe_loss(&report).map(|loss| format!("{loss}.\n")).unwrap_or_default();
            let note = if dry_run { "The command would succeed. Nothing was changed.\n" } else { "" };
            format!("{loss}{note}{}", describe(&report.disks))
        };
        let json = ChangeJson {
            dry_run,
            disks: report.disks.iter().map(DiskJson::from).collect(),
            degraded: report.degraded.clone().into(),
            endangered: report.endangered.clone().into(),
        };
        Ok(output.show(&json, text)?)
    }
}

/// Changes a disk of a datanode that stays.
async fn change(
    connection: &Connection,
    node: &NodeInfo,
    request: ManageDisk,
    must_ask: bool,
    must_wait: bool,
) -> Result<DiskReport> {
    let path = request.path.clone();
    let dry_run = request.dry_run;
    let name = format!("`{path}` on {}", node_address(node));
    if must_ask && !dry_run {
        let trial = send(connection, ManageDisk { dry_run: true, ..request.clone() }).await?;
        confirm(&match describe_loss(&trial) {
            Some(loss) => format!("This gives up the old disk at {name} for good. {loss}"),
            None => format!("This moves the replicas of {name} to the other disks, and then stops using it"),
        })?;
    }
    let mut report = send(connection, request).await?;
    // A disk that is given up has nothing to drain, and may hang.
    if must_wait && !dry_run && report.degraded.is_none() {
        report.disks = wait_until_removed(connection, node, &path, report.disks).await?;
    }
    Ok(report)
}

pub(super) fn list_request(node: &NodeInfo) -> ManageDisk {
    ManageDisk { datanode: wire_id(node), action: DiskAction::List.into(), ..ManageDisk::default() }
}

/// Follows the drain of the disk at `path`, and returns the datanode's disks afterwards.
async fn wait_until_removed(
    connection: &Connection,
    node: &NodeInfo,
    path: &str,
    mut disks: Vec<DiskInfo>,
) -> Result<Vec<DiskInfo>> {
    let directory = own_disk::directory(path);
    let path = directory.display();
    let mut waiter = Waiter::new(None);
    while let Some(disk) = disks.iter().find(|disk| Path::new(&disk.path) == directory) {
        match disk.state() {
            DiskState::Removed => break,
            DiskState::Failed => bail!("`{path}` failed while it was being drained: {}", disk.detail),
            DiskState::Healthy | DiskState::Unspecified => bail!("the removal of `{path}` was canceled"),
            DiskState::Draining => {}
        }
        let progress = format!("draining: {} replicas and {} left {}", disk.replicas, render::bytes(disk.used), {
            if disk.detail.is_empty() { String::new() } else { format!("({})", disk.detail) }
        });
        waiter.pause(&progress).await;
        let listed = connection.client.scm()?.manage_disk(&connection.context(), list_request(node)).await;
        if let Some(report) = waiter.tolerate(listed).await? {
            disks = report.disks;
        }
    }
    Ok(disks)
}

/// Formats a sample, as in `2 containers (#7, #9)`.
pub(super) fn describe_sample(sample: &ContainerSample) -> String {
    let ids: Vec<String> = sample.first.iter().map(|id| format!("#{id}")).collect();
    let more = if sample.count > ids.len() as u64 { ", ..." } else { "" };
    format!("{} container{} ({}{more})", sample.count, if sample.count == 1 { "" } else { "s" }, ids.join(", "))
}

/// Describes what giving up a disk means for the containers. Returns `None` if the command gives up no disk.
pub(super) fn describe_loss(report: &DiskReport) -> Option<String> {
    let mut text = match report.degraded.as_ref()? {
        degraded if degraded.count == 0 => "The cluster needs no data from the old disk".to_owned(),
        degraded => format!("One replica is lost for {}", describe_sample(degraded)),
    };
    if let Some(endangered) = report.endangered.as_ref().filter(|endangered| endangered.count > 0) {
        text.push_str(&format!(". The old disk may hold the LAST replica of {}", describe_sample(endangered)));
    }
    Some(text)
}

fn state_name(disk: &DiskInfo) -> &'static str {
    match disk.state() {
        DiskState::Unspecified => "UNKNOWN",
        state => state.as_str_name().trim_start_matches("DISK_STATE_"),
    }
}

fn media_name(disk: &DiskInfo) -> &'static str {
    match disk.media() {
        Media::Ssd => "SSD",
        Media::Hdd => "HDD",
        Media::Unspecified => "",
    }
}

fn describe(disks: &[DiskInfo]) -> String {
    let columns = [
        Column::Text("PATH"),
        Column::Text("STATE"),
        Column::Text("MEDIA"),
        Column::Number("REPLICAS"),
        Column::Number("USED"),
        Column::Number("FREE"),
        Column::Number("CAPACITY"),
        Column::Text("DEVICE"),
    ];
    let row = |disk: &DiskInfo| {
        let path = render::name(disk.path.as_bytes()).to_string();
        let mut row = vec![path, state_name(disk).to_owned(), media_name(disk).to_owned()];
        if matches!(disk.state(), DiskState::Healthy | DiskState::Draining) {
            row.push(disk.replicas.to_string());
            row.extend([disk.used, disk.available, disk.capacity].map(render::bytes));
        }
        row.resize(columns.len() - 1, "-".to_owned());
        row.push(describe_hardware(&disk.hardware).map_or_else(|| "-".into(), |text| render::name(text.as_bytes())));
        row
    };
    let mut text = render::table(&columns, disks.iter().map(row));
    for disk in disks.iter().filter(|disk| !disk.detail.is_empty()) {
        text.push_str(&format!("{}\n", render::name(format!("{}: {}", disk.path, disk.detail).as_bytes())));
    }
    text
}

#[derive(Serialize)]
struct DiskJson {
    path: String,
    id: Option<String>,
    state: &'static str,
    detail: String,
    media: &'static str,
    replicas: u64,
    used: u64,
    available: u64,
    capacity: u64,
    devices: Vec<DiskDevice>,
}

impl From<&DiskInfo> for DiskJson {
    fn from(disk: &DiskInfo) -> Self {
        Self {
            path: disk.path.clone(),
            id: DiskVolumeId::from_slice(&disk.volume).ok().map(|id| id.to_string()),
            state: state_name(disk),
            detail: disk.detail.clone(),
            media: media_name(disk),
            replicas: disk.replicas,
            used: disk.used,
            available: disk.available,
            capacity: disk.capacity,
            devices: disk.hardware.iter().map(DiskDevice::from).collect(),
        }
    }
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct ChangeJson {
    dry_run: bool,
    disks: Vec<DiskJson>,
    degraded: SampleJson,
    endangered: SampleJson,
}

/// The JSON output for a number of containers, with the first of their IDs.
#[derive(Serialize)]
pub(super) struct SampleJson {
    count: u64,
    #[serde(rename = "containerIDs")]
    first: Vec<u64>,
}

impl From<Option<ContainerSample>> for SampleJson {
    fn from(sample: Option<ContainerSample>) -> Self {
        let ContainerSample { count, first } = sample.unwrap_or_default();
        Self { count, first }
    }
}
