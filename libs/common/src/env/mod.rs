//! The seams to the outside world: clock, randomness, disk.
//!
//! Components take these by constructor. With the `test-util` feature, `mem_disk::MemDisk`, `ManualClock` and
//! `SeededRng` replace them in tests and simulation, where a crash may lose what was not synced.

mod clock;
mod direct;
mod disk;
#[cfg(feature = "test-util")]
mod manual_clock;
#[cfg(feature = "test-util")]
pub mod mem_disk;
mod rng;
#[cfg(feature = "test-util")]
mod seeded_rng;

pub use clock::{Clock, SystemClock};
pub use direct::DIRECT_ALIGN;
pub use disk::{Disk, DiskFile, FolderLock, RealDisk, Space};
#[cfg(feature = "test-util")]
pub use manual_clock::ManualClock;
pub use rng::{Rng, SystemRng};
#[cfg(feature = "test-util")]
pub use seeded_rng::SeededRng;

use std::sync::Arc;

/// Everything a component takes from the outside world.
#[derive(Clone)]
pub struct Env {
    /// Time.
    pub clock: Arc<dyn Clock>,
    /// Randomness.
    pub rng: Arc<dyn Rng>,
    /// Files.
    pub disk: Arc<dyn Disk>,
}

impl Env {
    /// The machine's own.
    pub fn system() -> Self {
        Self { clock: Arc::new(SystemClock), rng: Arc::new(SystemRng), disk: Arc::new(RealDisk) }
    }
}
