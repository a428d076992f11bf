//! The trace of a run's events, kept as a digest and optionally printed.

/// A digest of all events so far. Two runs with the same seed must have the same digest.
#[derive(Debug)]
pub struct Trace {
    digest: u64,
    print: bool,
}

impl Trace {
    /// Creates an empty trace. If `print` is set, each event is also written to standard output.
    pub fn new(print: bool) -> Self {
        Self { digest: FNV_OFFSET, print }
    }

    /// Records an event at `now_us` microseconds of simulated time.
    pub fn record(&mut self, now_us: u64, event: &str, numbers: &[u64]) {
        self.digest = fnv(self.digest, event.as_bytes());
        for number in std::iter::once(&now_us).chain(numbers) {
            self.digest = fnv(self.digest, &number.to_le_bytes());
        }
        if self.print {
            println!("{:>12.6} {event} {numbers:?}", now_us as f64 / 1e6);
        }
    }

    /// Prints additional detail if printing is enabled. The text does not affect the digest.
    pub fn print_detail(&self, text: impl FnOnce() -> String) {
        if self.print {
            println!("{:>12} {}", "", text());
        }
    }

    /// Returns the digest of all recorded events.
    pub fn digest(&self) -> u64 {
        self.digest
    }
}

/// The initial value for [`fnv`].
pub const FNV_OFFSET: u64 = 0xCBF2_9CE4_8422_2325;

/// Adds `bytes` to an FNV-1a digest. This hash is small and gives the same result on every platform.
pub fn fnv(digest: u64, bytes: &[u8]) -> u64 {
    bytes.iter().fold(digest, |digest, byte| (digest ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01B3))
}
