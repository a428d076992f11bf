//! Iterates over the groups of a packed container. Groups are either read from parity trailers or formed from listed
//! blocks.

use std::collections::VecDeque;

use ozone_common::{Error, ErrorCode, Result};
use ozone_ec::{Group, PackedBlock, Scheme};

use super::source::Source;
use crate::store::{LocalRange, StoredBlock};

/// Iterates over a source's blocks in ID order, fetching one page at a time.
pub(super) struct Listing<'a> {
    source: &'a Source<'a>,
    page: VecDeque<StoredBlock>,
    next: Option<u32>,
    /// Whether the source may have lost blocks.
    allows_loss: bool,
}

impl<'a> Listing<'a> {
    /// Creates a listing that starts at the first block.
    pub fn new(source: &'a Source<'a>) -> Self {
        Self { source, page: VecDeque::new(), next: Some(0), allows_loss: false }
    }

    /// Creates a listing of the blocks that a source still has, even if it has lost others.
    pub fn of_remaining(source: &'a Source<'a>) -> Self {
        Self { allows_loss: true, ..Self::new(source) }
    }

    async fn peek(&mut self) -> Result<Option<StoredBlock>> {
        while self.page.is_empty()
            && let Some(first) = self.next
        {
            let page = self.source.list(first).await?;
            if page.may_have_lost_blocks && !self.allows_loss {
                let text = format!("container {}: {} may have lost blocks", self.source.container, self.source.target);
                return Err(Error::new(ErrorCode::Corrupt, text));
            }
            self.page = page.blocks.into();
            self.next = page.next;
        }
        Ok(self.page.front().copied())
    }
}

/// An iterator over the groups of a packed container.
pub(super) enum Groups<'a> {
    /// Existing groups, read from a member with parity.
    FromParity {
        /// The member's parity blocks.
        listing: Listing<'a>,
        /// The parity block whose trailer could not be read, if that is why the last call to `next` failed.
        unreadable: Option<StoredBlock>,
    },
    /// New groups, formed from the blocks of the sources.
    FromBlocks {
        /// The erasure coding scheme of the groups.
        scheme: Scheme,
        /// Each block is in exactly one of these listings.
        listings: Vec<Listing<'a>>,
        /// Blocks to leave out.
        excluded: &'a [LocalRange],
    },
}

impl<'a> Groups<'a> {
    /// Iterates over the groups that a member's parity blocks describe.
    pub fn from_parity(source: &'a Source<'a>) -> Self {
        Self::FromParity { listing: Listing::new(source), unreadable: None }
    }

    /// Returns the parity block if the last call to `next` failed only because its trailer was unreadable. Another
    /// member may have that trailer, and the iteration can continue with the following groups.
    pub fn take_unreadable(&mut self) -> Option<StoredBlock> {
        match self {
            Self::FromParity { unreadable, .. } => unreadable.take(),
            Self::FromBlocks { .. } => None,
        }
    }

    /// Returns the next group, or `None` after the last one.
    pub async fn next(&mut self) -> Result<Option<Group>> {
        match self {
            Self::FromParity { listing, unreadable } => {
                let Some(parity) = listing.peek().await? else { return Ok(None) };
                listing.page.pop_front();
                let group = read_group_trailer(listing.source, &parity).await;
                *unreadable = group.is_err().then_some(parity);
                group.map(Some)
            }
            Self::FromBlocks { scheme, listings, excluded } => form_group(*scheme, listings, excluded).await,
        }
    }
}

/// Returns whether one of the sorted `ranges` contains `local`.
pub(super) fn is_excluded(ranges: &[LocalRange], local: u32) -> bool {
    let before = ranges.partition_point(|range| range.first <= local);
    before.checked_sub(1).is_some_and(|index| ranges[index].contains(local))
}

async fn form_group(scheme: Scheme, listings: &mut [Listing<'_>], excluded: &[LocalRange]) -> Result<Option<Group>> {
    let mut group = Group::new(scheme);
    loop {
        let mut lowest: Option<(usize, StoredBlock)> = None;
        for (index, listing) in listings.iter_mut().enumerate() {
            if let Some(stored) = listing.peek().await?
                && lowest.is_none_or(|(_, other)| stored.block < other.block)
            {
                lowest = Some((index, stored));
            }
        }
        let Some((index, stored)) = lowest else { return Ok((!group.blocks().is_empty()).then_some(group)) };
        let local = stored.block.local();
        let StoredBlock { epoch, length, crc32c, .. } = stored;
        if !is_excluded(excluded, local) && !group.add(PackedBlock { local, epoch, length, crc32c }) {
            if group.blocks().is_empty() {
                let text = format!("block {} of {length} bytes cannot be packed", stored.block);
                return Err(Error::invalid(text));
            }
            return Ok(Some(group));
        }
        listings[index].page.pop_front();
    }
}

/// Reads a group's description from the trailer of its parity block.
pub(super) async fn read_group_trailer(source: &Source<'_>, parity: &StoredBlock) -> Result<Group> {
    let corrupt = || Error::new(ErrorCode::Corrupt, format!("block {} has no valid parity trailer", parity.block));
    let footer = Group::FOOTER_BYTES as u32;
    let footer = source.read(parity, parity.length.checked_sub(footer).ok_or_else(corrupt)?, footer).await?;
    let length = Group::trailer_length(&footer).map(|length| length as u32).ok_or_else(corrupt)?;
    let trailer = source.read(parity, parity.length.checked_sub(length).ok_or_else(corrupt)?, length).await?;
    Group::decode(&trailer).filter(|group| group.stored_length() == parity.length).ok_or_else(corrupt)
}
