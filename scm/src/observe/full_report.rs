//! Full reports. A datanode reports all its replicas in several parts, each of which covers a range of container ids.
//!
//! Each part is self-contained: it lists every replica that the datanode has in its range. The SCM can therefore apply
//! parts as they arrive, and changes between two parts need no special handling. However, the SCM can conclude that a
//! datanode does *not* have a replica only after the parts have covered all ids without a gap.

use ozone_common::id::ContainerId;
use ozone_proto::scm::v1::NodeReport;

/// The container ids for which a message lists all replicas: greater than `after`, up to and including `up_to`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ReportRange {
    after: u64,
    up_to: u64,
}

impl ReportRange {
    /// The range of all container ids.
    pub const ALL: Self = Self { after: 0, up_to: u64::MAX };

    /// Returns the range that a message covers, or `None` if the message is an incremental report.
    pub fn from_report(report: &NodeReport) -> Option<Self> {
        let up_to = if report.up_to == 0 { u64::MAX } else { report.up_to };
        report.full.then_some(Self { after: report.after, up_to })
    }

    /// Returns whether the range contains the container.
    pub const fn contains(self, id: ContainerId) -> bool {
        self.after < id.get() && id.get() <= self.up_to
    }

    /// Returns the first and the last container id of the range, both inclusive.
    pub const fn bounds(self) -> (u64, u64) {
        (self.after.saturating_add(1), self.up_to)
    }
}

/// The progress of a datanode's full report: the end of the last range, while a report is incomplete.
#[derive(Clone, Copy, Default, Debug)]
pub struct ReportProgress(Option<u64>);

impl ReportProgress {
    /// Records a part and returns whether it completes the report. A part that does not start where the previous one
    /// ended belongs to an interrupted report.
    pub fn advance(&mut self, part: ReportRange) -> bool {
        let is_contiguous = part.after == 0 || self.0 == Some(part.after);
        let is_complete = is_contiguous && part.up_to == u64::MAX;
        self.0 = (is_contiguous && !is_complete).then_some(part.up_to);
        is_complete
    }

    /// Returns whether a full report has started and is not complete yet.
    pub const fn is_in_progress(self) -> bool {
        self.0.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn report_is_complete_only_without_gaps() {
        let complete = |parts: &[(u64, u64)]| -> Vec<bool> {
            let mut progress = ReportProgress::default();
            let part = |(after, up_to): &(u64, u64)| {
                ReportRange::from_report(&NodeReport { full: true, after: *after, up_to: *up_to, ..Default::default() })
                    .unwrap()
            };
            parts.iter().map(|range| progress.advance(part(range))).collect()
        };
        assert_eq!(complete(&[(0, 0)]), [true]);
        assert_eq!(complete(&[(0, 5), (5, 9), (9, 0), (9, 0)]), [false, false, true, false]);
        assert_eq!(complete(&[(0, 5), (0, 4), (5, 0)]), [false; 3], "a second report interrupted the first");
        assert_eq!(complete(&[(0, 5), (0, 4), (4, 0)]), [false, false, true]);
        assert_eq!(complete(&[(5, 0), (0, 5), (6, 0), (5, 0)]), [false; 4]);
        assert!(ReportRange::from_report(&NodeReport::default()).is_none());
    }
}
