//! Members of a group on a network: how they speak to each other, pass snapshots on, and take in new ones.
//!
//! ```text
//!   member's thread ──envelopes──▶ peers.rs ──▶ queue.rs ──one stream per member──▶ server.rs ──▶ the other's thread
//!                     ──fetch──▶ snapshot.rs ◀──pieces of files── snapshot.rs
//!   a new member: join.rs asks the leader until it votes        book.rs: who is where        member.rs: all of it put together
//! ```
//! Everyone proves to hold the cluster's secret, both ways, per connection; a proof names the member it is about.

mod admin;
mod book;
mod codec;
mod init;
mod join;
mod member;
mod monitor;
mod peers;
mod present;
mod queue;
mod server;
mod snapshot;

pub use admin::administer;
pub use init::{Founding, init, recover};
pub use member::{Beginning, Member, MemberConfig, check_address};
pub use server::Service;
