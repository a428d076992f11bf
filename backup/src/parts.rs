//! Writes and reads a section: its files, concatenated and cut into parts that are encrypted separately.
//!
//! Each section of each backup has its own key, and a part's number is its nonce. A part therefore authenticates only
//! at its own position, and the manifest's sizes determine how many parts must exist.

use std::sync::Arc;

use bytes::Bytes;
use ozone_common::{Error, Result};
use ring::aead::{Aad, LessSafeKey, MAX_TAG_LEN, NONCE_LEN, Nonce};

use crate::{Key, Manifest, Section, Target, blocking, corrupt};

/// LIMIT: the size of a part before encryption, in bytes.
pub(crate) const PART_BYTES: usize = 8 << 20;

/// The next part of a section.
struct Cursor<'a> {
    directory: &'a Target,
    section: Section,
    key: Arc<LessSafeKey>,
    part_bytes: usize,
    number: u64,
}

impl<'a> Cursor<'a> {
    fn new(directory: &'a Target, key: &Key, manifest: &Manifest, section: Section) -> Self {
        let key = Arc::new(key.section_key(&manifest.salt, section.name()));
        Self { directory, section, key, part_bytes: manifest.part_bytes, number: 0 }
    }

    /// Returns the part's file name and nonce, and moves on.
    fn advance(&mut self) -> (String, Nonce) {
        let mut nonce = [0; NONCE_LEN];
        nonce[4..].copy_from_slice(&self.number.to_be_bytes());
        let name = format!("{}.{:06}", self.section.name(), self.number);
        self.number += 1;
        (name, Nonce::assume_unique_for_key(nonce))
    }
}

/// Writes a section.
pub(crate) struct Writer<'a> {
    cursor: Cursor<'a>,
    buffer: Vec<u8>,
}

impl<'a> Writer<'a> {
    pub fn new(directory: &'a Target, key: &Key, manifest: &Manifest, section: Section) -> Self {
        Self { cursor: Cursor::new(directory, key, manifest, section), buffer: Vec::new() }
    }

    pub async fn write(&mut self, mut data: &[u8]) -> Result<()> {
        while !data.is_empty() {
            let free = self.cursor.part_bytes - self.buffer.len();
            let (head, rest) = data.split_at(free.min(data.len()));
            self.buffer.reserve_exact(free + MAX_TAG_LEN);
            self.buffer.extend_from_slice(head);
            data = rest;
            if head.len() == free {
                self.store().await?;
            }
        }
        Ok(())
    }

    /// Writes the last part.
    pub async fn finish(mut self) -> Result<()> {
        if self.buffer.is_empty() { Ok(()) } else { self.store().await }
    }

    async fn store(&mut self) -> Result<()> {
        let (name, nonce) = self.cursor.advance();
        let key = self.cursor.key.clone();
        let mut part = std::mem::take(&mut self.buffer);
        let sealed = blocking(move || match key.seal_in_place_append_tag(nonce, Aad::empty(), &mut part) {
            Ok(()) => Ok(part),
            Err(_) => Err(Error::internal("failed to encrypt a part of the backup")),
        });
        self.cursor.directory.put(&name, sealed.await?.into()).await
    }
}

/// Reads and authenticates a section.
pub(crate) struct Reader<'a> {
    cursor: Cursor<'a>,
    /// The size of the parts that were not fetched yet.
    remaining: u64,
    buffer: Bytes,
}

impl<'a> Reader<'a> {
    pub fn new(directory: &'a Target, key: &Key, manifest: &Manifest, section: Section) -> Self {
        let cursor = Cursor::new(directory, key, manifest, section);
        Self { cursor, remaining: manifest.section_bytes(section), buffer: Bytes::new() }
    }

    /// Returns between 1 and `max` bytes. The caller must not read beyond the section's size.
    pub async fn read(&mut self, max: u64) -> Result<Bytes> {
        if self.buffer.is_empty() {
            self.buffer = self.fetch().await?;
        }
        Ok(self.buffer.split_to(max.min(self.buffer.len() as u64) as usize))
    }

    async fn fetch(&mut self) -> Result<Bytes> {
        let size = self.remaining.min(self.cursor.part_bytes as u64) as usize;
        self.remaining -= size as u64;
        let (name, nonce) = self.cursor.advance();
        let sealed = self.cursor.directory.get(&name, size + MAX_TAG_LEN).await?;
        let sealed = sealed.ok_or_else(|| corrupt(format!("the file `{name}` is missing")))?;
        let key = self.cursor.key.clone();
        blocking(move || {
            let mut part = Vec::from(sealed);
            if !key.open_in_place(nonce, Aad::empty(), &mut part).is_ok_and(|plain| plain.len() == size) {
                return Err(corrupt(format!("the file `{name}` is truncated or corrupt")));
            }
            part.truncate(size);
            Ok(Bytes::from(part))
        })
        .await
    }
}
