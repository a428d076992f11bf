//! Lets the copier read a leased bucket through this gateway's own S3 operations, without a connection.

use std::net::Ipv4Addr;
use std::sync::Arc;

use futures::{FutureExt, StreamExt, TryStreamExt};
use http::request::Parts;
use http_body_util::BodyExt;
use ozone_http_client::Chunks;
use ozone_s3_copy::Store;

use super::Job;
use crate::access::Extras;
use crate::auth::{Claim, VerifiedIdentity};
use crate::body::Body;
use crate::connection::Peer;
use crate::error::{S3Code, S3Result};
use crate::exchange::error_response;
use crate::op::{self, Admission, Request};
use crate::response::{Payload, Response};
use crate::route::{self, Query, Target};

const REQUEST_ID: &str = "site";

pub(super) fn store(job: &Arc<Job>) -> Arc<Store> {
    let env = job.gateway.shared.env.clone();
    let job = job.clone();
    Arc::new(Store::local(Box::new(move |request| respond(job.clone(), request).boxed()), env))
}

pub(super) fn chunks(payload: Payload) -> Chunks {
    payload.into_data_stream().map_err(|error| ozone_http_client::Error::Transport(error.into())).boxed()
}

async fn respond(job: Arc<Job>, request: Parts) -> http::Response<Chunks> {
    let Response { status, mut headers, body } = serve(&job, request).await.unwrap_or_else(|mut error| {
        // Only admins see the message, so it can name an internal cause.
        if let Some(cause) = &error.cause {
            error.message = cause.message.clone().into();
        }
        error_response(error, "", REQUEST_ID, false)
    });
    headers.entry(http::header::CONTENT_LENGTH).or_insert(body.length().unwrap_or(0).into());
    let mut response = http::Response::new(chunks(body));
    *response.status_mut() = status;
    *response.headers_mut() = headers;
    response
}

async fn serve(Job { gateway, lease, .. }: &Job, Parts { method, uri, headers, .. }: Parts) -> S3Result<Response> {
    if !method.is_safe() {
        return Err(S3Code::MethodNotAllowed.into());
    }
    let target = Target::parse(uri.path(), None)?;
    let mut query = Query::parse(uri.query().unwrap_or_default())?;
    let request = Request {
        identity: VerifiedIdentity::of_lease(lease),
        id: REQUEST_ID.into(),
        op: route::find(&method, target.scope(), &mut query, false)?,
        target,
        query,
        headers,
        body: Body::empty(gateway.shared.md5.clone())?,
        peer: Peer { client: Ipv4Addr::LOCALHOST.into(), secure: true, tls_version: None },
        connection: Default::default(),
        extras: Extras { is_site_worker: true, ..Extras::default() },
        admission: Admission::None,
    };
    op::serve(gateway, request, &mut Claim::default()).await
}
