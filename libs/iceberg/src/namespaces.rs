//! Namespaces, and their listings. A namespace is a directory, so the OM refuses to drop one that has a table.

use std::collections::BTreeSet;

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::entries::Entry;
use crate::error::{Error, ErrorKind, Result, ensure};
use crate::metadata::Kind;
use crate::names::{Identifier, Namespace, POINTER_SUFFIX, unescape};
use crate::route::Call;
use crate::warehouse::{ATTEMPTS_MAX, Condition, Page, Properties, Warehouse, has_won, new_uuid, too_contended};

pub(crate) const PROPERTIES: &str = ".properties";
/// LIMIT: bytes in the properties of a namespace, as JSON.
const PROPERTIES_MAX: usize = 64 << 10;
/// LIMIT: names in a page, and in a listing for a client that does not ask for pages.
const PAGE_MAX: usize = 500;
const UNPAGED_MAX: usize = 20_000;
/// LIMIT: pointers that one listing reads at once.
const READS_MAX: usize = 16;

#[derive(Deserialize)]
pub(crate) struct Create {
    namespace: Namespace,
    properties: Option<Properties>,
}

#[derive(Deserialize)]
pub(crate) struct Change {
    removals: Option<BTreeSet<String>>,
    updates: Option<Properties>,
}

pub(crate) fn missing(namespace: &Namespace) -> Error {
    ErrorKind::NoSuchNamespace.with(format_args!("Namespace does not exist: {namespace}"))
}

pub(crate) async fn require(warehouse: &impl Warehouse, namespace: &Namespace) -> Result<()> {
    warehouse.get(&namespace.directory()).await?.map(drop).ok_or_else(|| missing(namespace))
}

/// Creates a key in the namespace's directory, unless it exists. Unlike a write, the rename that does this cannot
/// recreate a namespace that was just dropped.
pub(crate) async fn insert(warehouse: &impl Warehouse, namespace: &Namespace, key: &str, data: Bytes) -> Result<bool> {
    let temporary = format!("{}{}.tmp", namespace.files(), new_uuid(warehouse));
    warehouse.put(&temporary, data, Condition::Absent).await?;
    let Err(error) = warehouse.rename(&temporary, "", key).await else { return Ok(true) };
    warehouse.discard(&temporary).await;
    match error.kind {
        ErrorKind::AlreadyExists => Ok(false),
        ErrorKind::NoSuchNamespace => Err(missing(namespace)),
        _ => Err(error),
    }
}

fn encode(properties: &Properties) -> Result<Bytes> {
    let data = serde_json::to_vec(properties)?;
    ensure!(data.len() <= PROPERTIES_MAX, "the properties exceed {PROPERTIES_MAX} bytes");
    Ok(data.into())
}

/// Returns the properties, with the ETag of their key if that exists.
async fn read(warehouse: &impl Warehouse, namespace: &Namespace) -> Result<(Properties, Option<String>)> {
    let Some(found) = warehouse.get(&(namespace.directory() + PROPERTIES)).await? else {
        return require(warehouse, namespace).await.map(|()| Default::default());
    };
    ensure!(found.data.len() <= PROPERTIES_MAX, "the stored properties exceed {PROPERTIES_MAX} bytes");
    Ok((serde_json::from_slice(&found.data)?, Some(found.etag)))
}

/// Creates a namespace and its missing ancestors.
pub(crate) async fn create(warehouse: &impl Warehouse, Create { namespace, properties }: Create) -> Result<Value> {
    let properties = properties.unwrap_or_default();
    namespace.check().and(encode(&properties))?;
    let mut is_new = false;
    for levels in 1..=namespace.0.len() {
        let directory = Namespace(namespace.0[..levels].to_vec()).directory();
        is_new = warehouse.get(&directory).await?.is_none()
            && has_won(warehouse.put(&directory, Bytes::new(), Condition::Absent).await)?;
    }
    if !is_new {
        return Err(ErrorKind::AlreadyExists.with(format_args!("Namespace already exists: {namespace}")));
    } else if !properties.is_empty() {
        change(warehouse, &namespace, Change { removals: None, updates: Some(properties.clone()) }).await?;
    }
    Ok(json!({ "namespace": namespace, "properties": properties }))
}

pub(crate) async fn load(warehouse: &impl Warehouse, namespace: &Namespace) -> Result<Value> {
    let (properties, _) = read(warehouse, namespace).await?;
    Ok(json!({ "namespace": namespace, "properties": properties }))
}

pub(crate) async fn change(warehouse: &impl Warehouse, namespace: &Namespace, change: Change) -> Result<Value> {
    let removals = change.removals.unwrap_or_default();
    let updates = change.updates.unwrap_or_default();
    if let Some(name) = removals.iter().find(|name| updates.contains_key(*name)) {
        return Err(ErrorKind::UnprocessableEntity.with(format_args!("the property `{name}` is both set and removed")));
    }
    for _ in 0..ATTEMPTS_MAX {
        let (mut properties, etag) = read(warehouse, namespace).await?;
        let (removed, missing): (Vec<_>, Vec<_>) = removals.iter().partition(|name| properties.remove(*name).is_some());
        properties.extend(updates.clone());
        let key = namespace.directory() + PROPERTIES;
        let data = encode(&properties)?;
        let is_stored = match &etag {
            Some(etag) => has_won(warehouse.put(&key, data, Condition::Unchanged(etag)).await)?,
            None => insert(warehouse, namespace, &key, data).await?,
        };
        if is_stored {
            return Ok(json!({ "updated": Vec::from_iter(updates.keys()), "removed": removed, "missing": missing }));
        }
    }
    Err(too_contended())
}

pub(crate) async fn remove(warehouse: &impl Warehouse, namespace: &Namespace) -> Result<()> {
    let directory = namespace.directory();
    let (properties, etag) = read(warehouse, namespace).await?;
    let key = format!("{directory}{PROPERTIES}");
    if let Some(name) = warehouse.list(&directory, "", 3).await?.names.iter().find(|name| *name != PROPERTIES) {
        return Err(
            ErrorKind::NamespaceNotEmpty.with(format_args!("Namespace {namespace} is not empty: it has `{name}`"))
        );
    } else if let Some(etag) = &etag {
        warehouse.delete(&key, etag).await?;
    }
    let removed = warehouse.remove_directory(&directory, false).await;
    let is_refused = |error: &Error| matches!(error.kind, ErrorKind::NamespaceNotEmpty | ErrorKind::Forbidden);
    if etag.is_some() && removed.as_ref().is_err_and(is_refused) {
        has_won(warehouse.put(&key, encode(&properties)?, Condition::Absent).await)?;
    }
    removed
}

/// Returns the names whose keys have this suffix.
async fn names(warehouse: &impl Warehouse, namespace: &Namespace, suffix: &str, call: &Call<'_>) -> Result<Page> {
    let limit = call.page_size.filter(|_| call.page_token.is_some()).unwrap_or(PAGE_MAX).clamp(1, PAGE_MAX);
    let mut all = Page { names: Vec::new(), next: Some(call.page_token.unwrap_or_default().to_owned()) };
    while let Some(token) = &all.next {
        let Page { names, next } = warehouse.list(&namespace.directory(), token, limit).await?;
        all.names.extend(names.iter().filter_map(|name| unescape(name.strip_suffix(suffix)?)));
        all.next = next;
        ensure!(all.names.len() <= UNPAGED_MAX, "a listing of over {UNPAGED_MAX} names needs `pageToken`");
        if call.page_token.is_some() {
            break;
        }
    }
    if all.names.is_empty() && !namespace.0.is_empty() {
        require(warehouse, namespace).await?;
    }
    Ok(all)
}

pub(crate) async fn list(warehouse: &impl Warehouse, call: &Call<'_>) -> Result<Value> {
    let parent = Namespace::parse(call.parent);
    if !parent.0.is_empty() {
        parent.check()?;
    }
    let Page { names, next } = names(warehouse, &parent, "/", call).await?;
    let children: Vec<_> = names.into_iter().map(|name| [&parent.0[..], &[name]].concat()).collect();
    Ok(json!({ "namespaces": children, "next-page-token": next }))
}

/// Lists the tables or the views whose pointers the caller may read.
pub(crate) async fn list_entries(
    warehouse: &impl Warehouse,
    namespace: &Namespace,
    kind: Kind,
    call: &Call<'_>,
) -> Result<Value> {
    let Page { names, next } = names(warehouse, namespace, POINTER_SUFFIX, call).await?;
    let select = |name| async move {
        let id = Identifier { namespace: namespace.clone(), name };
        match (Entry { warehouse, id: &id, kind }).find().await {
            // A key that is no pointer must not hide the others.
            Err(error) if matches!(error.kind, ErrorKind::Forbidden | ErrorKind::BadRequest) => Ok(None),
            found => found.map(|found| found.filter(|pointer| pointer.kind == kind).map(|_| id)),
        }
    };
    let found: Vec<_> = stream::iter(names).map(select).buffered(READS_MAX).boxed().try_collect().await?;
    Ok(json!({ "identifiers": Vec::from_iter(found.into_iter().flatten()), "next-page-token": next }))
}
