//! Prepares a request on the leader before it executes: identifies and authorizes the caller, and validates the
//! arguments.

pub mod access;
pub mod action;
pub mod authorize;
pub mod bounds;
pub mod convert;
pub mod identity;
pub mod os_groups;
pub mod policy;
pub mod principal;
