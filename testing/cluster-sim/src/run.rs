//! One run, from the start of the cluster until all its space has been returned.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, anyhow};
use tokio::time::{sleep, timeout};

use crate::cluster::{self, Cluster, Group};
use crate::faults::{self, Nemesis, backup, restore};
use crate::plan::{Plan, Restore};
use crate::random::Random;
use crate::runner::Case;
use crate::workload::{self, Workload};
use crate::{checks, log, metrics, report, scenarios, store};

/// The simulated time after which a phase counts as stuck.
const PHASE_TIMEOUT: Duration = Duration::from_secs(12 * 3600);

/// Runs `case` in this OS process, and ends the process. `directory` is a real, empty directory.
pub fn main(case: Case, log_filter: &str, directory: PathBuf) -> anyhow::Result<()> {
    metrics::install()?;
    log::install(log_filter)?;
    store::install();
    ozone_sim_os::run(case.seed, move || {
        let outcome = cluster::block_on(run(&case, &directory));
        report::finish(outcome.err().map(|error| format!("{error:#}")));
    })?;
    Ok(())
}

async fn run(case: &Case, directory: &Path) -> anyhow::Result<()> {
    let scenario =
        case.scenario.as_deref().map(|name| scenarios::find(name).context("unknown scenario")).transpose()?;
    let mut plan = if scenario.is_some() { Plan::basic(case.seed) } else { Plan::new(case.seed) };
    if case.variant.default_timers {
        plan.use_default_timers();
    }
    if let Some(scenario) = scenario {
        (scenario.plan)(&mut plan);
    }
    plan.has_faults &= !case.variant.no_faults;
    // The plan has used the seed's own sequence.
    let random = Random::new(!case.seed);
    let (mut workload_plan, faults_plan) =
        (workload::Plan::new(&random.fork(), &plan), faults::Plan::new(&random.fork(), &plan));
    if case.variant.default_timers {
        plan.use_default_timers();
    }
    match scenario {
        Some(scenario) => (scenario.workload)(&mut workload_plan),
        None => workload_plan.add_rewrites(&random.fork(), plan.has_faults),
    }
    let faults_plan = if plan.has_faults && scenario.is_none() { faults_plan } else { faults::Plan::none() };
    tracing::info!(?plan, ?workload_plan, ?faults_plan, "planned the run");

    let duration = plan.duration;
    let cluster = phase("start", Cluster::start(plan, random.fork(), directory)).await?;
    checks::spawn();
    let mut workload = phase("prepare", Workload::start(&cluster, workload_plan)).await?;
    let mut nemesis = Nemesis::start(&cluster, faults_plan, workload.timeline())?;
    phase("work", async {
        match scenario {
            Some(scenario) => (scenario.run)(nemesis.context().clone()).await?,
            None => sleep(duration).await,
        }
        Ok(())
    })
    .await?;
    phase("heal", nemesis.heal()).await?;
    phase("stop", workload.stop()).await?;
    phase("recover", checks::await_healthy(&cluster)).await?;
    phase("rewrite", workload.finish_rewrites()).await?;
    phase("verify", workload.verify()).await?;
    if let Some(plan) = cluster.plan().restore {
        restore_and_verify(nemesis.context(), &mut workload, plan).await?;
    }
    phase("delete", workload.delete_all()).await?;
    phase("reclaim", backup::reclaim_all(nemesis.context())).await
}

/// Restores a backup of the work phase, and requires that the cluster has the data of that time and works as before.
async fn restore_and_verify(context: &faults::Context, workload: &mut Workload, plan: Restore) -> anyhow::Result<()> {
    phase("discard", async {
        if !plan.follows_deletion {
            return Ok(());
        }
        workload.delete_all().await?;
        if plan.is_pinned { backup::reclaim_unpinned(context).await } else { backup::reclaim_all(context).await }
    })
    .await?;
    let backup = phase("restore", restore::restore(context, plan)).await?;
    phase("review", async {
        if plan.groups.contains(&Group::Om) {
            workload.rewind(&backup.period).await?;
        }
        let lost = restore::review(context, plan).await?;
        let has_lost_keys = !lost.is_empty();
        workload.read_back(lost).await?;
        if has_lost_keys { workload.delete_all().await } else { Ok(()) }
    })
    .await?;
    phase("release", async {
        restore::release(context, plan).await?;
        checks::await_healthy(&context.cluster).await?;
        workload.verify_again().await
    })
    .await
}

/// Runs one phase, and counts the simulated time and the CPU time that it takes.
async fn phase<T>(name: &str, work: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    tracing::info!("phase `{name}` begins");
    let (started, cpu_time) = (ozone_sim_os::now(), report::cpu_time());
    let outcome = timeout(PHASE_TIMEOUT, Box::pin(work)).await.unwrap_or_else(|_| Err(anyhow!("it never ends")));
    report::add(&format!("phase.{name}_seconds"), (ozone_sim_os::now() - started).as_secs());
    report::add(&format!("phase.{name}_cpu_ms"), (report::cpu_time() - cpu_time).as_millis() as u64);
    outcome.with_context(|| format!("phase `{name}`"))
}
