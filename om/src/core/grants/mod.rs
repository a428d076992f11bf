//! Block grants: issuing them to writers, and claiming their blocks at commit.

pub(super) mod claim;
pub(super) mod grant;
pub(super) mod per_user;
