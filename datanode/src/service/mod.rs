//! The data service, which decodes, authorizes and serves client requests.

pub(crate) mod access;
pub(crate) mod data;
mod read;
mod window;
mod write_session;
