//! What is left of a replica that nobody has whole any more.
//!
//! ```text
//!  lists of all sources ─▶ each block from whoever still has it; where one fails, the next goes on in the middle ─▶ all is there: CLOSED
//!                                                                                                           └──▶ something is lost: UNHEALTHY
//! ```
//! Who is out of reach may have what the others lost, and is waited for. One that stays away for [`AWAY_MAX`] counts as lost, and what came from it by then is kept.
//!
//! LIMIT: [`READS_MAX`] blocks at a time, and one of the places for copies while it waits. The lists are held as a whole.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::{StreamExt, TryStreamExt};
use ozone_common::Result;
use ozone_proto::scm::v1::ReplicateContainer;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::incoming::Incoming;
use super::source::Source;
use super::{Copier, READS_MAX, REST, flaw, is_lost};
use crate::store::{LocalRange, StoredBlock};

/// Longer than the SCM waits for a datanode.
const AWAY_MAX: Duration = Duration::from_secs(600);

/// Copies what `sources` have together.
pub(super) async fn copy(copier: &Copier, sources: &[&Source<'_>], command: &ReplicateContainer) -> Result<()> {
    let (mut blocks, mut deleted, mut is_complete) = (BTreeMap::<u32, StoredBlock>::new(), Vec::new(), false);
    for source in sources {
        let all = source.list_all().await?;
        for stored in all.blocks {
            let known = blocks.entry(stored.block.local()).or_insert(stored);
            // Who was not sealed with the others may have bytes that nobody committed.
            if known.epoch < stored.epoch {
                *known = stored;
            }
        }
        deleted.extend(all.deleted);
        // It knows of all blocks that there were.
        is_complete |= !all.is_damaged;
    }
    leave_out(&mut blocks, &deleted);
    let container = sources[0].container;
    let sources = sources.iter().map(|source| Left { source, away_since: Mutex::default() }).collect();
    let rest = Rest { copier, sources };
    copier.import(container, command, rest.import(blocks, deleted, is_complete)).await
}

/// Takes out what was deleted. There may be many of either.
fn leave_out<T>(blocks: &mut BTreeMap<u32, T>, deleted: &[LocalRange]) {
    for LocalRange { first, count } in deleted {
        blocks.extract_if(first..&first.saturating_add(*count), |_, _| true).for_each(drop);
    }
}

/// Who has a part.
struct Left<'a> {
    source: &'a Source<'a>,
    /// Since when it has been out of reach.
    away_since: Mutex<Option<Instant>>,
}

impl Left<'_> {
    fn away(&self) -> Option<Duration> {
        self.away_since.lock().map(|since| since.elapsed())
    }
}

struct Rest<'a> {
    copier: &'a Copier,
    sources: Vec<Left<'a>>,
}

impl Rest<'_> {
    /// Gives what is wrong with the copy.
    async fn import(
        &self,
        blocks: BTreeMap<u32, StoredBlock>,
        mut deleted: Vec<LocalRange>,
        is_complete: bool,
    ) -> Result<Option<String>> {
        let fetched = blocks.into_iter().map(|(local, stored)| async move {
            let is_here = self.fetch(stored).await?;
            Ok::<_, ozone_common::Error>((!is_here).then_some((local, ())))
        });
        let fetched: Vec<_> = futures::stream::iter(fetched).buffer_unordered(READS_MAX).try_collect().await?;
        let mut lost: BTreeMap<u32, ()> = fetched.into_iter().flatten().collect();
        for left in &self.sources {
            // What one does not tell any more another may; members are told again in any case.
            deleted.extend(left.source.deleted().await.unwrap_or_default());
        }
        leave_out(&mut lost, &deleted);
        self.copier.delete(self.sources[0].source.container, &deleted).await?;
        let unknown = || (!is_complete).then(|| "those that it was copied from may have lost blocks".to_owned());
        Ok(flaw(&lost.into_keys().collect::<Vec<_>>()).or_else(unknown))
    }

    /// Reads a block and stores it; false where nobody has all of it.
    async fn fetch(&self, stored: StoredBlock) -> Result<bool> {
        let (count, first) = (self.sources.len(), stored.block.local() as usize);
        let mut incoming = Incoming::new(self.copier, stored);
        // Who does not have what comes next.
        let mut lacks = vec![false; count];
        loop {
            let in_turn = (0..count).map(|n| (first + n) % count);
            let may_have = |n: &usize| !lacks[*n] && self.sources[*n].away().is_none_or(|time| time < AWAY_MAX);
            let Some(next) = in_turn.filter(may_have).min_by_key(|n| self.sources[*n].away().is_some()) else {
                return Ok(false);
            };
            let (left, before) = (&self.sources[next], incoming.at);
            let failed = incoming.take_from(left.source).await?;
            if incoming.at > before {
                lacks.fill(false);
            }
            match failed {
                None => {
                    *left.away_since.lock() = None;
                    return incoming.finish().await.map(|()| true);
                }
                Some(error) if is_lost(&error) => {
                    *left.away_since.lock() = None;
                    lacks[next] = true;
                }
                Some(error) => {
                    left.away_since.lock().get_or_insert_with(|| {
                        tracing::warn!(container = %left.source.container, source = %left.source.target, %error, "what is left of a replica is waited for");
                        Instant::now()
                    });
                    tokio::time::sleep(REST).await;
                }
            }
        }
    }
}
