//! The typed gRPC services of the OM and the SCM, with server reflection and the standard health service.
//!
//! ```text
//!  /ozone.om.v1.OzoneManager/CreateBucket ──▶ authenticate ──▶ OmRequest { create_bucket: bytes } ──▶ CallHandler
//!                              BucketInfo ◀────────────────── OmResponse { bucket: bytes } ◀─────────────┘
//! ```
//! No code is generated for the methods. One service reads them from the descriptors of the `.proto` files, and passes
//! each call to the handler that also serves the sessions. `docs/reference/grpc.md` describes the protocol.

mod api;
mod caller;
mod health;
mod metadata;
mod unary;

use std::sync::Arc;

use ozone_common::Error;
use tokio_util::task::TaskTracker;
use tonic_reflection::server::Builder;

pub use self::api::{Api, OM, SCM};
pub(crate) use self::metadata::to_status;
use crate::grpc::Routes;
use crate::session::{CallHandler, SessionConfig};
use crate::status_http::ReadinessCheck;

/// The services that reflection lists besides the typed one. Those between the roles are left out.
const LISTED_SERVICES: [&str; 4] = [
    "grpc.health.v1.Health",
    "grpc.reflection.v1.ServerReflection",
    "grpc.reflection.v1alpha.ServerReflection",
    "ozone.rpc.v1.Sessions",
];
// LIMIT: the size of a request to the reflection or the health service, in bytes.
const PUBLIC_REQUEST_MAX: usize = 4096;

/// The parts of a manager that its typed service uses.
pub struct Manager {
    /// The methods.
    pub api: &'static Api,
    /// The configuration of the manager's sessions, whose rules for authentication also apply here.
    pub config: SessionConfig,
    /// The handler of the manager's sessions.
    pub handler: Arc<dyn CallHandler>,
    /// The check behind `/health/ready`.
    pub readiness: ReadinessCheck,
    /// Returns whether this member leads its group.
    pub is_leader: Box<dyn Fn() -> bool + Send + Sync>,
    /// The tasks for which the manager waits before it closes its state.
    pub tasks: TaskTracker,
}

/// Adds the typed service, reflection and the health service to a manager's routes.
///
/// # Errors
/// `Internal` if the built-in descriptors are invalid.
pub async fn add_services(routes: Routes, manager: Manager) -> Result<Routes, Error> {
    let manager = Arc::new(manager);
    let health = health::service(manager.clone()).await;
    let reflection = || {
        let builder = Builder::configure()
            .register_encoded_file_descriptor_set(ozone_proto::FILE_DESCRIPTOR_SET)
            .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
            .register_encoded_file_descriptor_set(tonic_reflection::pb::v1::FILE_DESCRIPTOR_SET)
            .register_encoded_file_descriptor_set(tonic_reflection::pb::v1alpha::FILE_DESCRIPTOR_SET);
        LISTED_SERVICES.into_iter().chain([manager.api.service]).fold(builder, Builder::with_service_name)
    };
    let invalid = |error: tonic_reflection::server::Error| Error::internal(format!("invalid descriptors: {error}"));
    let routes = routes
        .add_service(health.max_decoding_message_size(PUBLIC_REQUEST_MAX))
        .add_service(reflection().build_v1().map_err(invalid)?.max_decoding_message_size(PUBLIC_REQUEST_MAX))
        .add_service(reflection().build_v1alpha().map_err(invalid)?.max_decoding_message_size(PUBLIC_REQUEST_MAX));
    let path = format!("/{}/{{method}}", manager.api.service);
    let service = Arc::new(unary::Service::new(manager));
    let handler = move |request: axum::extract::Request| service.clone().serve(request);
    Ok(routes.into_axum_router().route(&path, axum::routing::post(handler)).into())
}

/// Returns whether `path` belongs to a service whose clients expect only standard gRPC statuses.
pub(crate) fn is_standard_path(path: &str) -> bool {
    let service = path.split('/').nth(1).unwrap_or_default();
    service.starts_with("grpc.") || [api::OM_SERVICE, api::SCM_SERVICE].contains(&service)
}
