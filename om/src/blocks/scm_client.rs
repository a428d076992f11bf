//! The OM's client for the SCM.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use ozone_common::env::Env;
use ozone_common::peer::PeerRole;
use ozone_common::{Error, ErrorCode};
use ozone_proto::scm::v1::{self as scm, scm_request, scm_response};
use ozone_rpc::Credentials;
use ozone_rpc::session::{CallOptions, Identity, SessionClient, SessionOptions};
use prost::Message;
use tokio::time::Instant;

/// How long a call to the SCM may take.
const DEADLINE: Duration = Duration::from_secs(10);

/// The OM's interface to the SCM.
pub trait Scm: Send + Sync + 'static {
    /// Sends one operation to the SCM and returns its response.
    fn call(&self, op: scm_request::Op) -> BoxFuture<'_, Result<scm_response::Op, Error>>;

    /// Returns a client for each individual SCM member, for operations that need no leader.
    fn members(&self) -> &[Arc<dyn Scm>] {
        &[]
    }
}

/// Implements [`Scm`] over an RPC session.
pub struct ScmClient {
    session: SessionClient,
    request_id: Arc<str>,
    members: Vec<Arc<dyn Scm>>,
}

impl ScmClient {
    /// Creates a client, which connects on its first call.
    ///
    /// # Errors
    /// Fails if an address is malformed.
    pub fn connect(addresses: Vec<String>, credentials: Credentials, env: Env) -> Result<Self, Error> {
        let mut group = Self::session(addresses.clone(), credentials.clone(), env.clone())?;
        for address in addresses {
            group.members.push(Arc::new(Self::session(vec![address], credentials.clone(), env.clone())?));
        }
        Ok(group)
    }

    fn session(addresses: Vec<String>, credentials: Credentials, env: Env) -> Result<Self, Error> {
        let identity = Identity::Role(PeerRole::Om, credentials);
        let session = SessionClient::connect("scm.Sessions", addresses, identity, env, SessionOptions::default())?;
        Ok(Self { session, request_id: Arc::from("om"), members: Vec::new() })
    }
}

impl Scm for ScmClient {
    fn members(&self) -> &[Arc<dyn Scm>] {
        &self.members
    }

    fn call(&self, op: scm_request::Op) -> BoxFuture<'_, Result<scm_response::Op, Error>> {
        let request = scm::ScmRequest { op: Some(op) }.encode_to_vec().into();
        let options =
            CallOptions { deadline: Instant::now() + DEADLINE, request_id: self.request_id.clone(), user: None };
        async move {
            let reply = self.session.call(request, &options).await?;
            let reply = scm::ScmResponse::decode(reply)
                .map_err(|error| Error::internal(format!("failed to decode the SCM's response: {error}")))?;
            reply.op.ok_or_else(|| Error::internal("the SCM's response is empty"))
        }
        .boxed()
    }
}

/// Returns the error for an SCM response whose type does not match the request.
pub(crate) fn unexpected_response(operation: &str) -> Error {
    Error::new(ErrorCode::Internal, format!("the SCM sent an unexpected response to {operation}"))
}
