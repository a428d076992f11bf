//! The totals that Apache Ozone's load generators print. They follow O3's own report.

use ozone_bench::Report;

use crate::freon::Totals;

/// Formats the totals of a run.
pub fn totals(report: &Report) -> String {
    // The last entry is the only one, or the sum of the others.
    let successes = report.operations.last().map_or(0, |all| all.count);
    let Report { seconds, errors, .. } = report;
    format!("Total execution time (sec): {seconds:.0}\nFailures: {errors}\nSuccessful executions: {successes}")
}

/// Formats the totals of `randomkeys`.
pub fn random_keys(totals: &Totals, key_size: u64) -> String {
    let Totals { buckets, keys_written, keys_validated, .. } = totals;
    format!(
        "Status: {}\nNumber of Volumes created: {}\nNumber of Buckets created: {buckets}\n\
         Number of Keys added: {keys_written}\nTotal bytes written: {}\nSuccessful validation: {keys_validated}",
        if totals.errors == 0 { "Success" } else { "Failed" },
        totals.volumes.len(),
        keys_written * key_size,
    )
}
