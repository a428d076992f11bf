//! What clients ask of this datanode: decoded, authorised, answered.

pub(crate) mod access;
pub(crate) mod data;
mod read;
mod window;
mod write_session;
