//! `ozone sh snapshot listDiff`. Apache Ozone computes a diff in a background job, and lists these jobs. The OM
//! computes a diff on request, so the diff of any two snapshots is ready, and no job is ever in another state.

use std::io::{self, Write};

use anyhow::Result;
use clap::{Args, ValueEnum};
use ozone_client::proto::om::v1 as om;
use serde::Serialize;

use super::list::{Page, Pagination, print_truncation_notice};
use super::{snapshot, with_om};
use crate::address::{self, Address};
use crate::connect::ClusterArgs;
use crate::exit::Usage;
use crate::render::{self, Output};

/// The arguments of `ozone sh snapshot listDiff`.
#[derive(Args, Debug)]
pub struct ListDiffArgs {
    /// Address of the bucket, as /VOLUME/BUCKET
    #[arg(value_parser = address::parser())]
    bucket: Address,
    /// List only diffs in this state; every diff is `done`
    #[arg(long, value_enum, ignore_case = true, value_name = "STATE", default_value = "in_progress")]
    job_status: JobStatus,
    /// List diffs in any state
    #[arg(long)]
    all_status: bool,
    /// List only diffs after this one, given as FROM/TO
    #[arg(short, long, value_name = "DIFF", default_value = "")]
    start: String,
    #[command(flatten)]
    pages: Pagination,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
#[value(rename_all = "snake_case")]
enum JobStatus {
    Queued,
    InProgress,
    Done,
    Failed,
    Rejected,
    Cancelled,
}

/// The JSON output for one diff. The field names are Apache Ozone's.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct DiffJobJson<'a> {
    volume_name: &'a str,
    bucket_name: &'a str,
    from_snapshot: &'a str,
    to_snapshot: &'a str,
    job_status: &'static str,
}

impl ListDiffArgs {
    /// Runs the command.
    pub fn run(self, cluster: &ClusterArgs, output: Output) -> Result<()> {
        let bucket = self.bucket.require_bucket()?;
        with_om(cluster, &self.bucket, async |connection| {
            let request = om::ListSnapshots { bucket: Some(bucket.clone()), ..Default::default() };
            let fetch = async |start, limit| snapshot::fetch_page(&connection, &request, start, limit).await;
            let (mut snapshots, _) = Pagination::ALL.collect(Vec::new(), fetch).await?;
            snapshots.sort_by_key(|snapshot| snapshot.moment);
            let names: Vec<String> = snapshots.into_iter().map(|snapshot| snapshot.name).collect();
            // Reject an invalid start before any output.
            page(&names, self.start.as_bytes(), 1)?;

            let mut out = io::BufWriter::new(io::stdout());
            let mut json = output.json_list();
            if output.json {
                json.begin(&mut out)?
            } else {
                writeln!(out, "STATUS  FROM -> TO")?
            }
            let print = |pairs: Vec<(usize, usize)>| {
                for (from, to) in pairs {
                    let (from_snapshot, to_snapshot) = (&*names[from], &*names[to]);
                    if output.json {
                        let volume_name = &*bucket.volume;
                        let bucket_name = &*bucket.bucket;
                        let job_status = "DONE";
                        let job = DiffJobJson { volume_name, bucket_name, from_snapshot, to_snapshot, job_status };
                        json.item(&mut out, &job)?;
                    } else {
                        writeln!(
                            out,
                            "DONE    {}",
                            render::name(format!("{from_snapshot} -> {to_snapshot}").as_bytes())
                        )?;
                    }
                }
                Ok(())
            };
            let mut next = None;
            if self.all_status || self.job_status == JobStatus::Done {
                let fetch = async |start: Vec<u8>, limit| page(&names, &start, limit);
                next = self.pages.for_each_page(self.start.clone().into_bytes(), fetch, print).await?;
            }
            if output.json {
                json.end(&mut out)?;
            }
            out.flush()?;
            print_truncation_notice(next.as_deref());
            Ok(())
        })
    }
}

/// Returns the pairs of an earlier and a later snapshot that follow `start`, as indexes into `names`.
fn page(names: &[String], start: &[u8], limit: u32) -> Result<Page<(usize, usize)>> {
    let start = String::from_utf8_lossy(start);
    let index = |name: &str| names.iter().position(|other| other == name);
    let (first, after) = match start.split_once('/').and_then(|(from, to)| index(from).zip(index(to))) {
        Some(pair) => pair,
        None if start.is_empty() => (0, 0),
        None => return Err(Usage(format!("invalid --start `{start}`: expected two snapshots, as FROM/TO")).into()),
    };
    let later =
        |from: usize| (if from == first { after.max(from) } else { from } + 1..names.len()).map(move |to| (from, to));
    let mut pairs = (first..names.len()).flat_map(later);
    let entries: Vec<_> = pairs.by_ref().take(limit as usize).collect();
    let next =
        pairs.next().and(entries.last()).map(|(from, to)| format!("{}/{}", names[*from], names[*to]).into_bytes());
    Ok(Page { entries, next })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_list_each_pair_once() {
        let names = ["d", "a", "c", "b"].map(str::to_owned);
        for limit in 1..8 {
            let (mut all, mut start) = (Vec::new(), Some(Vec::new()));
            while let Some(after) = start {
                let Page { entries, next } = page(&names, &after, limit).unwrap();
                all.extend(entries);
                start = next;
            }
            assert_eq!(all, [(0, 1), (0, 2), (0, 3), (1, 2), (1, 3), (2, 3)], "{limit}");
        }
        assert!(page(&[], b"", 1).unwrap().entries.is_empty());
        assert!(page(&names, b"a/x", 1).is_err());
    }
}
