//! Simulated clients, which send writes and reads to running members.

use anyhow::Result;
use bytes::Bytes;

use super::cluster::{Cluster, Event};

impl Cluster {
    pub(super) fn run_client(&mut self) -> Result<()> {
        let delay = self.rng.between(1_000, self.profile.client_us_max);
        self.schedule(delay, Event::Client);
        // Real clients usually know the leader, but sometimes contact the wrong member.
        let leaders = self.leaders();
        let targets = if leaders.is_empty() || self.rng.chance(200) { self.running() } else { leaders };
        let Some(id) = self.rng.pick(&targets) else { return Ok(()) };
        for _ in 0..self.rng.between(1, 4) {
            let (is_read, length) = (self.rng.chance(400), self.rng.below(60) as usize);
            let floor = self.oracle.floor();
            let write = self.writes_started + 1;
            let Some(process) = self.process(id) else { break };
            if is_read {
                if let Ok(read) = process.raft.read_barrier() {
                    process.barriers.insert(read, floor);
                }
                continue;
            }
            let mut data = write.to_le_bytes().to_vec();
            data.resize(8 + length, 0);
            if let Ok(entry) = process.raft.propose(Bytes::from(data)) {
                process.writes.insert(entry, (write, floor));
                self.writes_started = write;
                self.trace.record(self.now_us, "propose", &[id.0, entry.term.0, entry.index.0, write]);
            }
        }
        self.drive_member(id)
    }
}
