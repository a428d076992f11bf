//! The operations on a table or view that edit no metadata file.

use serde::Deserialize;
use serde_json::{Value, json};

use crate::document::file_size;
use crate::error::{Error, ErrorKind, Result, invalid};
use crate::metadata::{Kind, Metadata};
use crate::names::{Identifier, key_of};
use crate::namespaces;
use crate::pointer::Pointer;
use crate::table::Table;
use crate::warehouse::{ATTEMPTS_MAX, Object, Warehouse, too_contended};

/// LIMIT: pointers that one request reads at once.
pub(crate) const READS_MAX: usize = 16;

#[derive(Deserialize)]
struct AnyMetadata {
    #[serde(rename = "format-version")]
    _version: u8,
}

pub(crate) fn damaged(pointer: &Pointer, cause: &Error) -> Error {
    invalid(format_args!("the metadata file `{}` is unusable: {}", pointer.metadata_location, cause.message))
}

/// The table or view that a request names.
pub(crate) struct Entry<'a, W> {
    pub warehouse: &'a W,
    pub id: &'a Identifier,
    pub kind: Kind,
}

impl<W: Warehouse> Entry<'_, W> {
    /// Returns the pointer, even if it is of the other kind.
    pub async fn find(&self) -> Result<Option<Pointer>> {
        let key = self.id.pointer();
        let Some(Object { data, etag, label, .. }) = self.warehouse.get(&key).await? else { return Ok(None) };
        let parsed = Pointer::parse(&data);
        Ok(Some(Pointer {
            etag,
            stored_label: label,
            ..parsed
                .map_err(|error| invalid(format_args!("`{key}` is damaged; restore or delete it over S3: {error}")))?
        }))
    }

    /// Like [`Self::find`], but skips a key that the caller may not read or that is no pointer.
    pub async fn find_readable(&self) -> Result<Option<Pointer>> {
        match self.find().await {
            Err(error) if matches!(error.kind, ErrorKind::Forbidden | ErrorKind::BadRequest) => Ok(None),
            found => found,
        }
    }

    pub async fn pointer(&self) -> Result<Pointer> {
        let Self { id, kind, .. } = *self;
        let missing = if kind == Kind::Table { ErrorKind::NoSuchTable } else { ErrorKind::NoSuchView };
        let found = self.find().await?.filter(|pointer| pointer.kind == kind);
        found.ok_or_else(|| missing.with(format_args!("{kind:?} does not exist: {id}")))
    }

    pub async fn file(&self, url: &str) -> Result<Object<W::Reservation>> {
        let found = self.warehouse.get(key_of(self.warehouse.name(), url)?).await?;
        found.ok_or_else(|| ErrorKind::NotFound.with(format_args!("the metadata file `{url}` does not exist")))
    }

    pub async fn current(&self) -> Result<(Pointer, Object<W::Reservation>)> {
        for _ in 0..ATTEMPTS_MAX {
            let pointer = self.pointer().await?;
            match self.file(&pointer.metadata_location).await {
                // Later commits may have deleted the file.
                Err(error) if error.kind == ErrorKind::NotFound && self.pointer().await?.etag != pointer.etag => {}
                file => return Ok((pointer, file?)),
            }
        }
        Err(too_contended())
    }

    pub async fn load(&self) -> Result<Vec<u8>> {
        let (pointer, file) = self.current().await?;
        // The file is copied into the response, where other text could add settings for the reader.
        serde_json::from_slice::<AnyMetadata>(&file.data).map_err(|error| damaged(&pointer, &error.into()))?;
        respond(self.credentials(&pointer.footprint()).await?, &pointer, &file.data)
    }

    /// Loads a table with only the snapshots that its branches and tags point to.
    pub async fn load_referenced(&self) -> Result<Vec<u8>> {
        let (pointer, file) = self.current().await?;
        let size = file_size(&file.data).map_err(|error| damaged(&pointer, &error))?;
        let _reservation = self.warehouse.reserve(size).await?;
        let mut table = Table::parse(&file.data).map_err(|error| damaged(&pointer, &error))?;
        table.omit_unreferenced_snapshots();
        respond(self.credentials(&pointer.footprint()).await?, &pointer, &serde_json::to_vec(&table)?)
    }

    pub async fn rename(&self, to: &Identifier) -> Result<()> {
        let from = self.id;
        from.check().and(to.check())?;
        for _ in 0..ATTEMPTS_MAX {
            let pointer = self.pointer().await?;
            if self.add_missing_label(&pointer).await? {
                continue;
            }
            match self.warehouse.rename(&from.pointer(), &pointer.etag, &to.pointer()).await {
                Err(Error { kind: ErrorKind::CommitFailed, .. }) => {}
                Err(Error { kind: ErrorKind::NoSuchNamespace, .. }) => return Err(namespaces::missing(&to.namespace)),
                Err(Error { kind: error @ ErrorKind::AlreadyExists, .. }) => {
                    let kind = Entry { id: to, ..*self }.find().await?.map_or(self.kind, |other| other.kind);
                    return Err(error.with(format_args!("Cannot rename {from} to {to}. {kind:?} already exists")));
                }
                renamed => return renamed,
            }
        }
        Err(too_contended())
    }
}

/// Adds a metadata file to the other fields of a response, without parsing it.
pub(crate) fn respond(mut fields: Value, pointer: &Pointer, file: &[u8]) -> Result<Vec<u8>> {
    fields["metadata-location"] = json!(Some(&pointer.metadata_location).filter(|url| !url.is_empty()));
    Ok([br#"{"metadata":"#, file, b",", &serde_json::to_vec(&fields)?[1..]].concat())
}
