//! The operations of `ozone freon ommg` that have Apache Ozone's names. Unlike the others, they can transfer data.

use anyhow::{Context, Result, ensure};
use clap::{Args, value_parser};
use ozone_common::config::ByteSize;

use crate::om_keys::random;
use crate::ommg::{self, Operation};
use crate::workload::{Action, Step, Workload};
use crate::{LoadOptions, OmKeys, Report};

/// Options that only the operations with Apache Ozone's names have.
#[derive(Args, Clone, Default, PartialEq, Debug)]
#[group(id = "named")]
pub struct Options {
    /// Write this many bytes in CREATE_KEY and CREATE_FILE [default: 0]
    #[arg(short, long)]
    pub size: Option<ByteSize>,
    /// Pass at most this many bytes to each write call
    #[arg(long, value_name = "BYTES")]
    buffer: Option<std::num::NonZeroUsize>,
    /// List this many keys in LIST_KEYS and LIST_STATUS [default: 1000]
    #[arg(long, value_name = "COUNT", value_parser = value_parser!(u32).range(1..=1000), conflicts_with = "batch")]
    batch_size: Option<u32>,
    /// Use the keys at random instead of in order
    #[arg(long)]
    random: bool,
    /// Run these operations in MIXED, comma-separated
    #[arg(long, value_enum, value_delimiter = ',', hide_possible_values = true, value_name = "OPERATIONS")]
    ops: Vec<Operation>,
    /// Give this many threads to each of --ops, comma-separated
    #[arg(long, value_delimiter = ',', value_name = "COUNTS")]
    opsnum: Vec<u16>,
}

/// The name and the action of each thread's operation.
pub struct Threads(Vec<(&'static str, Action)>);

impl Options {
    fn action(&self, operation: Operation) -> Option<(&'static str, Action)> {
        let limit = self.batch_size.unwrap_or(1000);
        Some(match operation {
            Operation::CreateKey => ("CREATE_KEY", Action::Put),
            Operation::CreateFile => ("CREATE_FILE", Action::WriteFile),
            Operation::LookupKey => ("LOOKUP_KEY", Action::Locate),
            Operation::HeadKey => ("HEAD_KEY", Action::Stat),
            Operation::ReadKey => ("READ_KEY", Action::Read(u64::MAX)),
            Operation::ListKeys => ("LIST_KEYS", Action::ListKeys(limit)),
            Operation::ListStatus => ("LIST_STATUS", Action::ListStatus(limit)),
            Operation::InfoBucket => ("INFO_BUCKET", Action::InfoBucket),
            Operation::InfoVolume => ("INFO_VOLUME", Action::InfoVolume),
            _ => return None,
        })
    }

    /// Assigns an operation to each of `count` threads. Returns `None` if [`ommg::run`] runs the operation.
    ///
    /// # Errors
    /// Fails if an option does not apply to the operation.
    pub fn threads(&self, common: &ommg::Options, count: u32) -> Result<Option<Threads>> {
        let mut threads = Vec::new();
        if common.operation == Operation::Mixed {
            for (operation, count) in self.ops.iter().zip(&self.opsnum) {
                let action = self.action(*operation).context("--ops takes the upper-case operations, except MIXED")?;
                threads.extend(std::iter::repeat_n(action, usize::from(*count)));
            }
            ensure!(
                self.ops.len() == self.opsnum.len() && threads.len() == count as usize,
                "MIXED needs --ops, and --opsnum with a count for each that adds up to --threads"
            );
        } else {
            ensure!(self.ops.is_empty() && self.opsnum.is_empty(), "--ops and --opsnum need --operation MIXED");
            let Some(action) = self.action(common.operation) else {
                let text = "--size, --buffer, --batch-size and --random need an upper-case --operation";
                ensure!(*self == Self::default(), text);
                return Ok(None);
            };
            threads.resize(count as usize, action);
        }
        ensure!(common.batch == 1, "--batch needs a lower-case --operation; use --batch-size");
        Ok(Some(Threads(threads)))
    }

    /// Runs the operations on the keys that `names` defines.
    ///
    /// # Errors
    /// Fails if a monitored process has exited. Failed operations are counted in the report instead.
    pub async fn run(
        self,
        workload: Workload,
        threads: Threads,
        load: &LoadOptions,
        names: OmKeys,
        common: &ommg::Options,
        progress: impl Fn(u64) + Send + Sync + 'static,
    ) -> Result<Report> {
        let first = common.first;
        let count = common.keys.unwrap_or(load.number_of_tests).max(1);
        let plan = move |thread: usize, n: u64| {
            let (operation, action) = threads.0[thread];
            let offset = match action {
                Action::ListKeys(limit) | Action::ListStatus(limit) => thread as u64 * u64::from(limit),
                _ if self.random => random(n) % count,
                _ => n % count,
            };
            Step::new(operation, action, first.wrapping_add(offset))
        };
        workload.with_write_size(self.buffer).with_names(move |n| names.name(n)).run("ommg", load, plan, progress).await
    }
}
