//! The replicated state machine, which computes the table changes of each command. The code is pure: it uses no clock,
//! no randomness and no I/O other than reading the view.
//!
//! `invariants` lists the invariants by name. Property tests check them after every command.

pub mod command;
#[cfg(any(test, feature = "test-util"))]
pub mod invariants;

pub mod adoption;
mod allocate;
mod container;
pub mod deletion_log;
pub mod history;
pub mod marks;
mod node;
pub mod packing;
pub mod security;
mod settings;

#[cfg(test)]
mod model_test;

use ozone_common::Error;
use ozone_consensus::executor::Stamp;
use ozone_kvstore::{Batch, Read, Result};

use crate::tables::container::Container;
use crate::tables::marks::TIMELINE;
use crate::tables::node::Node;
pub use command::{AllocateBlocks, Command};

/// A range of blocks allocated in one container.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AllocatedRange {
    /// The container's record after the allocation.
    pub container: Container,
    /// Local ID of the first block.
    pub first_local: u32,
    /// Number of blocks.
    pub count: u32,
    /// Records of the member datanodes, in pipeline order.
    pub replicas: Vec<Node>,
}

/// The reply to a successful command.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Reply {
    /// The command returns no data.
    Empty,
    /// The reply to [`Command::AllocateBlocks`].
    Allocated(Vec<AllocatedRange>),
    /// The reply to [`Command::ReportFailedReplicas`] and [`Command::BeginPacking`]: the current records of the
    /// container and of its members.
    Container(Container, Vec<Node>),
}

/// Notifies the background tasks of new work. A hint may be lost, because the tasks also find the work in the tables.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Hint {
    /// The replicas of these containers may now need a command.
    Containers(Vec<ozone_common::id::ContainerId>),
    /// Deletes were queued.
    Deletes,
    /// The packings of these original containers may have more deleted blocks.
    Packings(Vec<ozone_common::id::ContainerId>),
    /// This number of block IDs was allocated. A retry that receives the stored reply has no hint.
    Allocated(u32),
}

/// The result of executing a command: row changes with a reply, or a rejection.
#[derive(Debug)]
pub struct Outcome {
    /// The row changes. Empty if the command was rejected.
    pub rows: Batch,
    /// The reply, or the reason for the rejection.
    pub reply: std::result::Result<Reply, Error>,
    /// Notifications for the background tasks.
    pub hints: Vec<Hint>,
}

impl Outcome {
    fn reject(error: Error) -> Self {
        Self { rows: Batch::new(), reply: Err(error), hints: Vec::new() }
    }
    fn success(rows: Batch, reply: Reply) -> Self {
        Self { rows, reply: Ok(reply), hints: Vec::new() }
    }
    fn with_hint(mut self, with_hint: Hint) -> Self {
        self.hints.push(with_hint);
        self
    }
}

/// Computes the outcome of `command`. An invalid command yields an outcome that rejects it, not an error.
///
/// # Errors
/// Fails only if the view cannot be read.
pub fn execute(view: &dyn Read, stamp: Stamp, command: Command) -> Result<Outcome> {
    // An admin finalizes with a certificate, and only after all datanodes have registered and shown their marks.
    // After a restore, the OM also waits until the SCM has adopted their containers.
    let works_in_any_layout =
        matches!(command, Command::Security(_) | Command::RegisterNode { .. } | Command::Marks(_) | Command::Adopt(_));
    if !works_in_any_layout && let Err(error) = check_layout(stamp.layout) {
        return Ok(Outcome::reject(error));
    }
    // Storing a mark must not create a new mark, and nodes still register and renew while the SCM is behind a mark.
    // Losing history or settings endangers no data.
    let advances_timeline = !matches!(
        command,
        Command::RecordHistory { .. }
            | Command::SetHosts(_)
            | Command::SetAuditLogs(_)
            | Command::Marks(_)
            | Command::StoreSettings { .. }
            | Command::RegisterNode { .. }
            | Command::Security(_)
    );
    let mut outcome = dispatch(view, stamp, command)?;
    if advances_timeline && !outcome.rows.is_empty() {
        TIMELINE.advance(view, stamp, &mut outcome.rows)?;
    }
    Ok(outcome)
}

/// Returns the error for a change to an SCM whose layout version is below the latest release's.
fn check_layout(layout: u32) -> std::result::Result<(), Error> {
    if layout >= crate::tables::LAYOUT_FLOOR {
        return Ok(());
    }
    let text = format!(
        "the SCM's metadata has layout version {layout}, and this release changes only {} and later; run `ozone admin \
         upgrade finalize` to convert it, or install the previous release again",
        crate::tables::LAYOUT_FLOOR
    );
    Err(Error::new(ozone_common::ErrorCode::NotSupported, text))
}

fn dispatch(view: &dyn Read, stamp: Stamp, command: Command) -> Result<Outcome> {
    match command {
        Command::Marks(change) => marks::apply_change(view, stamp, change),
        Command::Adopt(adopted) => adoption::adopt(view, stamp, *adopted),
        Command::Security(change) => security::apply_change(view, stamp, change),
        Command::AllocateBlocks(request) => allocate::allocate_blocks(view, stamp, request),
        Command::ReportFailedReplicas { container, epoch, failed } => {
            container::report_failed_replicas(view, container, epoch, &failed)
        }
        Command::CloseContainers { containers } => container::close(view, &containers),
        Command::RefillContainers { containers } => allocate::refill(view, containers),
        Command::DropMember { node, containers } => container::drop_member(view, node, &containers),
        Command::MarkClosed { containers } => container::mark_closed(view, containers),
        Command::SetMembers { containers } => container::set_members(view, containers),
        Command::SetOperationalState { nodes } => node::set_operational_state(view, &nodes),
        Command::SetSwitch { service: work, switch } => {
            let mut rows = Batch::new();
            switch.put(work, &mut rows);
            Ok(Outcome::success(rows, Reply::Empty))
        }
        Command::SetContainerMarks { containers } => container::set_marks(view, containers),
        Command::MarkReported { containers } => container::mark_reported(view, &containers),
        Command::QueueDeletes { om_sequence, containers } => {
            deletion_log::queue_deletes(view, stamp.now_ms, om_sequence, containers)
        }
        Command::BeginPacking { container, members, excluded_through: without, clean_through } => {
            packing::begin(view, stamp, container, members, without, clean_through)
        }
        Command::AdvancePacking { container, target: into, step } => {
            packing::advance(view, stamp, container, into, step)
        }
        Command::DeleteEmptied { containers } => packing::delete_emptied(view, stamp, &containers),
        Command::DeleteUnreferenced { containers } => container::delete_unreferenced(view, stamp.now_ms, containers),
        Command::MarkDeleted { containers } => container::mark_deleted(view, &containers),
        Command::FinishDeletes { done } => deletion_log::finish_deletes(view, &done),
        Command::RecordHistory { transitions, sample } => history::record(view, stamp, transitions, sample),
        Command::SetHosts(hosts) => Ok(node::set_rows(hosts)),
        Command::SetAuditLogs(logs) => Ok(node::set_rows(logs)),
        Command::RemoveNode { node } => Ok(node::remove(stamp, node)),
        Command::StoreSettings { settings } => settings::store(view, stamp, settings),
        Command::RegisterNode { node } => node::register(view, stamp, node),
    }
}

/// Returns the datanode records of a container's members, in member order.
fn member_records(view: &dyn Read, container: &Container) -> Result<std::result::Result<Vec<Node>, Error>> {
    let mut records = Vec::with_capacity(container.members.len());
    for id in &container.members {
        match crate::tables::node::get(view, *id)? {
            Some(node) => records.push(node),
            None => {
                let text =
                    format!("datanode {id} is a member of container {}, but its record was not found", container.id);
                return Ok(Err(Error::internal(text)));
            }
        }
    }
    Ok(Ok(records))
}
