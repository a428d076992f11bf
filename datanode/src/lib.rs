//! The datanode: stores container replicas on local disks and serves their blocks to clients.
//!
//! The modules form layers. A module imports only from the rows above its own in this table, which starts with the
//! lowest layer. `cargo xtask tidy` enforces the order.
//!
//! | Layer | Modules | Job |
//! | --- | --- | --- |
//! | Basics | `types`, `disk_error`, `state_file`, `throttle` | Value types, disk errors, state files, bandwidth limits |
//! | Formats | `format` | Segment records, index rows, manifests, digests |
//! | Disk volume | `replica_state` | The in-memory state of one replica; no I/O |
//! | | `index` | The block index of one volume |
//! | | `volume` | One disk: its identity, free space, index and work queues |
//! | | `segment` | Reading, verifying, scanning and copying segment files |
//! | | [`inspect`] | Examining a volume's files without a running datanode |
//! | Replica | `recovery` | Opening a volume's replicas after a shutdown or crash |
//! | | `replica` | The replica registry; write, seal, delete, close, relocate, remove |
//! | Store | [`store`] | The storage API that the services use |
//! | Background work | `background` | Maintenance, compaction, scanner, disk balancer, drain, watchdog |
//! | | `startup` | `Store::open`: opens the volumes and starts the store's threads |
//! | Services | `config`, `identity`, `metrics`, `volume_history` | Settings, metrics and node-level state files |
//! | | `disks` | Which directories are disk volumes; adding, replacing, enabling and removing them |
//! | | `replication` | Copying, reconstructing, merging and packing replicas |
//! | | `service`, `heartbeat` | Client requests; reports to the SCM and its commands |
//! | | `server` | Starting and stopping the datanode |
//!
//! `replica_state` is below `volume` because a volume's queues hold the replicas that their jobs apply to.
//! docs/internals/containers.md describes the life cycle of a container.

mod background;
mod config;
mod disk_error;
mod disks;
mod format;
mod heartbeat;
mod identity;
mod index;
pub mod inspect;
mod metrics;
mod recovery;
mod replica;
mod replica_state;
mod replication;
mod segment;
mod server;
mod service;
mod startup;
mod state_file;
pub mod store;
mod throttle;
mod types;
mod volume;
mod volume_history;

pub use config::{Config, deserialize_volumes};
pub use disks::offline;
pub use format::record::SEGMENT_FORMAT_VERSION;
pub use ozone_ec::SHARD_FORMAT_VERSION;
pub use server::{ALL_VOLUMES_FAILED, Handle, start};
pub use volume::VolumeFolder;
