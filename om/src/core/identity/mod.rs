//! Users and their permissions: S3 secrets, delegation tokens, IAM policies, tenants and native ACLs.

pub(crate) mod acl;
pub(crate) mod carry_over;
pub(crate) mod credentials;
pub(crate) mod declared_key;
pub(crate) mod delegation;
pub(crate) mod deleted_name;
pub(crate) mod directory;
pub(crate) mod key_times;
pub(crate) mod lost_rules;
pub(crate) mod origin;
pub(crate) mod policy;
pub(crate) mod revocation;
pub(crate) mod revoked_secret;
pub(super) mod secret;
pub(super) mod stored_secret;
pub(crate) mod tenant;
pub(crate) mod user;
pub(crate) mod user_state;

#[cfg(test)]
mod acl_test;
#[cfg(test)]
mod carry_over_test;
#[cfg(test)]
mod lost_rules_test;
