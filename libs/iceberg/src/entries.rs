//! The pointers from the names of tables and views to their metadata files, and the operations that edit no such file.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::error::{Error, ErrorKind, Result, ensure, invalid};
use crate::metadata::Kind;
use crate::names::{Identifier, key_of, path_of};
use crate::namespaces;
use crate::warehouse::{ATTEMPTS_MAX, Object, Warehouse, has_won, too_contended};

/// LIMIT: the locations that a table has had, all of which its credentials must cover.
pub(crate) const LOCATIONS_MAX: usize = 8;
/// LIMIT: bytes in a pointer.
pub(crate) const POINTER_MAX: usize = 16 << 10;

/// The stored entry. Users can write it over S3, so its locations are checked at each use.
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub(crate) struct Pointer {
    pub kind: Kind,
    pub uuid: String,
    /// Empty while the table is only staged.
    pub metadata_location: String,
    /// The directories that may have its files.
    pub locations: BTreeSet<String>,
    /// The location that the catalog has chosen for this table alone.
    pub own_location: Option<String>,
    #[serde(skip)]
    pub etag: String,
}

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
        let Some(Object { data, etag, .. }) = self.warehouse.get(&key).await? else { return Ok(None) };
        let parsed = serde_json::from_slice(&data[..data.len().min(POINTER_MAX)]);
        Ok(Some(Pointer {
            etag,
            ..parsed
                .map_err(|error| invalid(format_args!("`{key}` is damaged; restore or delete it over S3: {error}")))?
        }))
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
        respond(self.credentials(&pointer).await?, &pointer, &file.data)
    }

    /// Returns the fields of a response with which an engine reaches the table's files.
    pub async fn credentials(&self, pointer: &Pointer) -> Result<Value> {
        if self.kind == Kind::View {
            return Ok(json!({}));
        }
        let name = self.warehouse.name();
        let locations = Vec::from_iter(pointer.locations.iter().take(LOCATIONS_MAX));
        let paths = locations.iter().map(|url| path_of(name, url)).collect::<Result<Vec<_>>>()?;
        let Some(mut config) = self.warehouse.vend(&paths).await? else {
            return Ok(json!({ "storage-credentials": [] }));
        };
        // Java takes only one credential from the route that refreshes them.
        let prefix = if let [only] = locations[..] { only } else { "s3" };
        let scoped = json!([{ "prefix": prefix, "config": config }]);
        if !pointer.metadata_location.is_empty() {
            config.insert("client.refresh-credentials-endpoint".to_owned(), self.id.credentials_route(name));
        }
        Ok(json!({ "config": config, "storage-credentials": scoped }))
    }

    pub async fn rename(&self, to: &Identifier) -> Result<()> {
        let from = self.id;
        from.check().and(to.check())?;
        for _ in 0..ATTEMPTS_MAX {
            let pointer = self.pointer().await?;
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

    pub async fn remove(&self, purges: bool) -> Result<()> {
        for _ in 0..ATTEMPTS_MAX {
            let pointer = self.pointer().await?;
            let id = self.id;
            let own = pointer.own_location.as_ref().filter(|_| purges && pointer.locations.len() == 1);
            let own = own.filter(|url| pointer.uuid.len() == 36 && url.ends_with(&pointer.uuid));
            let purged = own.map(|url| path_of(self.warehouse.name(), url)).transpose()?;
            ensure!(
                !purges || purged.is_some(),
                "{id} may share its files, by its registration, its location or `gc.enabled`; drop it without a purge"
            );
            if has_won(self.warehouse.delete(&id.pointer(), &pointer.etag).await)? {
                let Some(path) = purged else { return Ok(()) };
                let moved = self.warehouse.remove_directory(&format!("{path}/"), true).await;
                return moved.map_err(|it| {
                    it.kind.with(format_args!("{id} was dropped, but `{path}` remains: {}", it.message))
                });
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
