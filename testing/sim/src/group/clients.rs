//! Simulated clients. Each client runs one operation at a time, and retries it with the same sequence number on any
//! member until it gets a response.

use anyhow::Result;
use bytes::Bytes;
use ozone_common::ErrorCode;
use ozone_common::id::ClientId;
use ozone_consensus::Call;
use ozone_consensus::core::MemberId;
use ozone_consensus::group::stepped::ReplyReceiver;

use super::cluster::{Cluster, Event};
use super::history::CompletedOperation;
use super::role::{Command, Reply, read_register};

const REGISTERS: u64 = 4;
/// How long a client waits for a response before it retries.
const RESPONSE_TIMEOUT_US: u64 = 700_000;

#[derive(Clone, Copy, Debug)]
enum Operation {
    Write(Command),
    Read { register: u8 },
}

enum PendingResponse {
    Write(ReplyReceiver<Bytes>),
    Read(ReplyReceiver<()>),
}

/// An in-flight operation.
struct PendingOperation {
    operation: Operation,
    floor: u64,
    /// The latest attempt: the member that received it, that member's incarnation, and the pending response.
    attempt: Option<(MemberId, u64, PendingResponse)>,
    /// The time at which the latest attempt times out.
    deadline_us: u64,
}

pub(super) struct Client {
    id: ClientId,
    sequence: u64,
    pending: Option<PendingOperation>,
}

impl Cluster {
    pub(super) fn new_client(&mut self) -> Client {
        Client { id: ClientId::fresh(1_700_000_000_000, &*self.env_rng), sequence: 0, pending: None }
    }

    /// Makes a client start a new operation, or retry its current one if the last attempt failed or timed out.
    pub(super) fn run_client(&mut self, number: usize) -> Result<()> {
        let delay = self.rng.between(1_000, self.client_us_max);
        self.schedule(delay, Event::Client(number));
        let now_us = self.now_us;
        if self.clients[number]
            .pending
            .as_ref()
            .is_some_and(|pending| pending.attempt.is_some() && now_us < pending.deadline_us)
        {
            return Ok(());
        }
        if self.clients[number].pending.is_none() {
            let operation = self.random_operation();
            let floor = self.history.floor();
            let client = &mut self.clients[number];
            client.sequence += 1;
            client.pending = Some(PendingOperation { operation, floor, attempt: None, deadline_us: 0 });
        }
        // Real clients usually know the leader, but sometimes contact the wrong member.
        let leaders = self.leaders();
        let targets = if leaders.is_empty() || self.rng.chance(300) { self.running() } else { leaders };
        let Some(id) = self.rng.pick(&targets) else { return Ok(()) };
        let (node, client) = (&self.nodes[&id], &mut self.clients[number]);
        let (Some(member), Some(pending)) = (&node.member, &mut client.pending) else { return Ok(()) };
        let call = Call { client: client.id, sequence: client.sequence, lowest_unanswered: client.sequence };
        let response = match pending.operation {
            Operation::Write(command) => member.propose(Some(call), command).map(PendingResponse::Write),
            Operation::Read { .. } => member.read_barrier().map(PendingResponse::Read),
        };
        pending.attempt = response.ok().map(|response| (id, node.incarnation, response));
        pending.deadline_us = now_us + RESPONSE_TIMEOUT_US;
        self.drive_member(id)
    }

    fn random_operation(&mut self) -> Operation {
        let register = self.rng.below(REGISTERS) as u8;
        self.last_value += 1;
        let value = self.last_value;
        match self.rng.below(10) {
            0..4 => Operation::Write(Command::Put { register, value }),
            // Expect a recently issued value, so that the swap sometimes succeeds.
            4..7 => {
                let expected = value - self.rng.below(value.min(6) + 1);
                Operation::Write(Command::Swap { register, expected, value })
            }
            _ => Operation::Read { register },
        }
    }

    /// Collects the responses that a member has sent to clients, and adds them to the history.
    pub(super) fn collect_responses(&mut self, id: MemberId) -> Result<()> {
        for number in 0..self.clients.len() {
            let Some(pending) = &mut self.clients[number].pending else { continue };
            let Some((target, incarnation, response)) = &mut pending.attempt else { continue };
            if *target != id {
                continue;
            }
            let node = &self.nodes[&id];
            let received = match response {
                PendingResponse::Write(receiver) => receiver.try_recv().map(|outcome| outcome.map(Some)),
                PendingResponse::Read(receiver) => receiver.try_recv().map(|outcome| outcome.map(|()| None)),
            };
            let result = match received {
                Ok(result) => result,
                Err(tokio::sync::oneshot::error::TryRecvError::Empty) if *incarnation == node.incarnation => continue,
                // The member has crashed, so the outcome is unknown and the client must retry.
                Err(_) => {
                    pending.attempt = None;
                    continue;
                }
            };
            let reply = match result {
                Ok(reply) => reply,
                Err(error) => {
                    let retryable =
                        [ErrorCode::NotLeader, ErrorCode::Unavailable, ErrorCode::Overloaded, ErrorCode::DiskFull];
                    anyhow::ensure!(
                        retryable.contains(&error.code),
                        "a client received a non-retryable error: {error}"
                    );
                    pending.attempt = None;
                    continue;
                }
            };
            let (operation, floor) = (pending.operation, pending.floor);
            let completed = match (operation, reply) {
                (Operation::Write(command), Some(reply)) => {
                    let (Command::Put { register, value } | Command::Swap { register, value, .. }) = command;
                    let reply = Reply::decode(&reply).ok_or_else(|| anyhow::anyhow!("failed to decode a response"))?;
                    let wrote = reply.wrote.then_some(value);
                    CompletedOperation { register, wrote, position: reply.position, observed: reply.observed }
                }
                (Operation::Read { register }, None) => {
                    let Some(member) = &node.member else { continue };
                    let (observed, position) = read_register(&*member.store(), register)?;
                    CompletedOperation { register, wrote: None, position, observed }
                }
                _ => anyhow::bail!("the response to {operation:?} has the wrong type"),
            };
            self.trace.record(self.now_us, "answered", &[number as u64, completed.position, completed.observed, id.0]);
            self.history.complete(floor, completed)?;
            self.clients[number].pending = None;
        }
        Ok(())
    }
}
