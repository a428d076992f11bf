//! `ozone freon s3bg`: creates numbered buckets with signed S3 requests.

use anyhow::Result;
use clap::Args;
use hyper::StatusCode;

use crate::driver::{CompletedOperation, LoadOptions, StepOutcome, Worker, run_workers};
use crate::s3::{Connection, Credentials, Endpoint};
use crate::s3kg::create_bucket;
use crate::{Naming, Report};

/// Options that select the gateway, the credentials and the bucket names.
#[derive(Args, Clone, Debug)]
pub struct Options {
    /// Send requests to the S3 gateway at this URL
    #[arg(short, long, env = "OZONE_S3_ENDPOINT", default_value = "http://127.0.0.1:9878", value_name = "URL")]
    endpoint: String,
    /// Start bucket names with this prefix
    #[arg(short, long, default_value = "freon")]
    prefix: String,
    /// Sign requests with this access key
    #[arg(long, env = "AWS_ACCESS_KEY_ID", value_name = "KEY")]
    access_key: String,
    /// Sign requests with this secret key
    #[arg(long, env = "AWS_SECRET_ACCESS_KEY", hide_env_values = true, value_name = "KEY")]
    secret_key: String,
    /// Sign requests for this region
    #[arg(long, env = "AWS_REGION", default_value = "us-east-1")]
    region: String,
}

struct Creator {
    connection: Connection,
    prefix: String,
}

/// Creates the buckets.
///
/// # Errors
/// Fails if the endpoint is invalid or a monitored process has exited. Failed requests are counted in the report.
pub async fn run(
    load: &LoadOptions,
    options: Options,
    progress: impl Fn(u64) + Send + Sync + 'static,
) -> Result<Report> {
    let Options { endpoint, prefix, access_key, secret_key, region } = options;
    let endpoint = Endpoint::parse(&endpoint)?;
    let credentials = Credentials { access_key, secret_key, region, sign_payload: true };
    let worker = || Creator { connection: Connection::new(&endpoint, &credentials), prefix: prefix.clone() };
    Ok(Report::new("s3bg", load, 0, &run_workers(load, std::iter::repeat_with(worker), progress).await?))
}

impl Worker for Creator {
    async fn step(&mut self, n: u64) -> StepOutcome {
        match create_bucket(&mut self.connection, &Naming::Bucket.name(&self.prefix, n), &[StatusCode::OK]).await {
            Ok(()) => StepOutcome::Completed(CompletedOperation { operation: "CREATE", items: 1, bytes: 0 }),
            Err(error) => StepOutcome::Failed("CREATE", error),
        }
    }
}
