//! Adds the OM's mark of the SCM to each call that changes the SCM, and collects the marks that allocations return.

use std::sync::Arc;

use futures::FutureExt;
use futures::future::BoxFuture;
use ozone_common::Error;
use ozone_proto::scm::v1::{scm_request, scm_response};
use parking_lot::Mutex;

use crate::blocks::scm_client::Scm;
use crate::tables::marks::ScmMark;

/// An SCM client that sends the latest SCM mark that the OM has seen. An SCM whose state lacks that mark rejects the
/// call.
pub(crate) struct MarkedScm {
    inner: Arc<dyn Scm>,
    seen: Mutex<ScmMark>,
}

impl MarkedScm {
    pub fn new(inner: Arc<dyn Scm>) -> Self {
        Self { inner, seen: Mutex::default() }
    }

    /// Raises the mark to `mark` and returns the result.
    pub fn raise(&self, mark: ScmMark) -> ScmMark {
        let mut seen = self.seen.lock();
        *seen = seen.merge(mark);
        *seen
    }
}

impl Scm for MarkedScm {
    fn members(&self) -> Vec<Arc<dyn Scm>> {
        self.inner.members()
    }

    fn call(&self, mut op: scm_request::Op) -> BoxFuture<'_, Result<scm_response::Op, Error>> {
        let marks = Some((*self.seen.lock()).into());
        match &mut op {
            scm_request::Op::AllocateBlocks(request) => request.marks = marks,
            scm_request::Op::QueueDeletes(request) => request.marks = marks,
            scm_request::Op::ReportFailedReplicas(request) => request.marks = marks,
            _ => return self.inner.call(op),
        }
        async move {
            let response = self.inner.call(op).await?;
            if let scm_response::Op::AllocatedBlocks(allocated) = &response {
                self.raise(allocated.marks.unwrap_or_default().into());
            }
            Ok(response)
        }
        .boxed()
    }
}
