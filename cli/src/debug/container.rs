//! `ozone debug container inspect`: verifies the files of replicas without a running datanode.

use std::io;
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::Result;
use clap::Subcommand;
use ozone_common::id::ContainerId;
use ozone_server::inspect::{ReplicaInspection, inspect_replica, list_replicas};

use crate::admin::parse_container_id;
use crate::exit;
use crate::render::{self, Column, Output};

/// The subcommands of `ozone debug container`.
#[derive(Subcommand, Debug)]
pub enum Command {
    /// Show the segments and blocks of replicas, and verify their checksums
    ///
    /// Reads only the files of the replicas, so it needs no cluster and works on a read-only mount. Exits with code 5
    /// if a replica is damaged.
    Inspect {
        /// Directory of a disk volume, as in `datanode.volumes`
        volume: PathBuf,
        /// IDs of the containers [default: all on the disk volume]
        #[arg(value_parser = parse_container_id)]
        containers: Vec<ContainerId>,
        /// List all blocks, not only the damaged ones
        #[arg(long)]
        blocks: bool,
    },
}

impl Command {
    /// Runs the command.
    pub fn run(self, output: Output) -> Result<ExitCode> {
        let Self::Inspect { volume, containers, blocks } = self;
        let containers = list_replicas(&volume, &containers)?;
        let mut list = output.json_list();
        let mut damaged = 0;
        if output.json {
            list.begin(&mut io::stdout())?;
        }
        for id in &containers {
            let mut replica = inspect_replica(&volume, *id);
            replica.blocks.retain(|block| blocks || block.state == "CORRUPT");
            damaged += usize::from(!replica.damage.is_empty());
            match output.json {
                true => list.item(&mut io::stdout(), &replica)?,
                false => output.line(describe(&replica))?,
            }
        }
        if output.json {
            list.end(&mut io::stdout())?;
        }
        output.line(format_args!("{} replicas inspected, {damaged} damaged", containers.len()))?;
        Ok(exit::after_check(damaged == 0))
    }
}

fn describe(replica: &ReplicaInspection) -> String {
    let mut pairs = vec![
        ("Container", replica.container_id.to_string()),
        ("State", format!("{}, epoch {}", replica.state, replica.epoch)),
        ("Members", replica.members.join(", ")),
        ("Blocks", format!("{} with {}", replica.block_count, render::bytes(replica.used_bytes))),
        ("Deleted IDs", replica.deleted_count.to_string()),
    ];
    for segment in &replica.segments {
        let end = if segment.ended { "ended" } else { "not ended" };
        let size = render::bytes(segment.length);
        pairs.push(("Segment", format!("{}: {size}, {} records, {end}", segment.name, segment.records)));
    }
    pairs.extend(replica.damage.iter().map(|damage| ("DAMAGE", render::name(damage.as_bytes()))));
    let mut text = render::pairs(pairs);
    if !replica.blocks.is_empty() {
        let columns =
            [Column::Number("BLOCK"), Column::Number("EPOCH"), Column::Number("LENGTH"), Column::Text("STATE")];
        let rows = replica.blocks.iter().map(|block| {
            vec![block.local_id.to_string(), block.epoch.to_string(), block.length.to_string(), block.state.to_owned()]
        });
        text += &render::table(&columns, rows);
    }
    text
}
