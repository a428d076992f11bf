//! `ozone version`: identifies the build and the stored formats that it supports.

use std::process::ExitCode;

use anyhow::Result;
use clap::Args;
use ozone_server::{FORMAT_VERSIONS, FormatVersions};
use serde::Serialize;

use crate::render::{self, Output};

/// The version and the abbreviated commit, by which nodes identify their build to each other.
pub const BUILD: &str = concat!(env!("CARGO_PKG_VERSION"), "+", env!("OZONE_BUILD_SHORT_COMMIT"));

/// The arguments of `ozone version`.
#[derive(Args, Debug)]
pub struct Version {
    /// Print the output as JSON
    #[arg(short, long)]
    json: bool,
}

#[derive(Serialize)]
struct VersionJson {
    version: &'static str,
    commit: &'static str,
    formats: FormatVersions,
}

impl Version {
    /// Runs the command.
    pub fn run(self) -> Result<ExitCode> {
        let version = env!("CARGO_PKG_VERSION");
        let commit = env!("OZONE_BUILD_COMMIT");
        let FormatVersions { om_layout, scm_layout, raft_log, segment, shard } = FORMAT_VERSIONS;
        Output::new(self.json).show(&VersionJson { version, commit, formats: FORMAT_VERSIONS }, || {
            render::pairs([
                ("Version", version.to_owned()),
                ("Commit", commit.to_owned()),
                ("OM layout", om_layout.to_string()),
                ("SCM layout", scm_layout.to_string()),
                ("Raft log format", raft_log.to_string()),
                ("Segment format", segment.to_string()),
                ("Shard format", shard.to_string()),
            ])
        })?;
        Ok(ExitCode::SUCCESS)
    }
}
