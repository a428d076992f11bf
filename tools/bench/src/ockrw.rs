//! `ozone freon ockrw`: reads, writes and lists keys in a range of numbers.

use anyhow::{Result, ensure};
use clap::{Args, value_parser};

use crate::om_keys::random;
use crate::workload::{Action, Step};

/// Options that select the keys and the mix of operations.
#[derive(Args, Clone, Copy, Debug)]
#[group(id = "ockrw")]
pub struct Options {
    /// Start the range at this key number
    #[arg(short, long, default_value_t = 0, value_name = "NUMBER")]
    start_index: u64,
    /// Use this many keys
    #[arg(short, long, default_value_t = 1, value_name = "COUNT", value_parser = value_parser!(u64).range(1..))]
    range: u64,
    /// Use the keys in order instead of at random
    #[arg(long)]
    linear: bool,
    /// Look up keys instead of reading their data
    #[arg(short = 'm', long)]
    read_metadata_only: bool,
    /// Make this share of the operations reads
    #[arg(long, default_value_t = 0, value_name = "PERCENT")]
    percentage_read: u8,
    /// Make this share of the operations listings; the rest are writes
    #[arg(long, default_value_t = 0, value_name = "PERCENT")]
    percentage_list: u8,
    /// List at most this many keys
    #[arg(long, default_value_t = 1000, value_name = "COUNT", value_parser = value_parser!(u32).range(1..=1000))]
    max_list_result: u32,
}

impl Options {
    /// Returns the function that chooses each step. A read transfers at most `size` bytes.
    ///
    /// # Errors
    /// Fails if the shares exceed 100 percent.
    pub fn plan(self, size: u64) -> Result<impl Fn(usize, u64) -> Step> {
        let reads = u64::from(self.percentage_read);
        let lists = u64::from(self.percentage_list);
        ensure!(reads + lists <= 100, "--percentage-read and --percentage-list add up to more than 100");
        Ok(move |_, n: u64| {
            let (operation, action) = match random(!n) % 100 {
                share if share < reads && self.read_metadata_only => ("LOOKUP", Action::Locate),
                share if share < reads => ("GET", Action::Read(size)),
                share if share < reads + lists => ("LIST", Action::ListFirst(self.max_list_result)),
                _ => ("PUT", Action::Put),
            };
            let offset = if self.linear { n } else { random(n) };
            Step::new(operation, action, self.start_index.wrapping_add(offset % self.range))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_follow_the_shares_and_stay_in_the_range() {
        let options = Options {
            start_index: 5,
            range: 3,
            linear: false,
            read_metadata_only: false,
            percentage_read: 50,
            percentage_list: 40,
            max_list_result: 7,
        };
        let plan = options.plan(9).unwrap();
        let steps: Vec<Step> = (0..10_000).map(|n| plan(0, n)).collect();
        assert!(steps.iter().all(|step| (5..8).contains(step.numbers.start())));
        for (action, expected) in [(Action::Read(9), 5000), (Action::ListFirst(7), 4000), (Action::Put, 1000)] {
            let count = steps.iter().filter(|step| step.action == action).count();
            assert!(count.abs_diff(expected) < 400, "{action:?}: {count}");
        }
        let linear = Options { linear: true, ..options }.plan(9).unwrap();
        assert_eq!([0, 1, 2, 3].map(|n| *linear(0, n).numbers.start()), [5, 6, 7, 5]);
        assert!(Options { percentage_list: 51, ..options }.plan(9).is_err());
    }
}
