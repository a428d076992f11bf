//! The admin API under `/api/v1`, with one module per subject.

mod cluster;
mod identity;
mod session;
mod status;
mod storage;
mod usage;

use utoipa_axum::router::OpenApiRouter;

pub(crate) use self::session::public_routes;
use crate::state::State;

/// Returns the operations that need an authenticated caller.
#[rustfmt::skip]
pub(crate) fn routes() -> OpenApiRouter<State> {
    OpenApiRouter::default()
        .merge(cluster::routes())
        .merge(identity::routes())
        .merge(status::routes())
        .merge(storage::routes())
        .merge(usage::routes())
        .merge(session::routes())
}

/// Converts a manager's empty string for an absent value.
fn non_empty(text: String) -> Option<String> {
    (!text.is_empty()).then_some(text)
}
