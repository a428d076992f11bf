//! The connections and requests of one block that is open on all members of a container.
//!
//! Memory: the chunks in flight, which are limited for each member to the datanodes' window (1 to 4 MiB) or to one chunk.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use ozone_common::replication::Replication;
use ozone_common::{Error, ErrorCode};
use ozone_proto::common::v1::{Durability, Media};
use ozone_proto::datanode::v1::{AbandonBlock, FinishBlock, OpenBlock, Request, WriteChunk, request, response};
use ozone_rpc::data::{Connection, ConnectionClass, Payload, PendingResponse};
use parking_lot::Mutex;
use tokio::task::unconstrained;
use tokio::time::{Instant, timeout_at};

use super::attempts::Attempts;
use super::pace::{Limits, Pace, Verdict};
use super::{FailureCause, failure_cause};
use crate::client::Client;
use crate::context::CallContext;
use crate::lease::{BlockLease, SizeClass};

const CLASS: ConnectionClass = ConnectionClass::Streaming;

struct Call {
    started: Instant,
    length: usize,
    response: PendingResponse,
}

struct Member {
    /// `None` once the member has failed.
    connection: Option<Arc<Connection>>,
    /// The unanswered requests, oldest first.
    calls: VecDeque<Call>,
    /// The bytes that were sent, and acknowledged.
    sent: u64,
    acknowledged: u64,
}

/// An open block. Dropping it abandons the block, which the datanodes would otherwise keep open.
pub(super) struct Pipeline {
    pub client: Client,
    pub ctx: CallContext,
    pub lease: BlockLease,
    replication: Replication,
    /// The members that have failed, by their position in the container.
    pub failed: Vec<(usize, Error)>,
    /// Those of them that were only slow. The SCM must keep them, or the container's other blocks would lose a replica.
    pub left_behind: Vec<usize>,
    pub pace: Pace,
    members: Vec<Member>,
    /// Maximum number of unacknowledged bytes per member.
    window: u64,
    /// Whether a member has lagged for which the OM may have an alternative.
    has_lagged: bool,
    /// The earliest time at which to look for a container without a slow member, or `None` if the block cannot move.
    pub search_at: Option<Instant>,
    /// Whether the surviving members have finished or sealed the block.
    pub is_final: bool,
    /// Whether another writer may need the data. A drop then finishes the block, so that no datanode discards it.
    pub is_kept: bool,
}

/// Abandons a block on drop, on every datanode that was sent its open request.
///
/// This includes datanodes that have not responded yet, because an open block delays the close of its container. The
/// guard is cleared once all datanodes have opened the block.
struct AbandonGuard {
    request: Request,
    connections: Mutex<Vec<Arc<Connection>>>,
}

impl Drop for AbandonGuard {
    fn drop(&mut self) {
        self.connections.get_mut().iter().for_each(|connection| connection.notify(&self.request));
    }
}

fn abandon_request(ctx: &CallContext, lease: &BlockLease) -> Request {
    new_request(ctx, request::Op::AbandonBlock(AbandonBlock { block: lease.block.get() }))
}

pub(super) fn new_request(ctx: &CallContext, op: request::Op) -> Request {
    Request { request_id: ctx.id().to_owned(), op: Some(op) }
}

impl Pipeline {
    /// Opens a new block, trying other containers until the context's deadline.
    pub async fn open(
        client: &Client,
        ctx: &CallContext,
        replication: Replication,
        durability: Durability,
    ) -> Result<Self, Error> {
        let inner = &client.inner;
        let mut attempts = Attempts::new(client, ctx, (replication, SizeClass::Large), CLASS);
        loop {
            let lease = attempts.lease().await?;
            let open = OpenBlock {
                block: lease.block.get(),
                epoch: lease.epoch,
                token: Some(lease.token.clone()),
                durability: durability as i32,
                members: lease.members.to_vec(),
                media: Media::from(replication.media) as i32,
                new_shard: None,
            };
            let request = new_request(ctx, request::Op::OpenBlock(open));
            let deadline = Pace::transport_deadline(client);
            let guard = AbandonGuard { request: abandon_request(ctx, &lease), connections: Mutex::default() };
            let lane = attempts.lane(&lease);
            let opening = lease.replicas.iter().map(async |target| {
                let connection = inner.data.connection(target, lane, deadline).await?;
                guard.connections.lock().push(connection.clone());
                let call = connection.call(&request, Bytes::new(), deadline);
                let (response, _) = inner.data.unless_down(&connection, call).await?;
                match response.op {
                    Some(response::Op::BlockOpened(opened)) => Ok((connection, opened.window_bytes)),
                    _ => Err(Error::internal(format!("{target}: the response to OpenBlock has an unexpected type"))),
                }
            });
            match attempts.gather(&lease, 0, opening.collect()).await {
                Ok(opened) => {
                    guard.connections.lock().clear();
                    return Ok(Self::new(client, ctx, replication, lease, opened));
                }
                Err(failed) => {
                    drop(guard);
                    attempts.wait_to_retry(&lease, failed).await?;
                }
            }
        }
    }

    fn new(
        client: &Client,
        ctx: &CallContext,
        replication: Replication,
        lease: BlockLease,
        opened: Vec<(Arc<Connection>, u32)>,
    ) -> Self {
        let tuning = &client.inner.tuning;
        let limits = Limits {
            lag: tuning.late_replica.duration(),
            stall: tuning.late_finish.duration(),
            needed: lease.min_replicas,
            timeout: tuning.step_timeout.duration(),
        };
        let member =
            |(connection, _)| Member { connection: Some(connection), calls: VecDeque::new(), sent: 0, acknowledged: 0 };
        Self {
            client: client.clone(),
            ctx: ctx.clone(),
            failed: Vec::new(),
            left_behind: Vec::new(),
            pace: Pace::new(client, &lease.replicas, client.inner.data.lane(CLASS, lease.block.get()), limits),
            window: opened.iter().map(|(_, window)| u64::from(*window)).min().unwrap_or(0),
            members: opened.into_iter().map(member).collect(),
            has_lagged: false,
            search_at: Some(Instant::now()),
            replication,
            is_final: false,
            is_kept: false,
            lease,
        }
    }

    /// Returns the positions of the members that have not failed.
    pub fn survivors(&self) -> Vec<usize> {
        (0..self.members.len()).filter(|member| self.members[*member].connection.is_some()).collect()
    }

    /// Returns whether further data belongs in another block, because a member has failed or is far too slow.
    pub fn should_end(&self) -> bool {
        !self.failed.is_empty() || self.has_lagged
    }

    /// Returns the number of bytes that every member has acknowledged.
    pub fn acknowledged(&self) -> u64 {
        self.members.iter().map(|member| member.acknowledged).min().unwrap_or(0)
    }

    /// Returns whether all requests have been answered.
    pub fn is_idle(&self) -> bool {
        self.members.iter().all(|member| member.calls.is_empty())
    }

    /// Appends a chunk to the block of `member`, once it fits in the window. Does nothing if the member has failed.
    ///
    /// Not cancel-safe. After a cancellation, drop the pipeline.
    pub async fn send_chunk(&mut self, member: usize, payload: Payload, crcs: &[u32]) {
        let length = payload.len() as u64;
        let window = self.window;
        let is_full = |state: &Member| !state.calls.is_empty() && state.sent - state.acknowledged + length > window;
        while is_full(&self.members[member]) {
            self.next_response().await;
        }
        let chunk =
            WriteChunk { block: self.lease.block.get(), offset: self.members[member].sent, crcs: crcs.to_vec() };
        self.members[member].sent += length;
        self.send(member, request::Op::WriteChunk(chunk), payload).await;
    }

    async fn send(&mut self, member: usize, op: request::Op, payload: Payload) {
        let Some(connection) = self.members[member].connection.clone() else { return };
        let request = new_request(&self.ctx, op);
        let started = Instant::now();
        let length = payload.len();
        // Sending waits for the connection's credit, which runs out if the datanode stalls.
        let mut sending = pin!(connection.send(&request, payload, Pace::transport_deadline(&self.client)));
        while self.members[member].connection.is_some() {
            self.pace.start(member, started, length);
            tokio::select! {
                biased;
                sent = &mut sending => return match sent {
                    Ok(response) => self.members[member].calls.push_back(Call { started, length, response }),
                    Err(error) => self.fail(member, error),
                },
                () = self.next_response() => {}
            }
        }
    }

    /// Waits until a response has been processed, or the members have been checked. cancel-safe.
    pub async fn next_response(&mut self) {
        // A timeout only means that the check is due. The task's budget must not hide a response from that check.
        let _due = timeout_at(self.pace.next_check(), unconstrained(poll_fn(|cx| self.poll_responses(cx)))).await;
        for (member, verdict) in self.pace.check() {
            if verdict == Verdict::Stalled {
                let error = self.pace.time_out(member);
                self.fail(member, error);
                continue;
            }
            if verdict != Verdict::Silent {
                self.pace.avoid(member);
                self.has_lagged |= !self.lease.tolerated.contains(&self.lease.replicas[member].datanode);
            }
            // Boxed, to keep the rarely used state out of every write's future.
            Box::pin(self.probe(member)).await;
            if verdict == Verdict::Slow {
                Box::pin(self.leave_if_possible(member)).await;
            }
        }
    }

    /// Returns whether the block could move to a container that has all members, but neither `slow` nor a datanode
    /// that has failed here. cancel-safe.
    pub async fn has_alternative(&self, slow: Option<usize>) -> bool {
        let faulty = self.failed.iter().filter(|(_, error)| failure_cause(error) != FailureCause::Container);
        let members = faulty.map(|(member, _)| *member).chain(slow);
        let unwanted = Vec::from_iter(members.map(|member| self.lease.members[member].clone()));
        let class = (self.replication, SizeClass::Large);
        let count = self.replication.replicas();
        self.search_at.is_some() && self.client.alternative_lease(&self.ctx, class, count, &unwanted).await.is_some()
    }

    /// Stops waiting for a slow member, if the block can move to a container without it. cancel-safe.
    async fn leave_if_possible(&mut self, member: usize) {
        let Some(search_at) = self.search_at.as_mut().filter(|at| **at <= Instant::now()) else { return };
        *search_at = Instant::now() + self.client.inner.tuning.late_finish.duration();
        if self.has_alternative(Some(member)).await && self.members[member].connection.is_some() {
            let text = format!("{}: it is far slower than the other datanodes", self.lease.replicas[member]);
            self.fail(member, Error::new(ErrorCode::Overloaded, text));
            self.left_behind.push(member);
        }
    }

    /// Returns whether no member has failed except by being left behind.
    pub fn has_only_slow_failures(&self) -> bool {
        self.failed.len() == self.left_behind.len()
    }

    /// Drops a member whose connection has long been silent, if its host is down.
    async fn probe(&mut self, member: usize) {
        let Some(connection) = self.members[member].connection.clone() else { return };
        let before = connection.last_progress();
        if before.elapsed() >= self.pace.limits.stall
            && let Err(error) = self.client.inner.data.probe(&connection).await
            && connection.last_progress() == before
        {
            self.fail(member, error);
        }
    }

    /// Processes the responses that have arrived, without waiting.
    pub fn process_responses(&mut self) {
        let _any = self.poll_responses(&mut Context::from_waker(Waker::noop()));
    }

    /// Processes the responses that have arrived. Returns `Ready` if there were any.
    fn poll_responses(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let mut outcome = Poll::Pending;
        for index in 0..self.members.len() {
            while let Some(call) = self.members[index].calls.front_mut()
                && let Poll::Ready(response) = call.response.poll(cx)
            {
                outcome = Poll::Ready(());
                let length = call.length as u64;
                let member = &mut self.members[index];
                member.calls.pop_front();
                match response {
                    Ok(_) => {
                        member.acknowledged += length;
                        self.pace.succeed(index, member.calls.front().map(|next| (next.started, next.length)));
                    }
                    Err(error) => self.fail(index, error),
                }
            }
        }
        outcome
    }

    /// Waits until all requests are answered, or their members have failed. cancel-safe.
    pub async fn drain(&mut self) {
        while !self.is_idle() {
            self.next_response().await;
        }
    }

    /// Like [`Pipeline::drain`], but waits at most `slow_finish_timeout`. The other members must not keep the block open
    /// for as long as a slow one needs, because a container that is closing discards an idle block.
    pub async fn drain_briefly(&mut self) {
        let deadline = Instant::now() + self.client.inner.tuning.late_finish.duration();
        while !self.is_idle() && Instant::now() < deadline {
            self.next_response().await;
        }
    }

    /// Makes the block durable and readable on the surviving members, each with the bytes that it was sent.
    pub async fn finish(&mut self) {
        let block = self.lease.block.get();
        self.end(|length| request::Op::FinishBlock(FinishBlock { block, length })).await;
    }

    /// Sends each surviving member the request that `op` builds from its length, and waits for all responses.
    pub async fn end(&mut self, op: impl Fn(u64) -> request::Op) {
        let tuning = &self.client.inner.tuning;
        let sync = tuning.late_finish.duration();
        let step = tuning.step_timeout.duration();
        self.pace.limits = Limits { stall: sync, timeout: step + sync, ..self.pace.limits };
        let mut members = self.survivors();
        // Sending to a member with a backlog may have to wait.
        members.sort_by_key(|member| self.members[*member].calls.len());
        for member in members {
            let op = op(self.members[member].sent);
            self.send(member, op, Payload::default()).await;
        }
        self.drain().await;
        self.is_final = true;
    }

    fn fail(&mut self, member: usize, error: Error) {
        if failure_cause(&error) == FailureCause::Overload {
            self.pace.avoid(member);
        }
        self.abandon(member);
        self.failed.push((member, error));
    }

    /// Removes a member from the write, and abandons the block on it.
    pub fn abandon(&mut self, member: usize) {
        self.members[member].calls.clear();
        self.pace.remove(member);
        if let Some(connection) = self.members[member].connection.take() {
            connection.notify(&abandon_request(&self.ctx, &self.lease));
        }
    }

    /// Returns the IDs of the failed members from the `first`th on, and the text of the last error.
    pub fn describe_failures(&self, first: usize) -> (Vec<Bytes>, String) {
        let ids = self.failed.iter().skip(first).map(|(member, _)| self.lease.members[*member].clone()).collect();
        (ids, self.failed.last().map(|(_, error)| error.to_string()).unwrap_or_default())
    }

    /// Returns a context with the timeout of one step.
    pub fn step_context(&self) -> CallContext {
        self.ctx.renewed(self.client.inner.tuning.step_timeout.duration())
    }
}

impl Drop for Pipeline {
    fn drop(&mut self) {
        for Member { connection, sent, .. } in self.members.iter().filter(|_| !self.is_final) {
            let Some(connection) = connection else { continue };
            if self.is_kept {
                let finish = FinishBlock { block: self.lease.block.get(), length: *sent };
                connection.notify(&new_request(&self.ctx, request::Op::FinishBlock(finish)));
            }
            // This has no effect on a block that was finished.
            connection.notify(&abandon_request(&self.ctx, &self.lease));
        }
    }
}
