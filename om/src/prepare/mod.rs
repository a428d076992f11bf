//! Prepares a request on the leader before it executes: identifies and authorizes the caller, and validates the
//! arguments.

pub mod access;
pub mod accounts;
pub mod authorize;
pub mod caller;
mod change;
pub mod commit;
pub mod convert;
pub mod explain;
pub mod identity;
pub mod needs;
pub mod operations;
pub mod os_groups;
pub mod principal;
pub mod site;
pub mod tenancy;
mod user_cache;
