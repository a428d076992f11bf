//! Full reports. A datanode reports all its replicas in several parts, each of which covers a range of container ids.
//!
//! Each part is self-contained: it lists every replica that the datanode has in its range. The SCM can therefore apply
//! parts as they arrive, and changes between two parts need no special handling. However, the SCM can conclude that a
//! datanode does *not* have a replica only after the parts have covered all ids without a gap.

use ozone_common::id::ContainerId;
use ozone_proto::scm::v1::NodeReport;

/// The container ids for which a message lists all replicas: greater than `after`, up to and including `up_to`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Part {
    after: u64,
    up_to: u64,
}

impl Part {
    /// The range of all container ids.
    pub const WHOLE: Self = Self { after: 0, up_to: u64::MAX };

    /// Returns the range that a message covers, or `None` if the message is an incremental report.
    pub fn of(report: &NodeReport) -> Option<Self> {
        let up_to = if report.up_to == 0 { u64::MAX } else { report.up_to };
        report.full.then_some(Self { after: report.after, up_to })
    }

    /// Returns whether the range contains the container.
    pub const fn has(self, id: ContainerId) -> bool {
        self.after < id.get() && id.get() <= self.up_to
    }

    /// Returns the first and the last container id of the range, both inclusive.
    pub const fn bounds(self) -> (u64, u64) {
        (self.after.saturating_add(1), self.up_to)
    }
}

/// The progress of a datanode's full report: the end of the last range, while a report is incomplete.
#[derive(Clone, Copy, Default, Debug)]
pub struct Progress(Option<u64>);

impl Progress {
    /// Records a part and returns whether it completes the report. A part that does not start where the previous one
    /// ended belongs to an interrupted report.
    pub fn take(&mut self, part: Part) -> bool {
        let goes_on = part.after == 0 || self.0 == Some(part.after);
        let is_whole = goes_on && part.up_to == u64::MAX;
        self.0 = (goes_on && !is_whole).then_some(part.up_to);
        is_whole
    }

    /// Returns whether a full report has started and is not complete yet.
    pub const fn is_under_way(self) -> bool {
        self.0.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_goes_through_all_without_a_break_is_whole() {
        let whole = |parts: &[(u64, u64)]| -> Vec<bool> {
            let mut progress = Progress::default();
            let part = |(after, up_to): &(u64, u64)| {
                Part::of(&NodeReport { full: true, after: *after, up_to: *up_to, ..Default::default() }).unwrap()
            };
            parts.iter().map(|told| progress.take(part(told))).collect()
        };
        assert_eq!(whole(&[(0, 0)]), [true]);
        assert_eq!(whole(&[(0, 5), (5, 9), (9, 0), (9, 0)]), [false, false, true, false]);
        assert_eq!(whole(&[(0, 5), (0, 4), (5, 0)]), [false; 3], "a second report interrupted the first");
        assert_eq!(whole(&[(0, 5), (0, 4), (4, 0)]), [false, false, true]);
        assert_eq!(whole(&[(5, 0), (0, 5), (6, 0), (5, 0)]), [false; 4]);
        assert!(Part::of(&NodeReport::default()).is_none());
    }
}
