//! Data that is stored but not yet committed.

use bytes::Bytes;
use ozone_proto::common::v1::Block;
use ozone_proto::om::v1 as om;

use super::encrypt::Content;
use crate::lease::GrantHold;

/// The result of [`KeyWriter::finish`](super::KeyWriter::finish): data that is ready to be committed.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Written {
    /// Total length in bytes. If the writer encrypted the data, the stored bytes are longer.
    pub length: u64,
    /// The blocks that contain the data, in order.
    pub blocks: Vec<Block>,
    /// The ids of the grants that the blocks belong to.
    pub grants: Vec<u64>,
    /// The data itself, if it is small enough to be stored inline in the commit. `blocks` is then empty.
    pub inline: Option<Bytes>,
    /// CRC32C of all stored bytes.
    pub crc32c: u32,
    /// Keeps the grants alive. Keep it until the commit returns, or the blocks may be freed first.
    pub hold: Hold,
}

impl Written {
    /// Returns the data that `shared` names. `crc32c` covers its stored bytes. If they are encrypted, `encrypted` has
    /// the copy's encryption, its segments and the CRC32C of their plaintext.
    pub(crate) fn of_shared(
        shared: om::SharedBlocks,
        crc32c: u32,
        encrypted: Option<(om::Encryption, Vec<om::Segment>, Option<u32>)>,
    ) -> Self {
        let content = encrypted.map_or(Content::Plaintext, |(encryption, segments, plaintext_crc32c)| {
            Content::Encrypted(Box::new(encryption), segments, plaintext_crc32c)
        });
        let length = shared.length;
        let hold = Hold { grants: Vec::new(), content, shared: Some(Box::new(shared)) };
        Self { length, crc32c, hold, ..Self::default() }
    }

    /// Fills in the data and the encryption of `request`, in which the caller has set the bucket, key and metadata.
    ///
    /// Keep the returned [`Hold`] until [`Client::commit_key`](crate::Client::commit_key) returns. Bind it to a name
    /// such as `_hold`, because `_` drops it immediately.
    pub fn into_commit(self, mut request: om::CommitKey) -> (om::CommitKey, Hold) {
        let length = self.stored_length();
        let Self { blocks, grants, inline, crc32c, mut hold, .. } = self;
        hold.content.describe(&mut request);
        request.shared = hold.shared.take();
        let inline_crc32c = inline.is_some().then_some(crc32c);
        let is_inline = inline.is_some();
        let inline = inline.unwrap_or_default();
        (om::CommitKey { length, blocks, grants, is_inline, inline, inline_crc32c, ..request }, hold)
    }
}

/// Keeps the grants of uncommitted blocks alive until it is dropped.
#[derive(Default)]
pub struct Hold {
    pub(super) grants: Vec<GrantHold>,
    /// How the data is encrypted. It is here because programs build [`Written`] by literal.
    pub(super) content: Content,
    /// The blocks of another object that the data includes besides [`Written::blocks`].
    pub(super) shared: Option<Box<om::SharedBlocks>>,
}

impl Clone for Hold {
    fn clone(&self) -> Self {
        let grants = self.grants.iter().map(GrantHold::share).collect();
        Self { grants, content: self.content.clone(), shared: self.shared.clone() }
    }
}

impl PartialEq for Hold {
    /// Always returns `true`, so that holds do not affect the comparison of [`Written`] values.
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl std::fmt::Debug for Hold {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Hold({})", self.grants.len())
    }
}
