//! `ozone admin upgrade check`: says whether a running or stopped cluster is ready for this release.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, Result, ensure};
use ozone_client::CallContext;
use ozone_client::proto::consensus::v1::Group;
use ozone_common::env::Env;
use ozone_common::{Error, ErrorCode};
use ozone_server::ldb::Database;
use ozone_server::upgrade::{
    OM_LAYOUT_FLOOR, SCM_LAYOUT_FLOOR, Section, access_report, describe_as, kms_step, provider_step,
};
use ozone_server::{Role, Settings};
use serde::Serialize;

use super::report::{self, Assessment, FINDINGS_MAX, has_settings, host_settings};
use crate::connect::{ClusterArgs, Manager};
use crate::exit;
use crate::render::Output;

const RELEASE: &str = env!("CARGO_PKG_VERSION");

/// The outcome of the check, which is also the JSON output.
#[derive(Serialize)]
struct Readiness {
    ready: bool,
    /// What was examined.
    source: String,
    layouts: Vec<Layout>,
    access: Access,
    changes: Vec<Section>,
    notes: Vec<String>,
    /// What the admin must do, in order.
    steps: Vec<String>,
}

#[derive(Serialize)]
struct Layout {
    role: &'static str,
    current: u32,
    floor: u32,
}

impl Layout {
    const fn scm(current: u32) -> Self {
        Self { role: "scm", current, floor: SCM_LAYOUT_FLOOR }
    }

    const fn om(current: u32) -> Self {
        Self { role: "om", current, floor: OM_LAYOUT_FLOOR }
    }

    fn both(scm: u32, om: u32) -> Vec<Self> {
        vec![Self::scm(scm), Self::om(om)]
    }
}

/// The state of the changes of access.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "UPPERCASE")]
enum Access {
    Accepted,
    Unchanged,
    Unaccepted,
    /// The OM's rows could not be read.
    Unknown,
}

/// What the managers run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Running {
    Nothing,
    /// A release whose layouts end below the floor.
    Older,
    /// The release whose layouts are the floor.
    Previous,
    This,
}

impl Running {
    fn of(scm: &Group) -> Self {
        match scm.layout_known.cmp(&SCM_LAYOUT_FLOOR) {
            std::cmp::Ordering::Less => Self::Older,
            std::cmp::Ordering::Equal => Self::Previous,
            std::cmp::Ordering::Greater => Self::This,
        }
    }
}

fn steps(running: Running, is_at_floor: bool, access: Access) -> Vec<String> {
    let mut steps = Vec::new();
    if access == Access::Unaccepted {
        steps.push(match running {
            Running::Nothing => {
                "Prepare for the changes above. Their commands need the installed release to run.".into()
            }
            _ => "Prepare for the changes above.".into(),
        });
    }
    let start = format!("Install release {RELEASE} on all hosts, and start them. The OM serves no data yet.");
    let finalize = "Run `ozone admin upgrade finalize`. It converts the metadata, and cannot be undone.".to_owned();
    let accept = format!("Run `ozone admin upgrade accept` with the program of release {RELEASE}.");
    match (is_at_floor, running) {
        (true, _) if access != Access::Unaccepted => {}
        (true, Running::Nothing) => steps.extend(["Start the cluster.".to_owned(), accept]),
        (true, _) => steps.push(accept),
        (false, Running::Previous) => {
            steps.push("Finalize the previous upgrade with `ozone admin upgrade finalize`.".to_owned());
            steps.push("Run this check again.".to_owned());
        }
        (false, Running::Older) => {
            steps.extend([
                "Stop all hosts, because a rolling upgrade cannot skip a release.".to_owned(),
                start,
                finalize,
            ]);
        }
        (false, Running::Nothing) => {
            steps.push(
                "If the installed release is 0.3.0, you can start it, finalize it and check again. Or else:".into(),
            );
            steps.extend([start, finalize]);
        }
        (false, Running::This) => steps.push(finalize),
    }
    steps
}

impl Readiness {
    /// `assessment` is `None` if the OM's rows could not be read.
    fn new(source: String, running: Running, layouts: Vec<Layout>, assessment: Option<Assessment>) -> Self {
        let is_at_floor = layouts.iter().all(|layout| layout.current >= layout.floor);
        let access = match assessment.as_ref().map(|assessment| &assessment.report) {
            None => Access::Unknown,
            Some(report) if report.is_accepted => Access::Accepted,
            Some(report) if report.changes.is_empty() => Access::Unchanged,
            Some(_) => Access::Unaccepted,
        };
        let Assessment { report, notes } = assessment.unwrap_or_default();
        let ready = is_at_floor && matches!(access, Access::Accepted | Access::Unchanged);
        let steps = steps(running, is_at_floor, access);
        Self { ready, source, layouts, access, changes: report.changes, notes, steps }
    }

    /// Returns whether the check could not see enough to decide.
    fn is_undecided(&self) -> bool {
        !self.ready && self.steps.is_empty()
    }

    fn describe(&self) -> String {
        let mut text = report::describe(&self.changes, &self.notes) + &format!("Checked {}.\n", self.source);
        for Layout { role, current, floor } in &self.layouts {
            text += &format!("The {role} group uses layout version {current}, and needs at least {floor}.\n");
        }
        text += match self.access {
            Access::Accepted if self.changes.is_empty() => "The cluster has the current access rules.\n",
            Access::Accepted => "The changes above close leaks, and need no acceptance.\n",
            Access::Unchanged => "The current access rules change nobody's access.\n",
            Access::Unaccepted => "The changes of access are not accepted.\n",
            Access::Unknown => "The changes of access could not be read.\n",
        };
        if self.ready {
            return text + &format!("The cluster is ready for release {RELEASE}.\n");
        }
        if self.is_undecided() {
            return text;
        }
        text += &format!("The cluster is not ready for release {RELEASE}:\n");
        text.extend((1..).zip(&self.steps).map(|(number, step): (u32, _)| format!("  {number}. {step}\n")));
        text
    }
}

pub(super) fn run(cluster: &ClusterArgs, output: Output, data: Option<&Path>, all: bool) -> Result<ExitCode> {
    let limit = if all { usize::MAX } else { FINDINGS_MAX };
    let mut readiness = match data {
        Some(data) => {
            let (settings, env) = host_settings(cluster)?;
            of_stores(cluster, settings, &env, [vec![data.join("scm")], vec![data.join("om")]], limit)?
        }
        None => of_cluster(cluster, limit)?,
    };
    if readiness.layouts.iter().all(|layout| layout.role != "om" || layout.current <= OM_LAYOUT_FLOOR) {
        readiness.steps.extend(kms_step(&host_settings(cluster)?.0)?);
        readiness.ready &= readiness.steps.is_empty();
    }
    output.show(&readiness, || readiness.describe())?;
    if readiness.is_undecided() {
        let text = "cannot complete the check without an admin's certificate; run it as root on a manager, or pass \
                    --certificates";
        return Err(Error::new(ErrorCode::Unavailable, text).into());
    }
    Ok(exit::after_check(readiness.ready))
}

/// Checks the running cluster, or else this host's stopped managers.
fn of_cluster(cluster: &ClusterArgs, limit: usize) -> Result<Readiness> {
    // The settings describe this host, and the flags may name another cluster.
    let host = if cluster.has_addresses() { None } else { Some(host_settings(cluster)?) };
    let host = host.filter(|(settings, _)| has_settings(cluster, settings));
    let has_admin = cluster.certificates()?.is_some();
    let lacks_admin = host.as_ref().filter(|(settings, _)| settings.uses_certificates() && !has_admin);
    let mut is_up = false;
    let checked = cluster.run(Manager::Om, None, async |connection| {
        is_up = true;
        if let Some((settings, _)) = lacks_admin {
            return without_admin(cluster, settings).await;
        }
        let groups = super::describe(&connection).await?;
        let running = Running::of(&groups[0]);
        let assessment = match report::of_running(cluster, &connection, &groups, limit).await {
            // Release 0.1.0 cannot export its store.
            Err(error) if running == Running::Older && has_code(&error, ErrorCode::NotSupported) => None,
            Ok(accepted) if accepted.report.is_accepted && groups[1].layout == OM_LAYOUT_FLOOR => {
                // The cluster is ready, whoever loses access, so a store that is too large to copy does not hold it.
                Some(report::of_copy(cluster, &connection, &groups, limit).await.unwrap_or_else(|error| {
                    let note = format!("The users who lose snapshots or the trash are not listed: {error:#}.");
                    Assessment { notes: vec![note], ..accepted }
                }))
            }
            assessment => Some(assessment?),
        };
        let layouts = Layout::both(groups[0].layout, groups[1].layout);
        Ok(Readiness::new("the running cluster".to_owned(), running, layouts, assessment))
    });
    let (unreachable, (settings, env)) = match (checked, host) {
        (Err(error), Some(host)) if !is_up && has_code(&error, ErrorCode::Unavailable) => (error, host),
        (checked, _) => return checked,
    };
    let directories =
        [settings.manager_directories(Role::Scm(1), &env)?, settings.manager_directories(Role::Om(1), &env)?];
    if directories.iter().any(Vec::is_empty) {
        return Err(unreachable.context("this host has no OM and SCM whose directories could be checked instead"));
    }
    of_stores(cluster, settings, &env, directories, limit)
}

fn has_code(error: &anyhow::Error, code: ErrorCode) -> bool {
    error.downcast_ref::<Error>().is_some_and(|error| error.code == code)
}

/// Checks the layouts and the gateway of a host that has no admin's certificate. That can show only that the cluster is
/// not ready.
async fn without_admin(cluster: &ClusterArgs, settings: &Settings) -> Result<Readiness> {
    let source = "what a host without an admin's certificate can see".to_owned();
    let Some((role, directory)) = settings.describing_role() else {
        return Ok(Readiness::new(source, Running::Nothing, Vec::new(), None));
    };
    let config = cluster.config_with_learned_managers()?;
    let context = CallContext::new("upgrade-check", None, cluster.timeout());
    let view = describe_as(role, &directory, config, &context).await.context("cannot query the managers")?;
    let layouts = [Layout::scm(view.scm.layout)].into_iter().chain(view.om.map(|om| Layout::om(om.layout))).collect();
    let mut readiness = Readiness::new(source, Running::of(&view.scm), layouts, None);
    readiness.steps.extend(provider_step(settings).filter(|_| view.takes_unverified_addresses));
    Ok(readiness)
}

/// Opens the member in `directories` whose log is the most recent.
fn open_latest(directories: Vec<PathBuf>) -> Result<(Database, PathBuf)> {
    let opened = directories.into_iter().map(|directory| Ok((Database::open(&directory)?, directory)));
    let latest = opened.collect::<Result<Vec<_>>>()?.into_iter().max_by_key(|(store, _)| store.sequence());
    latest.context("this host has no manager")
}

/// Checks the directories of the SCMs and the OMs without changing them.
fn of_stores(
    cluster: &ClusterArgs,
    settings: Settings,
    env: &Env,
    [scms, oms]: [Vec<PathBuf>; 2],
    limit: usize,
) -> Result<Readiness> {
    crate::runtime::raise_open_files();
    let ((scm, scm_path), (om, om_path)) = (open_latest(scms)?, open_latest(oms)?);
    let layout = |store: &Database, path: &Path| {
        store.layout().with_context(|| format!("`{}` is not the data directory of a manager", path.display()))
    };
    let layouts = [layout(&scm, &scm_path)?, layout(&om, &om_path)?];
    let known = [ozone_server::FORMAT_VERSIONS.scm_layout, ozone_server::FORMAT_VERSIONS.om_layout];
    ensure!(layouts[0] <= known[0] && layouts[1] <= known[1], "the data is that of a later release than {RELEASE}");
    let has_settings = has_settings(cluster, &settings);
    let settings = if has_settings { settings.with_stored(&settings.roles(), env)?.settings } else { settings };
    let mut report = access_report(&om, &settings, !has_settings, limit)?;
    // After finalizing, the changes that need no acceptance lie in the past.
    report.changes.retain(|_| !report.is_accepted || layouts[1] <= OM_LAYOUT_FLOOR);
    let mut notes = Vec::new();
    if !has_settings && !report.is_accepted {
        notes.push("This assumes a secure cluster with default settings. To use its own, pass --config.".to_owned());
    }
    let source = format!("`{}` and `{}`", scm_path.display(), om_path.display());
    Ok(Readiness::new(
        source,
        Running::Nothing,
        Layout::both(layouts[0], layouts[1]),
        Some(Assessment { report, notes }),
    ))
}

#[cfg(test)]
mod tests {
    use ozone_server::upgrade::{Effect, Report};

    use super::*;

    fn assessment(access: Access) -> Option<Assessment> {
        let change = Section { code: "X", effect: Effect::Lose, summary: "", advice: "", findings: vec![], omitted: 0 };
        let changes = Vec::from_iter((access == Access::Unaccepted).then_some(change));
        let report = Report { is_accepted: access == Access::Accepted, changes, ..Report::default() };
        (access != Access::Unknown).then_some(Assessment { report, notes: Vec::new() })
    }

    #[test]
    fn a_cluster_is_ready_at_the_floor_without_unaccepted_changes() {
        use Access::{Accepted, Unaccepted, Unchanged, Unknown};
        let floor = [SCM_LAYOUT_FLOOR, OM_LAYOUT_FLOOR];
        let (old_scm, old_om) = ([floor[0] - 1, floor[1]], [floor[0], floor[1] - 1]);
        for (running, layouts, access, advice) in [
            (Running::Previous, floor, Accepted, None),
            (Running::Nothing, floor, Unchanged, None),
            (Running::This, [floor[0] + 1, floor[1] + 1], Accepted, None),
            (Running::Previous, floor, Unaccepted, Some("2. Run `ozone admin upgrade accept`")),
            (Running::Nothing, floor, Unaccepted, Some("2. Start the cluster")),
            (Running::Previous, old_scm, Accepted, Some("1. Finalize the previous upgrade")),
            (Running::Older, old_om, Unknown, Some("1. Stop all hosts")),
            (Running::Nothing, old_om, Unchanged, Some("2. Install release")),
            (Running::This, old_om, Unaccepted, Some("2. Run `ozone admin upgrade finalize`")),
        ] {
            let readiness =
                Readiness::new(String::new(), running, Layout::both(layouts[0], layouts[1]), assessment(access));
            let text = readiness.describe();
            assert_eq!((readiness.ready, readiness.access), (advice.is_none(), access), "{text}");
            assert!(text.contains(advice.unwrap_or("is ready")), "{text}");
        }
    }

    #[test]
    fn a_cluster_whose_rows_are_unread_is_never_ready() {
        for (scm, is_undecided) in [(SCM_LAYOUT_FLOOR, true), (SCM_LAYOUT_FLOOR - 1, false)] {
            let readiness = Readiness::new(String::new(), Running::Previous, vec![Layout::scm(scm)], None);
            assert_eq!((readiness.ready, readiness.is_undecided()), (false, is_undecided));
            assert_eq!(readiness.describe().contains("not ready"), !is_undecided);
        }
    }
}
