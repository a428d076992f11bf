//! Prints the result of a check.

use std::io::{self, Write};
use std::process::ExitCode;

use anyhow::Result;
use ozone_client::proto::om::v1::{FsckContainer, FsckCounter, FsckStatus, FsckTotals, list_affected_keys::Blocks};
use serde_json::{Value, json};

use super::keys::print_keys;
use crate::connect::Connection;
use crate::exit;
use crate::render::{self, Column, Output};

fn damaged_blocks(totals: &FsckTotals) -> u64 {
    totals.lost_blocks + totals.unavailable_blocks + totals.suspect_blocks
}

/// Returns whether the check found nothing, or only what has been repaired since.
fn is_healthy(status: &FsckStatus) -> bool {
    let totals = status.totals.unwrap_or_default();
    damaged_blocks(&totals) == 0
        && totals.orphan_blocks <= totals.freed_blocks
        && totals.drifted_counters <= totals.repaired_counters
}

/// Returns the exit code for the result of a check.
pub(crate) fn exit_code(status: &FsckStatus) -> ExitCode {
    exit::after_check(is_healthy(status))
}

fn seconds(status: &FsckStatus) -> f64 {
    status.finished_ms.saturating_sub(status.started_ms) as f64 / 1000.0
}

/// Prints the findings of a finished check, the keys that they affect, and a summary.
pub(crate) async fn print(connection: &Connection, output: Output, status: &FsckStatus) -> Result<()> {
    let damaged = (status.totals.unwrap_or_default().affected_keys != 0).then_some(Blocks::Fsck(status.id));
    if output.json {
        // The keys may not fit into memory, so they are streamed as the object's last member.
        let summary = serde_json::to_string_pretty(&to_json(status))?;
        write!(io::stdout(), "{},\n  \"affectedKeys\": ", summary.strip_suffix("\n}").unwrap_or(&summary))?;
        print_keys(connection, output, damaged).await?;
        return Ok(writeln!(io::stdout(), "}}")?);
    }
    if damaged.is_some() {
        print_keys(connection, output, damaged).await?;
        output.line("")?;
    }
    if !status.containers.is_empty() {
        output.line(container_table(&status.containers))?;
    }
    if !status.counters.is_empty() {
        output.line(counter_table(&status.counters))?;
    }
    Ok(output.line(summary(status).trim_end())?)
}

fn to_json(status: &FsckStatus) -> Value {
    let totals = status.totals.unwrap_or_default();
    let container = |found: &FsckContainer| {
        json!({
            "containerID": found.container,
            "lostBlocks": found.lost_blocks,
            "unavailableBlocks": found.unavailable_blocks,
            "suspectBlocks": found.suspect_blocks,
            "orphanBlocks": found.orphan_blocks,
            "orphanBytes": found.orphan_bytes,
            "cause": found.cause,
        })
    };
    let counter =
        |it: &FsckCounter| json!({ "owner": it.owner, "name": it.name, "recorded": it.recorded, "actual": it.actual });
    json!({
        "healthy": is_healthy(status),
        "startTime": render::time(status.started_ms),
        "seconds": seconds(status),
        "resumed": status.resumed,
        "scope": status.scope,
        "truncated": status.truncated,
        "keys": totals.keys,
        "blocks": totals.blocks,
        "containers": totals.containers,
        "partlyListedContainers": totals.containers_partly_listed,
        "containersWithFindings": totals.containers_with_findings,
        "lostBlocks": totals.lost_blocks,
        "unavailableBlocks": totals.unavailable_blocks,
        "suspectBlocks": totals.suspect_blocks,
        "affectedKeyCount": totals.affected_keys,
        "orphanBlocks": totals.orphan_blocks,
        "orphanBytes": totals.orphan_bytes,
        "driftedCounters": totals.drifted_counters,
        "freedBlocks": totals.freed_blocks,
        "repairedCounters": totals.repaired_counters,
        "containerFindings": status.containers.iter().map(container).collect::<Vec<_>>(),
        "counterFindings": status.counters.iter().map(counter).collect::<Vec<_>>(),
    })
}

fn container_table(containers: &[FsckContainer]) -> String {
    let numbers = ["CONTAINER", "LOST", "UNAVAILABLE", "SUSPECT", "ORPHANS"].map(Column::Number);
    let row = |found: &FsckContainer| {
        let counts = [found.lost_blocks, found.unavailable_blocks, found.suspect_blocks, found.orphan_blocks];
        let numbers = [found.container].into_iter().chain(counts).map(|number| number.to_string());
        numbers.chain([render::name(found.cause.as_bytes())]).collect::<Vec<_>>()
    };
    render::table(&[&numbers[..], &[Column::Text("CAUSE")][..]].concat(), containers.iter().map(row))
}

fn counter_table(counters: &[FsckCounter]) -> String {
    let columns =
        [Column::Text("OWNER"), Column::Text("COUNTER"), Column::Number("RECORDED"), Column::Number("ACTUAL")];
    let row = |it: &FsckCounter| {
        vec![render::name(it.owner.as_bytes()), it.name.clone(), it.recorded.to_string(), it.actual.to_string()]
    };
    render::table(&columns, counters.iter().map(row))
}

fn summary(status: &FsckStatus) -> String {
    let totals = status.totals.unwrap_or_default();
    let FsckTotals { keys, blocks, containers, orphan_blocks, .. } = totals;
    let resumed = if status.resumed { ", resumed" } else { "" };
    let mut pairs = vec![
        ("Started", format!("{}{resumed}; took {:.1} s", render::time(status.started_ms), seconds(status))),
        ("Checked", format!("{keys} keys, {blocks} blocks, {containers} containers")),
        ("Lost blocks", totals.lost_blocks.to_string()),
        ("Unavailable blocks", totals.unavailable_blocks.to_string()),
        ("Suspect blocks", totals.suspect_blocks.to_string()),
        ("Affected keys", totals.affected_keys.to_string()),
        ("Orphans", format!("{orphan_blocks} blocks, {}", render::bytes(totals.orphan_bytes))),
        ("Wrong counters", totals.drifted_counters.to_string()),
    ];
    if !status.scope.is_empty() {
        pairs.insert(1, ("Scope", format!("only the containers {:?}", status.scope)));
    }
    if totals.freed_blocks + totals.repaired_counters != 0 {
        pairs.push(("Repaired", format!("{} orphans, {} counters", totals.freed_blocks, totals.repaired_counters)));
    }
    if totals.containers_partly_listed != 0 {
        let count = totals.containers_partly_listed;
        pairs.push(("Warning", format!("{count} containers have a replica that could not be listed")));
    }
    let listed = (status.containers.len() + status.counters.len()) as u64;
    if listed < totals.containers_with_findings + totals.drifted_counters {
        pairs.push(("Note", "the tables show only the first findings".into()));
    }
    if status.truncated {
        pairs.push(("Note", "too many findings: the list of keys and a repair cover only some; run fsck again".into()));
    }
    pairs.push(("Status", if is_healthy(status) { "HEALTHY" } else { "PROBLEMS FOUND" }.into()));
    render::pairs(pairs)
}
