//! Moves replicas to better datanodes: out of failure domains that hold too many replicas of a container, and off
//! datanodes that are fuller than the others.
//!
//! The target datanode first copies the replica, and then replaces the source as a member ([`super::health_check`]).

use std::sync::Arc;

use ozone_common::id::DatanodeId;
use ozone_common::{Error, ErrorCode, Result, RetryClass};

use super::agenda::Looks;
use super::in_flight::Ask;
use super::replicator::Replicator;
use super::survey::{Move, Moves, Reason, Surroundings, Survey, Wanted};
use super::targets::Targets;
use crate::plan::placement::{Candidate, mean_fullness};
use crate::plan::replication::Missing;
use crate::plan::spread::{Place, crowd};
use crate::scm::{Scm, Steering, storage};
use crate::tables::sequence::Sequence;

/// LIMIT: maximum number of containers that a dry run checks.
const LOOKS: usize = 50_000;
/// LIMIT: concurrent moves are limited to one per datanode, or to this number if that is more.
const MOVES_MIN: usize = 8;

/// Returns the moves that the container balancer would start now with `threshold`, without starting them.
pub(crate) async fn rehearse(scm: &Arc<Scm>, threshold: f64) -> Result<Moves> {
    let Some(leading) = scm.leadership.now() else {
        let text = "this SCM has only just become the leader; try again";
        return Err(Error::new(ErrorCode::Unavailable, text).with_retry(RetryClass::Same));
    };
    if scm.seen.lock().safe_mode.is_on() {
        return Err(Error::new(ErrorCode::SafeMode, "cannot plan replica moves while the SCM is in safe mode"));
    }
    let now = scm.env.clock.boot();
    let mut replicator = Replicator::new(scm.clone());
    replicator.moving = scm.replication.lock().moving.clone();
    {
        // Learn the tasks in flight from the datanodes' reports, as a new leader does.
        let seen = scm.seen.lock();
        replicator.in_flight.refresh(&seen.nodes, &seen.replicas, now);
    }
    let steering = Steering { balances: true, threshold, ..scm.steering().await? };
    let mut targets = Targets::new(scm.candidates(&[])?, &replicator.in_flight);
    let around = Surroundings::new(scm, leading, now, steering, &targets.nodes)?;
    // If there are many containers, check a random range of them as a sample.
    let last = Sequence::Container.last(&*scm.log.store()).map_err(storage)?;
    let after = scm.env.rng.below(last.saturating_sub(LOOKS as u64) + 1);
    let looks = Looks { ids: replicator.moving.keys().copied().collect(), step: LOOKS, after, copies: 0 };
    let mut survey = replicator.survey(around, looks).await?;
    replicator.moving = std::mem::take(&mut survey.moving);
    let mut moves =
        replicator.relocate(&mut targets, &mut survey, |replicator, wanted, Missing { shard, partial, .. }, to| {
            let Some(from) = replicator.sources(wanted, shard, to).first().copied() else { return Ok(false) };
            let ask = Ask::Copy { from: Some(from), shard: Some(shard), bytes: wanted.used, partial };
            replicator.in_flight.add(wanted.container.id, to, ask, now);
            Ok(true)
        })?;
    moves.retain(|_, moved| moved.reason == Reason::Full);
    Ok(moves)
}

impl Replicator {
    /// Starts moving replicas to better datanodes, and returns the moves that started. `replicate` is called with the
    /// replica to create and its target datanode, and returns whether the task started.
    pub(super) fn relocate(
        &mut self,
        targets: &mut Targets,
        survey: &mut Survey,
        mut ask: impl FnMut(&mut Self, &Wanted, Missing, DatanodeId) -> Result<bool>,
    ) -> Result<Moves> {
        survey.moves.sort_by_key(|(reason, _, wanted)| (*reason, wanted.container.id));
        let mean = mean_fullness(&targets.nodes);
        let mut begun = Moves::new();
        for (reason, from, wanted) in &survey.moves {
            if self.moving.len() >= MOVES_MIN.max(targets.nodes.len()) {
                break;
            }
            let (reason, from, container) = (*reason, *from, &wanted.container);
            let Some(to) = self.better(targets, mean, reason, from, wanted) else { continue };
            let shard = container.replication.scheme().map_or(0, |_| container.place(from));
            if ask(self, wanted, Missing { shard, renew: None, partial: false }, to)? {
                let moved = Move { reason, from, to, bytes: wanted.used, differs_since: None };
                self.moving.insert(container.id, moved);
                begun.insert(container.id, moved);
                targets.asked(to, &self.in_flight);
            }
        }
        Ok(begun)
    }

    /// Returns the best target among the datanodes that are an improvement over `from`. `mean` is the cluster's mean
    /// utilization.
    fn better(
        &self,
        targets: &Targets,
        mean: f64,
        reason: Reason,
        from: DatanodeId,
        wanted: &Wanted,
    ) -> Option<DatanodeId> {
        let others = wanted.container.members.iter().filter(|node| **node != from);
        let others: Vec<Place> = others.filter_map(|node| targets.place(*node)).collect();
        let here = crowd(targets.place(from)?, &others);
        let is_better = |candidate: &Candidate| {
            let there = crowd(candidate.place, &others);
            let better = match reason {
                Reason::Crowded => there < here,
                // The target must stay at or below the mean after all inbound tasks, or it would be the next source.
                Reason::Full => {
                    let coming = self.in_flight.bytes_to(candidate.id).saturating_add(wanted.used);
                    let after = candidate.fullness() + coming as f64 / candidate.capacity.max(1) as f64;
                    there <= here && after <= mean
                }
            };
            let holds = wanted.holders.iter().any(|holder| holder.node == candidate.id);
            better && !holds && self.can_take(candidate, wanted)
        };
        let rank = |candidate: &Candidate| {
            let per_mille = (candidate.fullness() * 1000.0) as u64;
            (crowd(candidate.place, &others), self.in_flight.to(candidate.id), per_mille)
        };
        targets.best(|n| self.scm.env.rng.below(n), is_better, rank)
    }
}
