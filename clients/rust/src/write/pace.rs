//! Tells a datanode that is slow or has stopped from one that is only as busy as the others.
//!
//! The verdicts compare a datanode with the other members of the same block, and never with a fixed rate:
//!
//! | Verdict | The datanode | The writer |
//! | --- | --- | --- |
//! | [`Verdict::Lagging`] | takes many times as long as the others | finishes its requests, and avoids it |
//! | [`Verdict::Silent`] | makes no progress, which the load may explain | checks that its host is up |
//! | [`Verdict::Stalled`] | makes no or hardly any progress while the others do | gives up on it |
//!
//! Progress is that of the connection, in bytes, so a full link never looks like a stall. Busy disks do cause pauses,
//! so the limit for a stall grows with the pauses after which datanodes have recently recovered.

use std::sync::Arc;
use std::time::Duration;

use ozone_common::{Error, ErrorCode};
use ozone_rpc::data::{ConnectionClass, Target};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::client::Client;
use crate::config::{REQUEST_STEPS_MAX, Tuning};

/// A datanode lags if it takes this many times as long as its peers. A writer's whole window queues at the member that
/// is slowest by a little, so the latencies differ four times as much as the rates.
const LAG_FACTOR: u32 = 16;
/// It also lags if the others have had nothing to do for this many times as long as their requests took.
const TRAIL_FACTOR: u32 = 2;
/// The load can explain a pause of this many times the longest recent pause, and of as many requests to a peer.
const PAUSE_FACTOR: u32 = 8;
/// In an idle cluster, a replica of a large block has stalled after this many times the limit for lagging.
const STALL_LAGS: u32 = 5;
/// LIMIT: load extends the time without progress to at most this many steps.
const IDLE_STEPS_MAX: u32 = 4;
/// LIMIT: load extends the wait for a member that crawls to at most this many steps.
const CRAWL_STEPS_MAX: u32 = 8;
/// A shorter request may wait behind another block's chunk, so only a long wait says anything about the link.
const CHUNK_LENGTH_MIN: usize = 256 << 10;
/// How long a pause counts as recent.
const PAUSE_TTL: Duration = Duration::from_secs(30);
/// The members are checked this many times within the shortest limit.
const CHECKS_PER_LIMIT: u32 = 8;

/// The longest recent time without progress after which a datanode still completed a write of this client.
#[derive(Default)]
pub(crate) struct Pauses(Mutex<Option<(Duration, Instant)>>);

impl Pauses {
    fn longest(&self) -> Duration {
        self.0.lock().filter(|(_, at)| at.elapsed() < PAUSE_TTL).map_or(Duration::ZERO, |(pause, _)| pause)
    }

    fn record(&self, pause: Duration) {
        if pause >= self.longest() {
            *self.0.lock() = Some((pause, Instant::now()));
        }
    }
}

/// The limits for one kind of request while the cluster is idle.
#[derive(Clone, Copy, Debug)]
pub(super) struct Limits {
    /// How far a member may fall behind its peers before it lags.
    pub lag: Duration,
    /// How long a member may make no progress while `needed` others do.
    pub stall: Duration,
    pub needed: usize,
    /// How long a member may make no progress at all.
    pub timeout: Duration,
}

impl Limits {
    /// Returns the stall that a replica of a large block is allowed. A large transfer loses little by waiting, and
    /// causes pauses itself.
    pub fn stall_of_large_block(tuning: &Tuning) -> Duration {
        tuning.late_finish.duration().min(tuning.late_replica.duration() * STALL_LAGS)
    }
}

/// What is wrong with a member.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Verdict {
    Lagging,
    Silent,
    Stalled,
}

/// A request: the bytes that it carries, and the time that it took or has taken so far.
#[derive(Clone, Copy, Debug)]
struct Sample {
    length: usize,
    time: Duration,
}

/// The oldest unanswered request to a member, as of the last check.
#[derive(Clone, Copy, Debug)]
struct Wait {
    since: Instant,
    request: Sample,
    /// The time without progress, and its maximum so far.
    idle: Duration,
    idle_max: Duration,
    /// The longest time in which the connection has completed no transfer.
    transfer_max: Duration,
    /// The time in which no member has answered a request.
    quiet: Duration,
}

impl Wait {
    fn new((since, length): (Instant, usize)) -> Self {
        let zero = Duration::ZERO;
        Self {
            since,
            request: Sample { length, time: zero },
            idle: zero,
            idle_max: zero,
            transfer_max: zero,
            quiet: zero,
        }
    }
}

#[derive(Clone, Copy, Default, Debug)]
struct Member {
    /// Its last request that succeeded, and the last one that was not much shorter than those before it.
    last: Option<(Sample, Instant)>,
    last_chunk: Option<Sample>,
    wait: Option<Wait>,
}

impl Member {
    /// Returns the time that it needs for a request of about `length` bytes, if that is known.
    fn time_for(&self, length: usize) -> Option<Duration> {
        let samples = [self.last.map(|(sample, _)| sample), self.last_chunk, self.wait.map(|wait| wait.request)];
        samples.into_iter().flatten().filter(|sample| sample.length >= length / 2).map(|sample| sample.time).max()
    }
}

/// Returns the time that `peers` need for a request of about `length` bytes, if that is known for most of them. It is
/// the median, because a replica on the writer's own host is always fast.
fn median_time(peers: &[Member], length: usize) -> Option<Duration> {
    let mut times: Vec<Duration> = peers.iter().filter_map(|peer| peer.time_for(length)).collect();
    times.sort_unstable();
    times.get(times.len() / 2).copied().filter(|_| times.len() > peers.len() / 2)
}

/// Judges one of `members`, of which the failed ones are `None`. `patience` is the stall that the load can explain,
/// and `crawl_max` the longest wait for a member that crawls.
fn judge(
    members: &[Option<Member>],
    index: usize,
    limits: Limits,
    patience: Duration,
    crawl_max: Duration,
) -> Option<Verdict> {
    let Wait { request, idle, transfer_max, quiet, .. } = members[index]?.wait?;
    let peers: Vec<Member> =
        members.iter().enumerate().filter(|(other, _)| *other != index).filter_map(|(_, peer)| *peer).collect();
    let moving: Vec<Member> =
        peers.iter().filter(|peer| peer.wait.is_none_or(|wait| wait.idle <= idle / 2)).copied().collect();
    let (median, is_expendable) = (median_time(&peers, request.length), moving.len() >= limits.needed);
    let stall_beside = |peer_time: Duration| limits.stall.max(patience) + peer_time * PAUSE_FACTOR;
    let has_stopped = is_expendable && idle >= stall_beside(median_time(&moving, request.length).unwrap_or_default());
    // A long queue is no reason to give up while it moves. It crawls if a single transfer has taken far longer than the
    // others needed for a chunk and its queue. An occasional completion then does not restart the wait.
    let margin = if request.length >= CHUNK_LENGTH_MIN { limits.stall } else { limits.timeout.max(limits.stall) };
    let crawls_beside = |chunk_time: Duration| {
        transfer_max >= margin.max(patience) + chunk_time && request.time >= stall_beside(chunk_time).min(crawl_max)
    };
    let chunk_time = median_time(&peers, request.length.max(CHUNK_LENGTH_MIN));
    let is_crawling = peers.len() >= limits.needed && chunk_time.is_some_and(crawls_beside);
    let is_last = peers.iter().all(|peer| peer.wait.is_none());
    let lags_behind = |peer_time: Duration| {
        request.time >= limits.lag + peer_time * LAG_FACTOR || is_last && quiet >= limits.lag + peer_time * TRAIL_FACTOR
    };
    if has_stopped || is_crawling || idle >= limits.timeout.max(patience) {
        Some(Verdict::Stalled)
    } else if median.is_some_and(lags_behind) {
        Some(Verdict::Lagging)
    } else {
        (is_expendable && idle >= limits.stall).then_some(Verdict::Silent)
    }
}

/// Follows the requests to the members of one block.
pub(super) struct Pace {
    client: Client,
    targets: Arc<[Target]>,
    class: ConnectionClass,
    pub limits: Limits,
    members: Vec<Option<Member>>,
    checked_at: Instant,
}

impl Pace {
    pub fn new(client: &Client, targets: &Arc<[Target]>, class: ConnectionClass, limits: Limits) -> Self {
        let members = vec![Some(Member::default()); targets.len()];
        Self { client: client.clone(), targets: targets.clone(), class, limits, members, checked_at: Instant::now() }
    }

    /// Returns a deadline for the block transport that the verdicts always precede.
    pub fn transport_deadline(client: &Client) -> Instant {
        Instant::now() + client.inner.tuning.step_timeout.duration() * 2 * REQUEST_STEPS_MAX
    }

    /// Records that a request of `length` bytes to `member` has started.
    pub fn start(&mut self, member: usize, at: Instant, length: usize) {
        if let Some(member) = &mut self.members[member] {
            member.wait.get_or_insert_with(|| Wait::new((at, length)));
        }
    }

    /// Records that the oldest request to `member` has succeeded. `next` is the start and length of the following one.
    pub fn succeed(&mut self, member: usize, next: Option<(Instant, usize)>) {
        if let Some(member) = &mut self.members[member]
            && let Some(Wait { since, request, idle_max, transfer_max, .. }) =
                std::mem::replace(&mut member.wait, next.map(Wait::new))
        {
            let now = Instant::now();
            let sample = Sample { time: now - since, ..request };
            member.last = Some((sample, now));
            if let Some(next) = &mut member.wait {
                // It has waited in the same queue.
                next.transfer_max = transfer_max.min(now - next.since);
            }
            if member.last_chunk.is_none_or(|chunk| request.length >= chunk.length / 2) {
                member.last_chunk = Some(sample);
            }
            if !idle_max.is_zero() {
                self.client.inner.pauses.record(idle_max);
            }
        }
    }

    /// Stops following a member that has failed.
    pub fn remove(&mut self, member: usize) {
        self.members[member] = None;
    }

    fn wait(&self, member: usize) -> Option<Wait> {
        self.members[member]?.wait
    }

    /// Returns when [`Pace::check`] is due.
    pub fn next_check(&self) -> Instant {
        let shortest = self.limits.lag.min(self.limits.stall).min(self.limits.timeout);
        self.checked_at + (shortest / CHECKS_PER_LIMIT).max(Duration::from_millis(1))
    }

    /// Returns the members that lag or have stalled, if a check is due.
    pub fn check(&mut self) -> Vec<(usize, Verdict)> {
        let (now, inner) = (Instant::now(), &self.client.inner);
        if now < self.next_check() {
            return Vec::new();
        }
        self.checked_at = now;
        let answered_at = self.members.iter().flatten().filter_map(|member| Some(member.last?.1)).max();
        for (member, target) in self.members.iter_mut().zip(self.targets.iter()) {
            let Some(Member { last, wait: Some(wait), .. }) = member else { continue };
            let since = last.map_or(wait.since, |(_, at)| at.max(wait.since));
            let connection = inner.data.connected(target, self.class);
            wait.request.time = now - wait.since;
            wait.quiet = now - answered_at.map_or(since, |at| at.max(since));
            wait.idle = connection.as_ref().map_or(now - since, |connection| connection.idle_time(since));
            wait.idle_max = wait.idle_max.max(wait.idle);
            let completed_at = connection.map_or(since, |connection| connection.last_completion().max(since));
            wait.transfer_max = wait.transfer_max.max(now.saturating_duration_since(completed_at));
        }
        let step = inner.tuning.step_timeout.duration();
        let mut patience = (inner.pauses.longest() * PAUSE_FACTOR).min(step * IDLE_STEPS_MAX);
        if inner.slow.now().len() > 1 {
            // If several datanodes fall behind, the cause is the load, so a small block waits as long as a large one.
            patience = patience.max(Limits::stall_of_large_block(&inner.tuning));
        }
        let has_spare = self.members.iter().flatten().count() > self.limits.needed;
        let verdict = |index: usize| match self.wait(index) {
            Some(wait) if wait.request.time >= step * REQUEST_STEPS_MAX => Some(Verdict::Stalled),
            _ => match judge(&self.members, index, self.limits, patience, step * CRAWL_STEPS_MAX) {
                // Another block has already waited in vain for this datanode.
                Some(Verdict::Lagging) if has_spare && inner.excluded.contains(self.targets[index].datanode) => {
                    Some(Verdict::Stalled)
                }
                verdict => verdict,
            },
        };
        (0..self.members.len()).filter_map(|index| Some((index, verdict(index)?))).collect()
    }

    /// Makes the client's new blocks avoid `member`, as long as other datanodes can store all their replicas.
    pub fn avoid(&self, member: usize) {
        let (inner, target) = (&self.client.inner, &self.targets[member]);
        if !inner.slow.contains(target.datanode) {
            metrics::counter!("ozone_client_slow_datanodes_total").increment(1);
            tracing::info!(
                datanode = %target.datanode, host = &*target.host,
                "a datanode is far slower than the others; preferring them for a while"
            );
        }
        inner.slow.add(target.datanode);
    }

    /// Gives up on a member that has stalled, and returns the error of its request.
    pub fn time_out(&mut self, member: usize) -> Error {
        let (age, idle) = self.wait(member).map(|wait| (wait.request.time, wait.idle)).unwrap_or_default();
        self.remove(member);
        let (inner, target) = (&self.client.inner, &self.targets[member]);
        if idle >= inner.tuning.late_finish.duration().min(self.limits.timeout)
            && let Some(connection) = inner.data.connected(target, self.class)
        {
            connection.close_if_idle_since(self.checked_at - idle);
        }
        let text = format!("{target}: timed out after {age:.1?}, of which the last {idle:.1?} brought no progress");
        Error::new(ErrorCode::DeadlineExceeded, text)
    }
}

#[cfg(test)]
mod tests {
    use super::Verdict::{Lagging, Silent, Stalled};
    use super::*;

    #[test]
    fn only_a_member_that_is_unlike_its_peers_is_blamed() {
        let ms = Duration::from_millis;
        let (sample, now) = (|length, time| Sample { length, time: ms(time) }, Instant::now());
        let done_with = |length, time| Some(Member { last_chunk: Some(sample(length, time)), ..Member::default() });
        let done = |time| done_with(1 << 20, time);
        let sending = |length, time, idle, transfer_max| {
            let (request, idle, transfer_max) = (sample(length, time), ms(idle), ms(transfer_max));
            Some(Member {
                wait: Some(Wait { request, idle, transfer_max, ..Wait::new((now, 0)) }),
                ..Member::default()
            })
        };
        let crawling = |time, idle, transfer_max| sending(1 << 20, time, idle, transfer_max);
        let trailing = |quiet| {
            let wait = Wait { request: sample(0, 60_000), quiet: ms(quiet), ..Wait::new((now, 0)) };
            Some(Member { wait: Some(wait), ..Member::default() })
        };
        let waiting = |time, idle| crawling(time, idle, idle);
        let limits = Limits { lag: ms(1000), stall: ms(5000), needed: 2, timeout: ms(30_000) };
        for (case, members, patience, expected) in [
            ("all links are full", [waiting(90_000, 200), waiting(20_000, 100), done(9000)], 0, None),
            ("only the local replica is fast", [waiting(9000, 200), waiting(8000, 100), done(1)], 0, None),
            ("the busiest datanode", [waiting(4000, 200), done(300), done(1)], 0, None),
            ("the queue forms at one datanode", [waiting(60_000, 200), done(300), done(1)], 0, Some(Lagging)),
            ("a far slower link", [crawling(10_000, 200, 10_000), done(300), done(1)], 0, Some(Stalled)),
            ("a small share of a full link", [crawling(60_000, 200, 60_000), done(9000), done(1)], 0, None),
            ("a queue that hardly moves", [crawling(77_000, 200, 14_000), done(9000), done(1)], 0, Some(Stalled)),
            ("a queue that moves slowly", [crawling(77_000, 200, 13_000), done(9000), done(1)], 0, None),
            ("the queue of a busy disk", [crawling(99_000, 200, 20_000), done(9000), done(1)], 24_000, None),
            ("the others had less to store", [crawling(60_000, 200, 60_000), done_with(9, 1), done(1)], 0, None),
            ("behind another block's chunk", [sending(0, 9000, 200, 9000), done(50), done(1)], 0, Some(Lagging)),
            ("behind chunks that crawl", [sending(0, 31_000, 200, 31_000), done(50), done(1)], 0, Some(Stalled)),
            ("no chunk to compare with", [sending(0, 99_000, 200, 99_000), done_with(9, 9000), done(1)], 0, None),
            ("a crawl under load", [crawling(240_000, 200, 55_000), done(50_000), done(1)], 0, Some(Stalled)),
            ("all are as slow", [crawling(500_000, 200, 500_000); 3], 0, None),
            ("the last of a busy round", [trailing(18_000), done(9000), done(1)], 0, None),
            ("the others have long finished", [trailing(19_000), done(9000), done(1)], 0, Some(Lagging)),
            ("a short pause", [waiting(900, 900), done(1), done(1)], 0, None),
            ("a longer pause", [waiting(4900, 4900), done(1), done(1)], 0, Some(Lagging)),
            ("a dead host", [waiting(5008, 5008), done(1), done(1)], 0, Some(Stalled)),
            ("a dead host beside full links", [waiting(50_000, 5000), waiting(40_000, 10), done(1)], 0, Some(Silent)),
            ("the first long sync of a busy disk", [waiting(9000, 9000), done(900), done(700)], 0, Some(Silent)),
            ("the disks are busy", [waiting(9000, 9000), done(3000), done(4000)], 24_000, Some(Silent)),
            ("a needed member pauses", [waiting(29_000, 29_000), waiting(29_000, 28_000), done(1)], 0, None),
            ("the last member pauses", [waiting(29_000, 29_000), None, None], 0, None),
            ("all have stopped", [waiting(30_000, 30_000); 3], 0, Some(Stalled)),
            ("all are very busy", [waiting(30_000, 30_000); 3], 80_000, None),
            ("no request", [done(90_000), done(1), done(1)], 0, None),
        ] {
            assert_eq!(judge(&members, 0, limits, ms(patience), ms(240_000)), expected, "{case}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_longest_pause_counts_until_it_expires() {
        let (pauses, seconds) = (Pauses::default(), Duration::from_secs);
        [2, 5, 3].into_iter().for_each(|pause| pauses.record(seconds(pause)));
        assert_eq!(pauses.longest(), seconds(5));
        tokio::time::sleep(PAUSE_TTL).await;
        pauses.record(seconds(1));
        assert_eq!(pauses.longest(), seconds(1));
    }
}
