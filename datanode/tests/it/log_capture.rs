//! Captures the warnings and audit records of all datanodes in this process. A test finds its own lines by a name or
//! number that no other test uses.

use std::fmt::Debug;
use std::sync::Once;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;
use tracing::field::{Field, Visit};
use tracing::span;

use crate::node::DEADLINE;

static LINES: Mutex<Vec<String>> = Mutex::new(Vec::new());

/// Starts capturing lines.
pub fn start() {
    static STARTED: Once = Once::new();
    STARTED.call_once(|| tracing::subscriber::set_global_default(Capture).expect("another subscriber is already set"));
}

/// Waits for a line that contains all of `parts`, and asserts that there is only one.
pub async fn assert_logged_once(parts: &[&str]) {
    let count = || LINES.lock().iter().filter(|line| parts.iter().all(|part| line.contains(*part))).count();
    let deadline = Instant::now() + DEADLINE;
    while count() == 0 && Instant::now() < deadline {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    assert_eq!(count(), 1, "{parts:?}");
}

struct Capture;

impl tracing::Subscriber for Capture {
    fn enabled(&self, metadata: &tracing::Metadata<'_>) -> bool {
        metadata.target() == "audit" || *metadata.level() <= tracing::Level::WARN
    }
    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        span::Id::from_u64(1)
    }
    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}
    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}
    fn event(&self, event: &tracing::Event<'_>) {
        let mut line = Line(vec![format!("target={}", event.metadata().target())]);
        event.record(&mut line);
        LINES.lock().push(line.0.join(" "));
    }
    fn enter(&self, _: &span::Id) {}
    fn exit(&self, _: &span::Id) {}
}

struct Line(Vec<String>);

impl Visit for Line {
    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        self.0.push(format!("{}={value:?}", field.name()));
    }
}
