//! Reports to the SCM and commands from it, over one heartbeat stream per SCM member (docs/internals/containers.md).
//!
//! ```text
//!  Store::take_changes ──▶ ReportHub ──▶ PendingReport of each stream ──▶ SCM
//!                                          delete acks ▲                   │
//!            Store ◀── CommandExecutor (checks the term, bounded) ◀────────┘ commands
//! ```
//!
//! Invariants:
//! - A stream starts with a full report, which can span several messages.
//! - No message shows an older state of a replica than an earlier message did.
//! - A delete is acknowledged only after it is durable.
//! - A command is rejected if its term is lower than that of a command accepted before.

mod backoff;
mod commands;
mod hub;
mod marks;
mod pending;
mod register;
mod session;
mod targets;
mod term;

pub(crate) use commands::CommandExecutor;
pub(crate) use hub::ReportHub;
pub(crate) use marks::MarkFile;
pub(crate) use register::NodeInstance;
pub(crate) use session::Reporter;
pub(crate) use targets::Targets;
pub(crate) use term::TermGuard;
