//! Clients: each has one operation at a time and repeats it under its number, at any member, until it is answered.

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
/// How long a client waits for an answer before it asks somebody else.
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

/// An operation under way.
struct Doing {
    operation: Operation,
    floor: u64,
    /// Where it was asked last, and in which life of that member.
    asked: Option<(MemberId, u64, Waiting)>,
    /// Until when an answer is waited for.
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

    /// A client begins something, or asks again for what it did not get.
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
        // Mostly the leader, as clients learn; now and then anybody, as clients err.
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
            // What it expects is what somebody wrote lately, if it is lucky.
            4..7 => {
                let expected = value - self.dice.below(value.min(6) + 1);
                Operation::Change(Command::Swap { register, expected, value })
            }
            _ => Operation::Read { register },
        }
    }

    /// Takes the answers that a member gave.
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
                // The member is gone: nobody knows whether it had effect.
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
                    anyhow::ensure!(passes.contains(&error.code), "a client was refused for good: {error}");
                    doing.asked = None;
                    continue;
                }
            };
            let (operation, floor) = (doing.operation, doing.floor);
            let ended = match (operation, reply) {
                (Operation::Change(command), Some(reply)) => {
                    let (Command::Put { register, value } | Command::Swap { register, value, .. }) = command;
                    let reply = Reply::decode(&reply).ok_or_else(|| anyhow::anyhow!("an answer does not read"))?;
                    let wrote = reply.wrote.then_some(value);
                    Ended { register, wrote, place: reply.place, found: reply.found }
                }
                (Operation::Read { register }, None) => {
                    let Some(member) = &node.member else { continue };
                    let (found, place) = look(&*member.store(), register)?;
                    Ended { register, wrote: None, place, found }
                }
                _ => anyhow::bail!("the answer to {operation:?} is another's"),
            };
            self.trace.note(self.now_us, "answered", &[number as u64, ended.place, ended.found, id.0]);
            self.history.end(floor, ended)?;
            self.clients[number].doing = None;
        }
        Ok(())
    }
}
