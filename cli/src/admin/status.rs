//! `ozone admin status`: shows the cluster's health on one screen, and serves as a monitoring check.

use std::io::{self, IsTerminal, Write};
use std::process::ExitCode;

use anyhow::Result;
use clap::Args;
use ozone_common::config::TimeSpan;
use ozone_common::env::Env;
use ozone_console::status::{
    CapacityStatus, ConversionStatus, Gatherer, GroupStatus, Level, Problem, RepairStatus, Severity, SpaceStatus,
    Status, assess, count, duration, percent_full,
};

use crate::connect::{ClusterArgs, Connection};
use crate::exit;
use crate::render::{self, Output};

/// The list of exit codes at the end of `--help`.
const EXIT_CODES: &str = "\
Exit codes, as for a Nagios check:
  0: OK: nothing needs action.
  1: WARNING: redundancy is reduced, or a component needs attention.
  2: CRITICAL: data or service is unavailable. An invalid command line also exits with 2, but prints no status.
  3: UNKNOWN: the state could not be determined, or the command failed.";

/// The sections in which the problems are listed.
const HEADINGS: [&str; 3] = ["Needs a person", "Needs no action yet", "For information"];

/// Moves the cursor to the top of the terminal and clears the screen.
const CLEAR_SCREEN: &str = "\x1b[H\x1b[2J";

/// The arguments of `ozone admin status`.
#[derive(Args, Debug)]
#[command(after_help = EXIT_CODES, after_long_help = EXIT_CODES)]
pub struct StatusArgs {
    /// Repeat at this interval until interrupted; with --json, print one object per line
    #[arg(short, long, value_name = "INTERVAL", num_args = 0..=1, default_missing_value = "2s", value_parser = parse_interval)]
    watch: Option<TimeSpan>,
}

fn parse_interval(text: &str) -> Result<TimeSpan, &'static str> {
    let interval =
        text.parse::<u32>().map(|seconds| TimeSpan::secs(seconds.into())).or_else(|_| text.parse::<TimeSpan>());
    interval.ok().filter(|interval| *interval >= TimeSpan::millis(100)).ok_or("expected at least 100ms, such as 5s")
}

impl StatusArgs {
    /// Runs the command.
    pub fn run(self, cluster: &ClusterArgs, output: Output) -> ExitCode {
        match cluster.run_even_if_down(async |connection| self.show(&connection, output).await) {
            Ok(Level::Ok) => ExitCode::SUCCESS,
            Ok(Level::Warning) => ExitCode::from(1),
            Ok(Level::Critical) => ExitCode::from(2),
            Ok(Level::Unknown) => ExitCode::from(3),
            Err(error) => exit::report_unknown("ozone", &error),
        }
    }

    async fn show(&self, connection: &Connection, output: Output) -> Result<Level> {
        let mut gatherer = Gatherer::new(connection.client.clone());
        let clock = Env::system().clock;
        loop {
            let status = assess(&gatherer.gather(&connection.context(), clock.now_ms()).await);
            let Some(interval) = self.watch else {
                output.show(&status, || describe(&status))?;
                return Ok(status.level);
            };
            let text = match output.json {
                true => serde_json::to_string(&status)?,
                false => {
                    let clear = if io::stdout().is_terminal() { CLEAR_SCREEN } else { "" };
                    format!("{clear}{}\n{}", render::time(status.time.0), describe(&status))
                }
            };
            writeln!(io::stdout(), "{text}")?;
            tokio::time::sleep(interval.duration()).await;
        }
    }
}

/// Returns the name of an enum value in the JSON output, which is its own in upper case.
fn upper(value: impl std::fmt::Debug) -> String {
    format!("{value:?}").to_uppercase()
}

fn describe(status: &Status) -> String {
    let mut rows = Vec::new();
    rows.extend(status.repair.as_ref().map(|repair| describe_repair(repair, status.time.0)).unwrap_or_default());
    for drain in &status.drains {
        let left = drain.containers_left;
        let peak = count(drain.containers_at_peak.into(), "container");
        let operation = drain.operation.to_lowercase().replace('_', " ");
        let bytes = render::bytes(drain.bytes_left);
        rows.push(("Drain", format!("{} is {operation}: {left} of {peak} left ({bytes})", drain.address)));
    }
    if let Some(spread) = &status.spreading {
        let [left, peak] = [spread.bytes_left, spread.bytes_at_peak].map(render::bytes);
        rows.push(("Spreading", format!("{left} of {peak} left, in {}", count(spread.containers_left, "container"))));
    }
    rows.extend(status.conversions.iter().map(|conversion| ("Conversion", describe_conversion(conversion))));
    if let Some(lag) = status.sites.iter().map(|site| site.lag_seconds).max() {
        let buckets = count(status.sites.len() as u64, "replicated bucket");
        rows.push(("Sites", format!("{buckets}, lag up to {}; see `ozone site status`", duration(lag))));
    }
    rows.extend(status.survives.limit().map(|text| ("Redundancy", text.to_owned())));
    let unknown = || "unknown".to_owned();
    rows.extend(status.capacity.as_ref().map_or_else(|| vec![("Capacity", unknown())], describe_capacity));
    rows.extend(status.space.as_ref().and_then(describe_space).map(|text| ("Used for", text)));
    if let Some(space) = status.space.filter(|space| space.saved > 0) {
        rows.push(("Saved", format!("{} by copies and restores that share blocks", render::bytes(space.saved))));
    }
    let containers = status.containers.as_ref().map(|all| {
        let others = [
            (all.under_replicated, "under-replicated"),
            (all.over_replicated, "over-replicated"),
            (all.unhealthy, "unhealthy"),
            (all.missing, "missing"),
        ];
        format!("{} of {} healthy{}", all.healthy, all.total, nonzero(&others))
    });
    rows.push(("Containers", containers.unwrap_or_else(unknown)));
    let hosts = status.hosts.map(|all| format!("{} of {} up", all.up, all.total));
    rows.push(("Hosts", hosts.unwrap_or_else(unknown)));
    let datanodes = status.datanodes.as_ref().map(|all| {
        let others = nonzero(&[
            (all.without_disk, "without a working disk"),
            (all.stale, "stale"),
            (all.dead, "dead"),
            (all.out_of_service, "out of service"),
        ]);
        let disks = count(all.disks, "disk");
        let failed = nonzero(&[(all.failed_disks, "failed or missing")]);
        format!("{} of {} healthy{others}; {disks}{failed}", all.healthy - all.without_disk, all.total)
    });
    rows.push(("Datanodes", datanodes.unwrap_or_else(unknown)));
    rows.extend([("OM", describe_group(&status.om)), ("SCM", describe_group(&status.scm))]);
    rows.push(("Gateways", if status.datanodes.is_some() { describe_gateways(status) } else { unknown() }));
    let rows = rows.into_iter().map(|(name, text)| (name, render::name(text.as_bytes())));
    let headline = render::name(status.headline().as_bytes());
    let mut text = format!("{}: {headline}\n\n{}", upper(status.level), render::pairs(rows));
    let heading_of = |problem: &Problem| match problem.needs_action {
        true => HEADINGS[0],
        false if problem.severity == Severity::Info => HEADINGS[2],
        false => HEADINGS[1],
    };
    for heading in HEADINGS {
        let problems = status.problems.iter().filter(|it| it.caused_by.is_none() && heading_of(it) == heading);
        let listed: String = problems.map(describe_problem).collect();
        if !listed.is_empty() {
            text += &format!("\n{heading}:\n{listed}");
        }
    }
    text
}

fn describe_conversion(conversion: &ConversionStatus) -> String {
    let ConversionStatus { bucket, replication, objects_done, objects_left, bytes_left, .. } = conversion;
    let all = count(objects_done.saturating_add(*objects_left), "object");
    format!("{bucket} to {replication}: {objects_left} of {all} left ({})", render::bytes(*bytes_left))
}

fn nonzero(counts: &[(u64, &str)]) -> String {
    counts.iter().filter(|(number, _)| *number > 0).map(|(number, name)| format!(", {number} {name}")).collect()
}

fn describe_problem(Problem { code, severity, message, command, .. }: &Problem) -> String {
    format!("  {:<8}  {}\n{:12}{code}; see `{command}`\n", upper(severity), render::name(message.as_bytes()), "")
}

fn describe_repair(repair: &RepairStatus, now_ms: u64) -> Vec<(&'static str, String)> {
    let estimate = repair.seconds_left.map(|seconds| format!(", about {} to go", duration(seconds)));
    let progress = format!(
        "{} of {} left ({}); under-replicated for {}{}",
        repair.containers_left,
        count(repair.containers_at_peak, "container"),
        render::bytes(repair.bytes_left),
        duration(now_ms.saturating_sub(repair.since.0) / 1000),
        estimate.unwrap_or_default()
    );
    vec![("Repair", repair.summary.clone()), ("", progress)]
}

fn describe_capacity(capacity: &CapacityStatus) -> Vec<(&'static str, String)> {
    let [total, used, available] = [capacity.total, capacity.used, capacity.available].map(render::bytes);
    let percent = percent_full(capacity.total, capacity.available);
    let forecast = capacity.full_in_days.map(|days| format!("; full in {}", count(days, "day"))).unwrap_or_default();
    let mut rows = vec![(
        "Capacity",
        format!("{percent} % full: {available} of {total} raw space free, {used} in replicas{forecast}"),
    )];
    if let Some(usable) = &capacity.usable {
        let [available, total] = [usable.available, usable.total].map(render::bytes);
        rows.push(("", format!("usable with {}: {available} of {total} free", usable.replication)));
    }
    if let Some(node) = &capacity.fullest {
        rows.push((
            "",
            format!("fullest datanode: {} at {} %", node.address, percent_full(node.total, node.available)),
        ));
    }
    rows
}

/// Lists the uses that take any space.
fn describe_space(space: &SpaceStatus) -> Option<String> {
    let uses = [
        (space.live, "live data"),
        (space.versions, "old versions"),
        (space.snapshots, "snapshots"),
        (space.pins, "backup pins"),
        (space.uploads, "unfinished uploads"),
        (space.reclaimable, "awaiting compaction"),
        (space.other, "other"),
    ];
    let uses = uses.into_iter().filter(|(bytes, _)| *bytes > 0);
    let listed: Vec<String> = uses.map(|(bytes, name)| format!("{} {name}", render::bytes(bytes))).collect();
    (!listed.is_empty()).then(|| listed.join(", "))
}

fn describe_group(group: &GroupStatus) -> String {
    let up = group.members.iter().filter(|member| member.health != "UNREACHABLE").count();
    if up == 0 {
        return "unknown".to_owned();
    }
    let leader = group.members.iter().find(|member| member.role == "LEADER");
    let leader = leader.map_or_else(|| "no leader".to_owned(), |leader| format!("leader {}", leader.address));
    let disks = group.members.iter().filter_map(|member| member.disk);
    let fullest = disks.map(|disk| percent_full(disk.total, disk.available)).max();
    let disk = fullest.map(|percent| format!("; fullest disk at {percent} %")).unwrap_or_default();
    format!("{up} of {} up, {leader}{disk}", group.members.len())
}

fn describe_gateways(status: &Status) -> String {
    let running = |role: &str| status.gateways.iter().filter(|gateway| gateway.role == role).count();
    let mut versions: Vec<&str> = status.gateways.iter().map(|gateway| gateway.version.as_str()).collect();
    versions.sort_unstable();
    versions.dedup();
    let versions = if versions.is_empty() { String::new() } else { format!("; version {}", versions.join(", ")) };
    format!("{} S3, {} filesystem{versions}", running("s3"), running("fs"))
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;
    use ozone_console::status::ProblemCode;

    use super::*;

    #[test]
    fn the_command_of_every_problem_parses() {
        for problem in ProblemCode::ALL.iter().map(|code| code.with("")) {
            let parsed = crate::Cli::command().try_get_matches_from(problem.command.split(' '));
            assert!(parsed.is_ok(), "{}: {}", problem.command, parsed.unwrap_err());
        }
    }

    #[test]
    fn the_manual_says_what_clears_each_problem_and_its_commands_exist() {
        let manual = include_str!("../../../docs/operations/monitoring.md");
        for problem in ProblemCode::ALL.iter().map(|code| code.with("")) {
            let code = format!("`{}`", problem.code);
            let mut rows = manual.lines().map(|line| Vec::from_iter(line.split('|').map(str::trim)));
            let row = rows.find(|cells| cells.get(1).is_some_and(|codes| codes.contains(&code)));
            let remedy = row.and_then(|cells| cells.get(3).copied()).unwrap_or_default();
            assert!(!remedy.is_empty(), "the manual does not say what clears {code}");
            assert!(!problem.needs_action || remedy != "wait", "{code} needs an action");
            for command in remedy.split('`').skip(1).step_by(2).filter(|quoted| quoted.starts_with("ozone ")) {
                let parsed = crate::Cli::command().try_get_matches_from(command.split(' ').chain(["--help"]));
                assert_eq!(parsed.unwrap_err().kind(), clap::error::ErrorKind::DisplayHelp, "{code}: {command}");
            }
        }
    }

    #[test]
    fn interval_is_seconds_or_has_a_unit() {
        for (text, millis) in [("5", Some(5000)), ("100ms", Some(100)), ("99ms", None), ("0", None), ("x", None)] {
            assert_eq!(parse_interval(text).ok().map(TimeSpan::as_millis), millis, "{text}");
        }
    }
}
