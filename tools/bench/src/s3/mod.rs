//! A minimal S3 client for load generation. It sends signed HTTP/1.1 requests over one connection per worker, and never
//! retries.

mod client;
pub(crate) mod sign;

pub use client::{Connection, Credentials, Endpoint, Request, Response};
