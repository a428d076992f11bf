//! Records events and capacity samples.

use ozone_consensus::executor::Stamp;
use ozone_kvstore::{Batch, Read, Result};

use super::{Outcome, Reply};
use crate::tables::history::{Condition, Event, Numbered, Sample};

/// A subject that has entered a new state.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Transition {
    /// The subject, such as `repair`.
    pub subject: String,
    /// Its new state.
    pub state: String,
    /// The event that describes the change. The state machine sets its time.
    pub event: Event,
}

/// Records the transitions, except those to the state that is already recorded, and appends the sample.
pub(super) fn record(
    view: &dyn Read,
    stamp: Stamp,
    transitions: Vec<Transition>,
    sample: Option<Sample>,
) -> Result<Outcome> {
    let mut rows = Batch::new();
    let mut events = Vec::new();
    for Transition { subject, state, event } in transitions {
        if Condition::get(view, &subject)?.is_none_or(|recorded| recorded.state != state) {
            Condition { state, since_ms: stamp.now_ms }.put(&mut rows, &subject);
            events.push(Event { time_ms: stamp.now_ms, ..event });
        }
    }
    Event::append(view, &mut rows, &events)?;
    Sample::append(view, &mut rows, sample.as_slice())?;
    Ok(Outcome::success(rows, Reply::Empty))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use ozone_common::env::mem_disk::MemDisk;
    use ozone_kvstore::Store;
    use ozone_kvstore::mem::MemStore;

    use super::*;
    use crate::core::{Command, execute};
    use crate::tables::TABLES;
    use crate::tables::marks::TIMELINE;

    #[test]
    fn keeps_the_latest_rows_and_ignores_a_repeated_transition() {
        let store = MemStore::new(Arc::new(MemDisk::new()), &TABLES);
        for n in 1..=Sample::KEPT + 5 {
            let event = Event { message: n.to_string(), ..Event::default() };
            let transition = Transition { subject: "s".into(), state: (n / 2).to_string(), event };
            let sample = Some(Sample { time_ms: n, ..Sample::default() });
            let command = Command::RecordHistory { transitions: vec![transition], sample };
            let stamp = Stamp { now_ms: n, previous_ms: 0, term: 1, sequence: n, layout: crate::tables::LAYOUT };
            store.write(&execute(&store, stamp, command).unwrap().rows).unwrap();
        }
        let samples = Sample::latest(&store, u64::MAX, usize::MAX).unwrap();
        assert_eq!((samples.len() as u64, samples.last().unwrap().1.time_ms), (Sample::KEPT, 6));
        let events = Event::latest(&store, u64::MAX, usize::MAX).unwrap();
        assert_eq!(events.len() as u64, Event::KEPT);
        let page = Event::latest(&store, events[0].0, 2).unwrap();
        let times: Vec<u64> = page.iter().map(|(_, event)| event.time_ms).collect();
        assert_eq!(times, [Sample::KEPT + 2, Sample::KEPT]);
        assert_eq!(TIMELINE.head(&store).unwrap().sequence, 0, "losing history is not a rollback");
    }
}
