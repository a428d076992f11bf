//! Commands that maintain the OM's own state: rollback marks and timestamp repair.

pub(super) mod rollback;
pub(crate) mod time_repair;
