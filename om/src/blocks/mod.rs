//! Blocks outside the namespace: ranges fetched ahead from the SCM, where containers are, tokens for them.

mod block_sizes;
pub mod grant_pool;
pub mod location_cache;
mod locator;
pub mod read_leases;
pub mod scm_client;
pub mod tokens;
