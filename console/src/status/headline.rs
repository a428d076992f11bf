//! Sums up a status in one line, which is all that a monitoring check shows.

use super::model::{DataState, Status, Survival};
use super::problem::{Problem, ProblemCode as Code, Severity};
use super::text::count;

impl Status {
    /// Says what is wrong, whether the data is readable, and what another failure would do.
    pub fn headline(&self) -> String {
        // The verdict on the data already describes the containers that cannot be read.
        let is_in_verdict = |code| [Code::ContainersMissing, Code::ContainersUnhealthy].map(Code::name).contains(&code);
        let mut problems = self.problems.iter().filter(|it| it.severity != Severity::Info && !is_in_verdict(it.code));
        let worst = problems.next();
        // Each failed disk is a problem of its own, but the headline must not suggest that there is only one.
        let is_disk = |problem: &Problem| problem.code == Code::DiskFailed.name();
        let disks = self.datanodes.as_ref().filter(|all| all.failed_disks > 1 && worst.is_some_and(is_disk));
        let disks = disks.map(|all| format!("{} of {} disks have failed or are missing.", all.failed_disks, all.disks));
        let first = disks.as_deref().or_else(|| worst.map(|worst| split_first_sentence(&worst.message).0));
        let mut sentences = Vec::from_iter(first);
        let others = problems.filter(|problem| disks.is_none() || !is_disk(problem)).count() as u64;
        let more = format!("The status lists {}.", count(others, "more problem"));
        match self.data.state {
            DataState::Safe | DataState::Degraded => {
                sentences.extend(["All data is readable.", split_first_sentence(&self.survives.summary).0]);
            }
            DataState::Unknown => sentences.push(&self.data.summary),
            DataState::Unavailable => sentences.insert(0, &self.data.summary),
        }
        sentences.extend((others > 0).then_some(more.as_str()));
        sentences.join(" ")
    }
}

impl Survival {
    /// Returns the part of the summary that says whether the data or the metadata has less redundancy, if they differ.
    pub fn limit(&self) -> Option<&str> {
        split_first_sentence(&self.summary).1
    }
}

/// The first sentence of each message states the fact, and the others add details and advice.
fn split_first_sentence(text: &str) -> (&str, Option<&str>) {
    text.find(". ").map_or((text, None), |end| (&text[..=end], Some(&text[end + 2..])))
}
