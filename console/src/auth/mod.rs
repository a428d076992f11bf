//! Authentication of the API's callers.

mod caller;

pub(crate) use caller::{Admin, Caller};
