//! Networking for a group: exchanges Raft messages, transfers snapshots and admits new members.
//!
//! ```text
//!   member's thread ──envelopes──▶ peers.rs ──▶ queue.rs ──one stream per member──▶ server.rs ──▶ the peer's thread
//!                     ──fetch──▶ snapshot.rs ◀──chunks of files── snapshot.rs
//!   join.rs: joins an existing group      address_book.rs: members' addresses      member.rs: assembles the parts
//! ```
//! On every connection, both sides authenticate with a MAC that is keyed by the cluster secret and covers the member's
//! ID.

mod address_book;
mod admin;
mod codec;
mod connections;
mod init;
mod join;
mod member;
mod monitor;
mod peers;
mod queue;
pub mod recovery;
mod server;
mod snapshot;

pub use admin::administer;
pub use init::{FoundingPolicy, init};
pub use member::{Member, MemberConfig, StartMode, check_address};
pub use recovery::recover;
pub use server::Service;
