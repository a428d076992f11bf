//! What every long-running command needs of its process: a runtime, signals, and panics that end it.

use anyhow::Context;
use ozone_common::telemetry::{TelemetryConfig, flush_audit};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::runtime::{Builder, Runtime};
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;

/// LIMIT: threads for calls that wait for a disk.
const BLOCKING_THREADS_MAX: usize = 256;
/// Additional threads for each disk volume of a datanode: as many as reads may wait for one disk.
const THREADS_PER_VOLUME: usize = 32;

/// A runtime with a thread per core. The process may open as many files as the system lets it: the usual limit of 1,024 is for programs that use `select`.
pub fn build() -> anyhow::Result<Runtime> {
    build_for_volumes(0)
}

/// As [`build`], with enough blocking threads that busy disk volumes do not delay the reads of the others.
pub fn build_for_volumes(volumes: usize) -> anyhow::Result<Runtime> {
    let limit = getrlimit(Resource::Nofile);
    if let Err(error) = setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit }) {
        tracing::warn!(%error, "the limit on open files stays as it is");
    }
    Builder::new_multi_thread()
        .enable_all()
        .max_blocking_threads(BLOCKING_THREADS_MAX + THREADS_PER_VOLUME * volumes)
        .build()
        .context("cannot start the runtime")
}

/// Starts logs. From then on a panic anywhere is logged and ends the process: a role that lost a task must not go on half.
pub fn start_logs(telemetry: &TelemetryConfig) -> anyhow::Result<()> {
    ozone_common::telemetry::init(telemetry)?;
    let logged = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        logged(panic);
        std::process::abort();
    }));
    Ok(())
}

/// Cancels the token at the first SIGTERM or SIGINT. Needs the runtime.
pub fn stop_on_signal(stop: &CancellationToken) -> anyhow::Result<()> {
    let (mut term, mut int) = (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
    let stop = stop.clone();
    tokio::spawn(async move {
        let name = tokio::select! {
            _ = term.recv() => "SIGTERM",
            _ = int.recv() => "SIGINT",
            () = stop.cancelled() => return,
        };
        tracing::info!(signal = name, "stopping");
        stop.cancel();
    });
    Ok(())
}

/// Ends what a process leaves behind. The runtime's own threads hold nothing that is not safe on disk by now.
pub fn finish(runtime: Runtime) {
    runtime.shutdown_background();
    flush_audit();
}
