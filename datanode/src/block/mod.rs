//! Blocks in segments: records, the index of where they lie, the lanes that append them, reads and compaction.

pub(crate) mod check;
pub(crate) mod compact;
pub(crate) mod duplicate;
pub(crate) mod edit;
pub(crate) mod index;
pub(crate) mod lane;
mod plan;
pub(crate) mod pressure;
pub(crate) mod queue;
pub(crate) mod read;
pub(crate) mod record;
mod rot;
pub(crate) mod row;
mod seal;
