//! `ozone admin audit`: searches the audit logs of all hosts.

mod links;
mod logs;
mod merge;

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::io::{self, BufWriter, Write};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Result, ensure};
use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use ozone_client::proto::scm::v1::{AuditField, AuditFilter, AuditRecord};
use ozone_common::env::Env;
use ozone_common::name::S3_VOLUME;
use ozone_common::telemetry::{json, print_stderr};

use self::logs::Search;
use crate::address::Address;
use crate::connect::{ClusterArgs, Manager};
use crate::exit::{self, Usage};
use crate::past_time::PastTime;
use crate::render::{self, Output};

/// The pause between two reads of the logs that `--follow` makes.
const FOLLOW_INTERVAL: Duration = Duration::from_millis(500);

/// The arguments of `ozone admin audit`.
#[derive(Args, Debug)]
pub struct Audit {
    /// Show the records of /VOLUME[/BUCKET[/KEY]] or s3://BUCKET[/KEY], of the paths below it, and of the deletes,
    /// renames and restores of the directories above it
    #[arg(long, value_parser = parse_path)]
    path: Option<Address>,
    /// Show the requests of this user, including those that she made as another or as TENANT$NAME
    #[arg(long, value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    user: Option<String>,
    /// Show the requests that were made with the access key of this ID, or with its sessions and tokens. Allowed reads
    /// have records only with `om.audit_reads` or `s3.audit_reads`
    #[arg(long, value_name = "ID", value_parser = NonEmptyStringValueParser::new())]
    key: Option<String>,
    /// Show the operations whose names contain one of these texts, such as `delete,rename`
    #[arg(long, value_name = "TEXTS", value_delimiter = ',', value_parser = NonEmptyStringValueParser::new())]
    op: Vec<String>,
    /// Start at this time, such as `2 hours ago` or `2027-01-03 14:30` [default: the beginning, or now with --follow]
    #[arg(long, value_name = "TIME")]
    since: Option<String>,
    /// End at this time
    #[arg(long, value_name = "TIME", conflicts_with = "follow")]
    until: Option<String>,
    /// Keep showing new records until Ctrl-C
    #[arg(short, long)]
    follow: bool,
}

fn parse_path(text: &str) -> Result<Address> {
    let in_s3 = text.strip_prefix("s3://").or(text.strip_prefix("s3a://")).map(|rest| format!("/{S3_VOLUME}/{rest}"));
    Address::parse(OsStr::new(in_s3.as_deref().unwrap_or(text)))
}

impl Audit {
    /// Runs the command.
    pub fn run(self, cluster: &ClusterArgs, output: Output) -> Result<ExitCode> {
        let since_ms = self.since.as_deref().map(PastTime::parse).transpose()?.map(|time| time.first_ms());
        let until_ms = self.until.as_deref().map(PastTime::parse).transpose()?.map(|time| time.last_ms());
        ensure!(until_ms.is_none() || since_ms <= until_ms, Usage("--until is earlier than --since".into()));
        let starts_now = self.follow && since_ms.is_none();
        let since_ms = if starts_now { Env::system().clock.now_ms() } else { since_ms.unwrap_or(0) };
        let address = self.path.unwrap_or_default();
        if self.key.is_some() && self.op.is_empty() && !output.json {
            print_stderr(format_args!("note: allowed reads have records only with om.audit_reads or s3.audit_reads"));
        }
        cluster.run(Manager::Scm, None, async |connection| {
            let (user, access_key) = (self.user.unwrap_or_default(), self.key.unwrap_or_default());
            let filter = AuditFilter { paths: Vec::new(), user, access_key, since_ms, until_ms, operations: self.op };
            let mut search = Search::new(&connection, filter);
            search.find_logs(starts_now).await?;
            if let Err(error) = links::add_paths(&connection, &address, &mut search.filter.paths).await {
                search.problems.insert(format!("failed to find the links of the bucket: {error:#}"));
            }
            let mut out = BufWriter::new(io::stdout());
            let mut reported = BTreeSet::new();
            loop {
                search.read(|host, record| out.write_all(format(host, &record, output.json).as_bytes())).await?;
                out.flush()?;
                for problem in search.problems.difference(&reported) {
                    print_stderr(format_args!("incomplete: {}", render::name(problem.as_bytes())));
                }
                if !self.follow {
                    return Ok(exit::after_check(search.problems.is_empty()));
                }
                reported = std::mem::take(&mut search.problems);
                tokio::time::sleep(FOLLOW_INTERVAL).await;
                search.find_more_logs().await;
            }
        })
    }
}

/// Returns the line of a record: its fields as in the audit file, or one JSON object.
fn format(host: &str, record: &AuditRecord, is_json: bool) -> String {
    let time = render::time(record.time_ms);
    let mut line = if is_json { format!("{{\"time\":\"{time}\"") } else { time };
    let fields = record.fields.iter().map(|AuditField { name, value }| (name.as_str(), value.as_str()));
    for (name, value) in [("host", host)].into_iter().chain(fields) {
        if is_json {
            line.push(',');
            json::push_text(&mut line, name);
            line.push(':');
            json::push_text(&mut line, value);
        } else {
            line.extend([" ", &render::name(name.as_bytes()), "="]);
            match value.bytes().all(|byte| byte.is_ascii_graphic() && !matches!(byte, b'"' | b'\\' | b'=')) {
                true => line.push_str(value),
                false => line.push_str(&format!("{value:?}")),
            }
        }
    }
    line + if is_json { "}\n" } else { "\n" }
}
