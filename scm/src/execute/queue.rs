//! Queues of commands to datanodes, with one bounded queue per heartbeat stream.
//!
//! A command is dropped if its queue is full or absent. This is harmless, because the task that sent the command
//! derives it again from the current state, such as a replica that is still open or an unacknowledged transaction.

use std::collections::BTreeMap;

use metrics::{Counter, counter};
use ozone_common::id::DatanodeId;
use ozone_proto::scm::v1::{NodeCommand, node_command::Command};
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tonic::Status;

/// LIMIT: maximum number of queued commands per datanode.
pub const COMMANDS_MAX: usize = 1024;

/// An item of a datanode's command stream.
pub type Outgoing = Result<NodeCommand, Status>;

/// The command queues of all connected datanodes.
pub struct Queues {
    queues: Mutex<BTreeMap<DatanodeId, (u64, mpsc::Sender<Outgoing>)>>,
    dropped: Counter,
}

impl Default for Queues {
    fn default() -> Self {
        Self { queues: Mutex::default(), dropped: counter!("ozone_scm_node_commands_dropped_total") }
    }
}

impl Queues {
    /// Registers the queue of a new stream. Any older queue of the datanode is dropped, which ends its stream.
    pub fn open(&self, node: DatanodeId, stream: u64, queue: mpsc::Sender<Outgoing>) {
        self.queues.lock().insert(node, (stream, queue));
    }

    /// Removes the queue of a stream that has ended, unless a newer stream has replaced it.
    pub fn close(&self, node: DatanodeId, stream: u64) {
        let mut queues = self.queues.lock();
        if queues.get(&node).is_some_and(|(current, _)| *current == stream) {
            queues.remove(&node);
        }
    }

    /// Queues a command for a datanode. Returns false if the command was dropped.
    pub fn send(&self, node: DatanodeId, term: u64, command: Command) -> bool {
        let queues = self.queues.lock();
        let Some((_, queue)) = queues.get(&node) else { return false };
        let sent = queue.try_send(Ok(NodeCommand { term, command: Some(command) })).is_ok();
        if !sent {
            self.dropped.increment(1);
        }
        sent
    }

    /// Returns the ID of a datanode's stream if the datanode is connected.
    pub fn stream(&self, node: DatanodeId) -> Option<u64> {
        self.queues.lock().get(&node).map(|(stream, _)| *stream)
    }

    /// Returns the connected datanodes, each with the ID of its stream.
    pub fn nodes(&self) -> Vec<(DatanodeId, u64)> {
        self.queues.lock().iter().map(|(node, (stream, _))| (*node, *stream)).collect()
    }
}

#[cfg(test)]
mod tests {
    use ozone_proto::scm::v1::SendFullReport;

    use super::*;

    #[tokio::test]
    async fn full_queue_drops_commands_and_old_stream_cannot_close_its_successor() {
        let queues = Queues::default();
        let node = DatanodeId::from_bytes([1; 16]);
        let send = |term| queues.send(node, term, Command::FullReport(SendFullReport {}));
        assert!(!send(1), "no stream");
        let (sender, mut receiver) = mpsc::channel(2);
        queues.open(node, 1, sender);
        assert_eq!([send(1), send(2), send(3)], [true, true, false]);
        assert_eq!(receiver.recv().await.unwrap().unwrap().term, 1);
        let (sender, _successor) = mpsc::channel(2);
        queues.open(node, 2, sender);
        assert_eq!(receiver.recv().await.unwrap().unwrap().term, 2);
        assert!(receiver.recv().await.is_none(), "the replaced stream ends");
        queues.close(node, 1);
        assert_eq!(queues.nodes(), [(node, 2)]);
        queues.close(node, 2);
        assert!(queues.nodes().is_empty());
    }
}
