//! Sums up a status in one line, which is all that a monitoring check shows.

use super::model::{DataState, Status, Survival};
use super::problem::Severity;

impl Status {
    /// Says what is wrong, whether the data is readable, and what another failure would do, in that order.
    pub fn headline(&self) -> String {
        let worst = self.problems.first().filter(|problem| problem.severity != Severity::Info);
        let mut sentences = Vec::from_iter(worst.map(|problem| split_first_sentence(&problem.message).0));
        match self.data.state {
            DataState::Safe | DataState::Degraded => {
                sentences.extend(["All data is readable.", split_first_sentence(&self.survives.summary).0]);
            }
            DataState::Unknown => sentences.push(&self.data.summary),
            DataState::Unavailable => return self.data.summary.clone(),
        }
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
