//! Creates and changes tables and views: writes a new metadata file, and then switches the pointer in one atomic step.

use std::collections::BTreeSet;

use bytes::Bytes;
use serde::Deserialize;
use serde_json::json;

use crate::entries::{Entry, LOCATIONS_MAX, Pointer, damaged, respond};
use crate::error::{Error, ErrorKind, Result, ensure};
use crate::metadata::{Commit, Kind, Metadata, conflict};
use crate::names::{key_of, path_of};
use crate::namespaces;
use crate::table::{Requirement, Table};
use crate::warehouse::{ATTEMPTS_MAX, Condition, Warehouse, has_won, new_uuid, parsed_size, too_contended};

const METADATA_PATH: &str = "write.metadata.path";
const FILE_SUFFIX: &str = ".metadata.json";

#[derive(Deserialize)]
#[serde(bound = "", rename_all = "kebab-case")]
pub(crate) struct Create<M: Metadata> {
    location: Option<String>,
    stage_create: Option<bool>,
    #[serde(flatten)]
    definition: M::Definition,
}

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) struct Register {
    metadata_location: String,
    overwrite: Option<bool>,
}

fn is_below(url: &str, directory: &str) -> bool {
    url.strip_prefix(directory).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// Marks a failed switch of a pointer that may yet take effect.
fn undecided(error: Error) -> Error {
    if error.kind.status() >= 500 { Error { kind: ErrorKind::CommitStateUnknown, ..error } } else { error }
}

impl<W: Warehouse> Entry<'_, W> {
    /// Returns the pointer for `metadata`, without its file. Older files stay in the locations of `old`.
    fn describe(&self, metadata: &impl Metadata, old: Option<&Pointer>) -> Result<Pointer> {
        let name = self.warehouse.name();
        let uuid = metadata.uuid().to_owned();
        let mut locations =
            old.filter(|old| old.kind == Kind::Table).map_or_else(BTreeSet::new, |it| it.locations.clone());
        let others = [METADATA_PATH, "write.data.path"].map(|name| metadata.properties().get(name).map(String::as_str));
        for url in [metadata.location()].into_iter().chain(others.into_iter().flatten()) {
            path_of(name, url)?;
            if !locations.iter().any(|known| is_below(url, known)) {
                locations.insert(url.trim_end_matches('/').to_owned());
            }
        }
        ensure!(locations.len() <= LOCATIONS_MAX, "a table can have at most {LOCATIONS_MAX} locations in its life");
        let default = Some(self.id.default_location(name, &uuid)).filter(|url| url == metadata.location());
        let own_location = old.map_or(default, |old| old.own_location.clone());
        let is_shared = metadata.properties().get("gc.enabled").is_some_and(|text| !text.eq_ignore_ascii_case("true"));
        let own_location = own_location.filter(|_| !is_shared);
        Ok(Pointer {
            kind: self.kind,
            uuid,
            metadata_location: String::new(),
            locations,
            own_location,
            etag: String::new(),
        })
    }

    /// Writes a metadata file, and returns it with the pointer that would make it current.
    async fn write(&self, metadata: &impl Metadata, old: Option<&Pointer>) -> Result<(Pointer, Bytes)> {
        let mut pointer = self.describe(metadata, old)?;
        let file = Bytes::from(serde_json::to_vec(metadata)?);
        // The next commit must be able to read it.
        parsed_size(&file)?;
        let directory = match metadata.properties().get(METADATA_PATH) {
            Some(url) => url.trim_end_matches('/').to_owned(),
            None => format!("{}/metadata", metadata.location().trim_end_matches('/')),
        };
        let previous =
            old.and_then(|it| it.metadata_location.rsplit('/').next()?.split('-').next()?.parse::<u32>().ok());
        let number = previous.map_or(0, |number| number.saturating_add(1));
        pointer.metadata_location = format!("{directory}/{number:05}-{}{FILE_SUFFIX}", new_uuid(self.warehouse));
        let key = key_of(self.warehouse.name(), &pointer.metadata_location)?;
        self.warehouse.put(key, file.clone(), Condition::Absent).await?;
        Ok((pointer, file))
    }

    /// Deletes a metadata file, unless it is outside the table, as an entry in the log of a registered one can be.
    async fn discard(&self, pointer: &Pointer, url: &str) {
        let is_own = url.ends_with(FILE_SUFFIX) && pointer.locations.iter().any(|location| is_below(url, location));
        if is_own && let Ok(key) = key_of(self.warehouse.name(), url) {
            self.warehouse.discard(key).await;
        }
    }

    /// Passes on the result of a switch, and deletes the new file if nothing can ever refer to it.
    async fn settle(&self, pointer: &Pointer, switched: Result<()>) -> Result<()> {
        if switched.as_ref().is_err_and(|error| matches!(error.kind.status(), 404 | 409)) {
            self.discard(pointer, &pointer.metadata_location).await;
        }
        switched
    }

    fn taken(&self, by: Kind) -> Error {
        let other = if by == self.kind { "" } else { " with same name" };
        ErrorKind::AlreadyExists.with(format_args!("{by:?}{other} already exists: {}", self.id))
    }

    async fn insert(&self, pointer: &Pointer) -> Result<()> {
        let data = serde_json::to_vec(pointer)?.into();
        let inserted = namespaces::insert(self.warehouse, &self.id.namespace, &self.id.pointer(), data).await;
        inserted.map_err(undecided)?.then_some(()).ok_or_else(|| self.taken(self.kind))
    }

    async fn replace(&self, old: &Pointer, new: &Pointer) -> Result<()> {
        let data = serde_json::to_vec(new)?.into();
        self.warehouse.put(&self.id.pointer(), data, Condition::Unchanged(&old.etag)).await.map_err(undecided)
    }

    pub async fn create<M: Metadata>(
        &self,
        Create { location, stage_create, definition }: Create<M>,
    ) -> Result<Vec<u8>> {
        namespaces::require(self.warehouse, &self.id.namespace).await?;
        if let Some(other) = self.find().await? {
            return Err(self.taken(other.kind));
        }
        let uuid = new_uuid(self.warehouse);
        let location = location.unwrap_or_else(|| self.id.default_location(self.warehouse.name(), &uuid));
        let metadata = M::create(definition, uuid, location.trim_end_matches('/').to_owned(), self.warehouse.now_ms())?;
        if stage_create == Some(true) {
            let pointer = self.describe(&metadata, None)?;
            return respond(self.credentials(&pointer).await?, &pointer, &serde_json::to_vec(&metadata)?);
        }
        let (pointer, file) = self.write(&metadata, None).await?;
        self.settle(&pointer, self.insert(&pointer).await).await?;
        respond(self.credentials(&pointer).await?, &pointer, &file)
    }

    pub async fn register<M: Metadata>(&self, Register { metadata_location, overwrite }: Register) -> Result<Vec<u8>> {
        namespaces::require(self.warehouse, &self.id.namespace).await?;
        let old = self.find().await?;
        if let Some(old) = old.as_ref().filter(|old| old.kind != self.kind || overwrite != Some(true)) {
            return Err(self.taken(old.kind));
        }
        let file = self.file(&metadata_location).await?;
        ensure!(!file.data.starts_with(b"\x1f\x8b"), "the metadata file is compressed; register an uncompressed copy");
        let _reservation = self.warehouse.reserve(parsed_size(&file.data)?)?;
        let metadata = M::parse(&file.data)?;
        let earlier = old.as_ref().filter(|old| old.uuid == metadata.uuid());
        let pointer = Pointer { metadata_location, own_location: None, ..self.describe(&metadata, earlier)? };
        match &old {
            Some(old) => self.replace(old, &pointer).await?,
            None => self.insert(&pointer).await?,
        }
        respond(self.credentials(&pointer).await?, &pointer, &file.data)
    }

    pub async fn commit<M: Metadata>(&self, Commit { requirements, updates }: &Commit<M>) -> Result<Vec<u8>> {
        for _ in 0..ATTEMPTS_MAX {
            let (old, file) = self.current().await?;
            let _reservation = self.warehouse.reserve(parsed_size(&file.data)?)?;
            let mut metadata = M::parse(&file.data).map_err(|error| damaged(&old, &error))?;
            // ORDER: a repeated commit fails its own requirements, and its client would delete the table's files.
            let is_repeated = metadata.contains(updates)?;
            if !is_repeated {
                requirements.iter().try_for_each(|requirement| metadata.require(requirement))?;
            }
            if is_repeated || updates.is_empty() {
                return respond(json!({}), &old, &file.data);
            }
            let expired = metadata.update(updates, Some(&old.metadata_location), self.warehouse.now_ms())?;
            let (new, file) = self.write(&metadata, Some(&old)).await?;
            if has_won(self.settle(&new, self.replace(&old, &new).await).await)? {
                for url in &expired {
                    self.discard(&new, url).await;
                }
                return respond(json!({}), &new, &file);
            }
        }
        Err(too_contended())
    }

    /// Like [`Self::commit`], but also creates a staged table.
    pub async fn commit_table(&self, commit: &Commit<Table>) -> Result<Vec<u8>> {
        let creates = |requirement: &Requirement| matches!(requirement, Requirement::AssertCreate);
        if !commit.requirements.iter().any(creates) {
            return self.commit(commit).await;
        }
        ensure!(commit.requirements.iter().all(creates), "`assert-create` excludes all other requirements");
        namespaces::require(self.warehouse, &self.id.namespace).await?;
        let uuid = new_uuid(self.warehouse);
        let location = self.id.default_location(self.warehouse.name(), &uuid);
        let table = Table::from_updates(&commit.updates, uuid, location, self.warehouse.now_ms())?;
        let (pointer, file) = self.write(&table, None).await?;
        match self.settle(&pointer, self.insert(&pointer).await).await {
            Err(error) if error.kind == ErrorKind::AlreadyExists => match self.find().await? {
                Some(other) if other.kind == Kind::View => Err(self.taken(other.kind)),
                Some(other) if other.uuid == pointer.uuid && !table.has_snapshots() => self.load().await,
                // This succeeds if the table is the result of the same request.
                Some(_) => self.commit(commit).await,
                None => Err(conflict("table already exists")),
            },
            inserted => inserted.and_then(|()| respond(json!({}), &pointer, &file)),
        }
    }
}
