//! The OM's timeline and its high-water mark of the SCM (docs/operations/recovery.md).
//!
//! These rows share the `meta` table, so that a member that runs an older build can still apply them.

use ozone_consensus::timeline::{Mark, Timeline};
use ozone_kvstore::{Batch, Read, Result};
use ozone_proto::scm::v1::Marks;

use super::{decode, encode, meta};

/// The OM's own history.
pub const TIMELINE: Timeline = Timeline(meta::TABLE);

const SCM_MARK: &[u8] = b"scm_mark";

/// The latest state of the SCM that the OM has seen. Tags 1–3 in use.
#[derive(Clone, Copy, PartialEq, Eq, ::prost::Message)]
pub struct ScmMark {
    /// The position in the SCM's history.
    #[prost(message, required, tag = "1")]
    pub mark: Mark,
    /// The last container id that the SCM issued.
    #[prost(uint64, tag = "2")]
    pub container: u64,
    /// The last delete transaction that the SCM issued.
    #[prost(uint64, tag = "3")]
    pub delete_transaction: u64,
}

impl ScmMark {
    /// Returns the field-wise maximum.
    pub fn merge(self, other: Self) -> Self {
        Self {
            mark: self.mark.later(other.mark),
            container: self.container.max(other.container),
            delete_transaction: self.delete_transaction.max(other.delete_transaction),
        }
    }

    pub(crate) fn put(self, batch: &mut Batch) {
        batch.put(meta::TABLE, SCM_MARK, encode(&self));
    }
}

impl From<Marks> for ScmMark {
    fn from(Marks { scm, container, delete_transaction, .. }: Marks) -> Self {
        Self { mark: scm.into(), container, delete_transaction }
    }
}

impl From<ScmMark> for Marks {
    fn from(ScmMark { mark, container, delete_transaction }: ScmMark) -> Self {
        Self { scm: mark.into(), om: None, container, delete_transaction }
    }
}

/// Returns the stored mark of the SCM, or the default if there is none.
pub fn scm(view: &dyn Read) -> Result<ScmMark> {
    view.get(meta::TABLE, SCM_MARK)?.map_or_else(|| Ok(ScmMark::default()), |value| decode(meta::TABLE, value))
}
