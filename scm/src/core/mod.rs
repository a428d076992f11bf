//! The replicated state machine: what each command does to the tables. Pure: no clock, no randomness, no I/O but the view.
//!
//! Invariants have names in [`invariants`]; property tests run them after every command.

pub mod command;
pub mod invariants;

mod allocate;
mod container;
pub mod deletion_log;
pub mod marks;
mod node;
pub mod packing;

#[cfg(test)]
mod model_test;

use ozone_common::Error;
use ozone_consensus::executor::Stamp;
use ozone_kvstore::{Batch, Read, Result};

use crate::tables::container::Container;
use crate::tables::marks::TIMELINE;
use crate::tables::node::Node;
pub use command::{AllocateBlocks, Command};

/// Blocks handed out.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AllocatedRange {
    /// The container, after the allocation.
    pub container: Container,
    /// The first block's local number.
    pub first_local: u32,
    /// How many.
    pub count: u32,
    /// The members' records, in pipeline order.
    pub replicas: Vec<Node>,
}

/// The answer to a command.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Reply {
    /// Done.
    Empty,
    /// To [`Command::AllocateBlocks`].
    Allocated(Vec<AllocatedRange>),
    /// To [`Command::ReportFailedReplicas`]: the container and its members as they are now.
    Container(Container, Vec<Node>),
}

/// What became possible. May be lost; loops find the same work from the tables.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Hint {
    /// Containers whose replicas may now need a command.
    Containers(Vec<ozone_common::id::ContainerId>),
    /// Deletes were queued.
    Deletes,
}

/// What a command does: changes with an answer, or a refusal.
#[derive(Debug)]
pub struct Outcome {
    /// Row changes; none for a refusal.
    pub rows: Batch,
    /// The answer.
    pub reply: std::result::Result<Reply, Error>,
    /// See [`Hint`].
    pub hints: Vec<Hint>,
}

impl Outcome {
    fn refuse(error: Error) -> Self {
        Self { rows: Batch::new(), reply: Err(error), hints: Vec::new() }
    }
    fn done(rows: Batch, reply: Reply) -> Self {
        Self { rows, reply: Ok(reply), hints: Vec::new() }
    }
    fn hint(mut self, hint: Hint) -> Self {
        self.hints.push(hint);
        self
    }
}

/// Decides what `command` does. Total: an invalid command is a refusal.
///
/// # Errors
/// Only where the view cannot be read.
pub fn execute(view: &dyn Read, stamp: Stamp, command: Command) -> Result<Outcome> {
    // Storing a mark must not create a new one, and registrations go on while the SCM is behind.
    let advances = !matches!(command, Command::Marks(_) | Command::RegisterNode { .. });
    let mut outcome = run(view, stamp, command)?;
    if advances && !outcome.rows.is_empty() {
        TIMELINE.advance(view, stamp, &mut outcome.rows)?;
    }
    Ok(outcome)
}

fn run(view: &dyn Read, stamp: Stamp, command: Command) -> Result<Outcome> {
    match command {
        Command::Marks(change) => marks::change(view, stamp, change),
        Command::AllocateBlocks(request) => allocate::allocate_blocks(view, stamp, request),
        Command::ReportFailedReplicas { container, epoch, failed } => {
            container::report_failed_replicas(view, container, epoch, &failed)
        }
        Command::CloseContainers { containers } => container::close(view, &containers),
        Command::RefillContainers { containers } => allocate::refill(view, containers),
        Command::DropMember { node, containers } => container::drop_member(view, node, &containers),
        Command::MarkClosed { containers } => container::mark_closed(view, containers),
        Command::SetMembers { containers } => container::set_members(view, containers),
        Command::SetOperation { nodes } => node::set_operation(view, &nodes),
        Command::SetSwitch { work, switch } => {
            let mut rows = Batch::new();
            switch.put(work, &mut rows);
            Ok(Outcome::done(rows, Reply::Empty))
        }
        Command::SetContainerMarks { containers } => container::set_marks(view, containers),
        Command::MarkReported { containers } => container::mark_reported(view, &containers),
        Command::QueueDeletes { om_sequence, containers } => deletion_log::queue_deletes(view, om_sequence, containers),
        Command::BeginPacking { container, members, without, clean_through } => {
            packing::begin(view, stamp, container, members, without, clean_through)
        }
        Command::GoOnPacking { container, into, step } => packing::go_on(view, stamp, container, into, step),
        Command::DeleteEmptied { containers } => packing::delete_emptied(view, stamp, &containers),
        Command::MarkDeleted { containers } => container::mark_deleted(view, &containers),
        Command::FinishDeletes { done } => deletion_log::finish_deletes(view, &done),
        Command::RegisterNode { node } => node::register(view, stamp, node),
    }
}

/// The records of `members`, in their order.
fn members(view: &dyn Read, container: &Container) -> Result<std::result::Result<Vec<Node>, Error>> {
    let mut found = Vec::with_capacity(container.members.len());
    for id in &container.members {
        match crate::tables::node::get(view, *id)? {
            Some(node) => found.push(node),
            None => {
                let text = format!("member {id} of container {} has no record", container.id);
                return Ok(Err(Error::internal(text)));
            }
        }
    }
    Ok(Ok(found))
}
