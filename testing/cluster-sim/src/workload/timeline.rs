//! Records in the models when backups ran, so that they can go back to that time after a restore.

use std::sync::Arc;

use super::files::Recorder;
use super::{Shared, copies, model, restores};

/// A handle to the models of a workload.
pub struct Timeline {
    pub(super) shared: Arc<Shared>,
    pub(super) files: Recorder,
}

/// The time during which a backup ran, as each model knows it.
pub struct Period {
    pub(super) buckets: Vec<model::Period>,
    pub(super) files: usize,
    pub(super) restores: restores::Period,
    pub(super) copies: copies::Period,
}

impl Timeline {
    /// Runs `work`, and returns its result with its period. Calls must not overlap.
    pub async fn record<T>(&self, work: impl Future<Output = T>) -> (T, Period) {
        let mut buckets = Vec::from_iter(self.shared.buckets.iter().map(|bucket| bucket.model().begin_period()));
        let files = self.files.lock().history.begin_period();
        let mut restores = self.shared.restores.lock().begin_period();
        let mut copies = self.shared.copies.lock().begin_period();
        let result = work.await;
        self.shared.copies.lock().end_period(&mut copies);
        self.shared.restores.lock().end_period(&mut restores);
        self.shared.buckets.iter().zip(&mut buckets).for_each(|(bucket, period)| bucket.model().end_period(period));
        self.files.lock().history.end_period();
        (result, Period { buckets, files, restores, copies })
    }
}
