//! What all handlers share.

use std::convert::Infallible;
use std::sync::Arc;

use axum::extract::FromRequestParts;
use http::request::Parts;
use ozone_client::Client;
use ozone_common::env::Env;

use crate::auth::Authenticator;
use crate::config::Config;
use crate::memory::Budgets;
use crate::status::Monitor;

/// The console's shared state. Cloning is cheap. A handler takes it as the argument `state: State`.
#[derive(Clone)]
pub(crate) struct State {
    pub auth: Arc<Authenticator>,
    pub budgets: Arc<Budgets>,
    pub client: Client,
    pub config: Arc<Config>,
    pub env: Env,
    pub monitor: Arc<Monitor>,
}

impl FromRequestParts<Self> for State {
    type Rejection = Infallible;

    async fn from_request_parts(_: &mut Parts, state: &Self) -> Result<Self, Infallible> {
        Ok(state.clone())
    }
}
