//! Simulated clients. Each client runs one operation at a time, and retries it with the same sequence number on any
//! member until it gets a response.

use anyhow::Result;
use bytes::Bytes;
use ozone_common::ErrorCode;
use ozone_common::id::ClientId;
use ozone_consensus::Call;
use ozone_consensus::core::MemberId;
use ozone_consensus::group::stepped::Answer;

use super::history::Ended;
use super::role::{Command, Reply, look};
use super::world::{Event, World};

const REGISTERS: u64 = 4;
/// How long a client waits for a response before it retries.
const PATIENCE_US: u64 = 700_000;

#[derive(Clone, Copy, Debug)]
enum Operation {
    Change(Command),
    Read { register: u8 },
}

enum Waiting {
    Change(Answer<Bytes>),
    Read(Answer<()>),
}

/// An in-flight operation.
struct Doing {
    operation: Operation,
    floor: u64,
    /// The latest attempt: the member that received it, that member's incarnation, and the pending response.
    asked: Option<(MemberId, u64, Waiting)>,
    /// The time at which the latest attempt times out.
    until_us: u64,
}

pub(super) struct Client {
    id: ClientId,
    sequence: u64,
    doing: Option<Doing>,
}

impl World {
    pub(super) fn new_client(&mut self) -> Client {
        Client { id: ClientId::fresh(1_700_000_000_000, &*self.rng), sequence: 0, doing: None }
    }

    /// Makes a client start a new operation, or retry its current one if the last attempt failed or timed out.
    pub(super) fn client(&mut self, number: usize) -> Result<()> {
        let again = self.dice.between(1_000, self.client_us_max);
        self.after(again, Event::Client(number));
        let now_us = self.now_us;
        if self.clients[number].doing.as_ref().is_some_and(|doing| doing.asked.is_some() && now_us < doing.until_us) {
            return Ok(());
        }
        if self.clients[number].doing.is_none() {
            let operation = self.draw_operation();
            let floor = self.history.floor();
            let client = &mut self.clients[number];
            client.sequence += 1;
            client.doing = Some(Doing { operation, floor, asked: None, until_us: 0 });
        }
        // Real clients usually know the leader, but sometimes contact the wrong member.
        let leaders = self.leaders();
        let whom = if leaders.is_empty() || self.dice.chance(300) { self.running() } else { leaders };
        let Some(id) = self.dice.pick(&whom) else { return Ok(()) };
        let (node, client) = (&self.nodes[&id], &mut self.clients[number]);
        let (Some(member), Some(doing)) = (&node.member, &mut client.doing) else { return Ok(()) };
        let call = Call { client: client.id, sequence: client.sequence, lowest_unanswered: client.sequence };
        let waiting = match doing.operation {
            Operation::Change(command) => member.propose(Some(call), command).map(Waiting::Change),
            Operation::Read { .. } => member.read_barrier().map(Waiting::Read),
        };
        doing.asked = waiting.ok().map(|waiting| (id, node.life, waiting));
        doing.until_us = now_us + PATIENCE_US;
        self.turn(id)
    }

    fn draw_operation(&mut self) -> Operation {
        let register = self.dice.below(REGISTERS) as u8;
        self.values += 1;
        let value = self.values;
        match self.dice.below(10) {
            0..4 => Operation::Change(Command::Put { register, value }),
            // Expect a recently issued value, so that the swap sometimes succeeds.
            4..7 => {
                let expected = value - self.dice.below(value.min(6) + 1);
                Operation::Change(Command::Swap { register, expected, value })
            }
            _ => Operation::Read { register },
        }
    }

    /// Collects the responses that a member has sent to clients, and adds them to the history.
    pub(super) fn take_answers(&mut self, id: MemberId) -> Result<()> {
        for number in 0..self.clients.len() {
            let Some(doing) = &mut self.clients[number].doing else { continue };
            let Some((asked, life, waiting)) = &mut doing.asked else { continue };
            if *asked != id {
                continue;
            }
            let node = &self.nodes[&id];
            let answer = match waiting {
                Waiting::Change(answer) => answer.try_recv().map(|outcome| outcome.map(Some)),
                Waiting::Read(answer) => answer.try_recv().map(|outcome| outcome.map(|()| None)),
            };
            let answer = match answer {
                Ok(answer) => answer,
                Err(tokio::sync::oneshot::error::TryRecvError::Empty) if *life == node.life => continue,
                // The member has crashed, so the outcome is unknown and the client must retry.
                Err(_) => {
                    doing.asked = None;
                    continue;
                }
            };
            let reply = match answer {
                Ok(reply) => reply,
                Err(error) => {
                    let passes =
                        [ErrorCode::NotLeader, ErrorCode::Unavailable, ErrorCode::Overloaded, ErrorCode::DiskFull];
                    anyhow::ensure!(passes.contains(&error.code), "a client received a non-retryable error: {error}");
                    doing.asked = None;
                    continue;
                }
            };
            let (operation, floor) = (doing.operation, doing.floor);
            let ended = match (operation, reply) {
                (Operation::Change(command), Some(reply)) => {
                    let (Command::Put { register, value } | Command::Swap { register, value, .. }) = command;
                    let reply = Reply::decode(&reply).ok_or_else(|| anyhow::anyhow!("failed to decode a response"))?;
                    let wrote = reply.wrote.then_some(value);
                    Ended { register, wrote, place: reply.place, found: reply.found }
                }
                (Operation::Read { register }, None) => {
                    let Some(member) = &node.member else { continue };
                    let (found, place) = look(&*member.store(), register)?;
                    Ended { register, wrote: None, place, found }
                }
                _ => anyhow::bail!("the response to {operation:?} has the wrong type"),
            };
            self.trace.note(self.now_us, "answered", &[number as u64, ended.place, ended.found, id.0]);
            self.history.end(floor, ended)?;
            self.clients[number].doing = None;
        }
        Ok(())
    }
}
