//! The options and pagination that all listings share.

use anyhow::Result;
use clap::Args;
use ozone_common::limits::LIST_LIMIT_MAX;
use ozone_common::telemetry::print_stderr;

/// Options that limit the length of a listing.
#[derive(Args, Clone, Copy, Debug)]
pub struct Pagination {
    /// List all entries, without a limit
    #[arg(short, long, conflicts_with = "length")]
    all: bool,
    /// Maximum number of entries to list
    #[arg(short, long, value_name = "COUNT", default_value_t = 100, value_parser = clap::value_parser!(u64).range(1..))]
    length: u64,
}

/// Options that filter and limit a listing of volumes or buckets.
#[derive(Args, Clone, Debug)]
pub struct Filter {
    /// List only names that start with this prefix
    #[arg(short, long, default_value = "")]
    pub prefix: String,
    /// List only names that sort after this one
    #[arg(short, long, default_value = "")]
    pub start: String,
    /// List only entries that this user owns
    #[arg(short, long = "user", value_name = "USER")]
    pub user: Option<String>,
    /// The limit on the length of the listing.
    #[command(flatten)]
    pub pages: Pagination,
}

/// One page of a listing.
pub struct Page<T> {
    /// The page's entries, in order.
    pub entries: Vec<T>,
    /// The position at which the next page starts, or `None` if this is the last page.
    pub next: Option<Vec<u8>>,
}

impl Pagination {
    /// Lists all entries.
    pub const ALL: Self = Self { all: true, length: 1 };

    /// Fetches the pages after `start` and passes each to `on_page`, keeping only one page in memory. If the limit
    /// truncates the listing, returns the position from which to continue.
    ///
    /// # Errors
    /// Returns the errors of `fetch` and `on_page`.
    pub async fn for_each_page<T>(
        self,
        mut start: Vec<u8>,
        mut fetch: impl AsyncFnMut(Vec<u8>, u32) -> Result<Page<T>>,
        mut on_page: impl FnMut(Vec<T>) -> Result<()>,
    ) -> Result<Option<Vec<u8>>> {
        let mut remaining = if self.all { u64::MAX } else { self.length };
        loop {
            let limit = remaining.min(u64::from(LIST_LIMIT_MAX)) as u32;
            let page = fetch(start, limit).await?;
            remaining -= remaining.min(page.entries.len() as u64);
            on_page(page.entries)?;
            match page.next {
                None => return Ok(None),
                Some(next) if remaining == 0 => return Ok(Some(next)),
                Some(next) => start = next,
            }
        }
    }

    /// Like [`Self::for_each_page`], but collects all entries in memory. Use it only for short listings.
    ///
    /// # Errors
    /// Returns the errors of `fetch`.
    pub async fn collect<T>(
        self,
        start: Vec<u8>,
        fetch: impl AsyncFnMut(Vec<u8>, u32) -> Result<Page<T>>,
    ) -> Result<(Vec<T>, Option<Vec<u8>>)> {
        let mut all = Vec::new();
        let next = self
            .for_each_page(start, fetch, |entries| {
                all.extend(entries);
                Ok(())
            })
            .await?;
        Ok((all, next))
    }
}

/// If a listing was truncated, prints a notice to stderr that explains how to list the rest.
pub fn print_truncation_notice(next: Option<&[u8]>) {
    if let Some(next) = next {
        print_stderr(format_args!(
            "output truncated: use --all, or continue with --start '{}'",
            crate::render::name(next)
        ));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Lists the numbers between `start` and 2500 from a fake server. Also returns the limit of each request.
    async fn list(pages: Pagination, start: u16) -> (Vec<u16>, Option<Vec<u8>>, Vec<u32>) {
        let mut limits = Vec::new();
        let fetch = async |after: Vec<u8>, limit: u32| {
            limits.push(limit);
            let from = u16::from_be_bytes(after.try_into().unwrap());
            let entries: Vec<u16> = (from + 1..2500).take(limit as usize).collect();
            let next = entries.last().filter(|last| **last < 2499).map(|last| last.to_be_bytes().to_vec());
            Ok(Page { entries, next })
        };
        let (all, next) = pages.collect(start.to_be_bytes().to_vec(), fetch).await.unwrap();
        (all, next, limits)
    }

    #[tokio::test]
    async fn stops_at_limit_or_end_of_listing() {
        let (all, next, limits) = list(Pagination { all: true, length: 100 }, 0).await;
        assert_eq!((all, next, limits), ((1..2500).collect(), None, vec![1000, 1000, 1000]));
        let (all, next, limits) = list(Pagination { all: false, length: 1500 }, 0).await;
        assert_eq!((all, next, limits), ((1..1501).collect(), Some(1500u16.to_be_bytes().to_vec()), vec![1000, 500]));
        let (all, next, _) = list(Pagination { all: false, length: 100 }, 2450).await;
        assert_eq!((all, next), ((2451..2500).collect(), None));
    }
}
