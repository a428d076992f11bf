//! A benchmark of the background work in a cluster without requests (docs/operations/sizing.md).
//!
//! The results are real CPU time and memory, so they differ between runs. They appear among the counters of
//! `--coverage`, with the prefix `idle`.

use std::time::Duration;

use anyhow::{Context as _, Result};
use tokio::time::sleep;

use super::probe::Bucket;
use super::upkeep::{close, put};
use crate::cluster::{Group, Node};
use crate::faults::Context;
use crate::plan::Plan;
use crate::{report, workload};

/// The simulated time that is measured, which includes the slowest periodic task.
const MEASURED: Duration = Duration::from_secs(60);

/// Plans `DATANODES` datanodes with 12 HDDs of 20 TB, in racks of ten.
pub fn plan<const DATANODES: u32>(plan: &mut Plan) {
    (plan.datanodes, plan.racks, plan.has_faults) = (DATANODES, DATANODES / 10, false);
    (plan.volumes, plan.volume_capacity, plan.has_rotational_volumes) = (12, 20_000_000_000_000, true);
}

pub fn no_workload(workload: &mut workload::Plan) {
    (workload.clients, workload.files.clients) = (0, 0);
}

/// Writes one closed container for each datanode, and then measures the idle cluster.
pub async fn measure(context: &Context) -> Result<()> {
    let cluster = &context.cluster;
    let bucket = Bucket::create(cluster, "THREE").await?;
    for _ in cluster.datanodes() {
        close(cluster, put(cluster, &bucket, 3000).await?.1).await?;
    }
    context.await_recovery().await?;
    let leader = cluster.leader(Group::Scm).await.context("the SCM group has no leader")?;
    let followers = cluster.scms().into_iter().filter(|node| *node != leader).collect();
    let groups: [(&str, Vec<Node>); 4] = [
        ("SCM leader", vec![leader]),
        ("SCM follower", followers),
        ("OM", cluster.oms()),
        ("datanode", cluster.datanodes()),
    ];
    ozone_sim_os::measure_cpu_time();
    sleep(MEASURED).await;
    for (role, nodes) in groups {
        let total: Duration = nodes.iter().filter_map(Node::process).map(|process| process.cpu_time()).sum();
        let micros = total.as_micros() as u64 / MEASURED.as_secs() / nodes.len() as u64;
        report::add(&format!("idle: CPU microseconds per second of one {role}"), micros);
    }
    report::add("idle: resident KiB of all roles", resident_kib()?);
    bucket.delete(cluster).await
}

fn resident_kib() -> Result<u64> {
    let status = std::fs::read_to_string("/proc/self/status")?;
    let kib = status.lines().find_map(|line| line.strip_prefix("VmRSS:")?.split_whitespace().next());
    Ok(kib.context("the kernel does not report the resident memory")?.parse()?)
}
