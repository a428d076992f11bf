//! A simulated bucket, which reorders calls and loses requests and responses.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use serde_json::{Value, json};

use crate::ErrorKind::*;
use crate::{Call, Condition, Listed, Object, Page, Properties, Result, Route, Warehouse, Write};

pub const TABLE: &str = "namespaces/n/tables/t";
type Keys = BTreeMap<String, Bytes>;

#[derive(Default)]
pub struct Bucket {
    pub keys: Mutex<Keys>,
    /// The label that was written with each data.
    pub labels: Mutex<BTreeMap<Bytes, String>>,
    pub reads: AtomicU64,
    /// Whether it admits only the writes of a cleanup.
    pub is_full: bool,
    draws: AtomicU64,
    pub is_lossy: bool,
}

fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

fn require(keys: &Keys, key: &str, etag: Option<&str>) -> Result<()> {
    let holds = keys.get(key).map(|data| hash(data).to_string()).as_deref() == etag;
    holds.then_some(()).ok_or(CommitFailed.with(key))
}

impl Bucket {
    async fn step<T>(&self, effect: impl FnOnce(&mut Keys) -> Result<T>) -> Result<T> {
        for _ in 0..self.random() % 4 {
            tokio::task::yield_now().await;
        }
        let fate = if self.is_lossy { self.random() % 20 } else { 2 };
        let result = (fate != 0).then(|| effect(&mut self.keys.lock()));
        result.filter(|_| fate != 1).unwrap_or(Err(ServiceUnavailable.with("lost")))
    }

    pub async fn call(&self, method: &str, path: &str, body: Value) -> Result<Value> {
        self.send(method, path, Call { body: body.to_string().as_bytes(), purges: true, ..Call::default() }).await
    }

    pub async fn send(&self, method: &str, path: &str, call: Call<'_>) -> Result<Value> {
        let response = Route::find(method, &format!("/v1/lake/{path}"))?.serve(self, &call).await?;
        Ok(if response.is_empty() { Value::Null } else { serde_json::from_slice(&response).unwrap() })
    }

    pub async fn create(&self, name: &str) -> Result<Value> {
        let table = json!({ "name": name, "schema": schema("long"), "properties": { "format-version": "3" } });
        self.call("POST", "namespaces/n/tables", table).await
    }

    /// Adds a file as an engine does.
    pub fn add(&self, key: &str, data: impl Into<Bytes>) {
        self.keys.lock().insert(key.to_owned(), data.into());
    }

    fn page(&self, keys: &Keys, directory: &str, cut: fn(&str) -> &str) -> Page {
        let listed = |(key, data): (&String, &Bytes)| {
            let label = self.labels.lock().get(data).cloned().unwrap_or_default();
            Some((cut(key.strip_prefix(directory)?).to_owned(), label))
        };
        let keys = BTreeMap::from_iter(keys.iter().filter_map(listed));
        Page { keys: keys.into_iter().map(|(name, label)| Listed { name, label }).collect(), next: None }
    }

    pub async fn new(seed: u64) -> Self {
        let bucket = Self { draws: (seed << 32).into(), ..Self::default() };
        bucket.call("POST", "namespaces", json!({ "namespace": ["n"], "properties": { "a": "b" } })).await.unwrap();
        bucket
    }
}

impl Warehouse for Bucket {
    type Reservation = ();

    fn name(&self) -> &str {
        "lake"
    }

    fn now_ms(&self) -> i64 {
        (self.random() % 1000) as i64
    }

    fn random(&self) -> u128 {
        hash(self.draws.fetch_add(1, Ordering::Relaxed)).into()
    }

    async fn reserve(&self, _: usize) -> Result<()> {
        Ok(())
    }

    async fn get(&self, key: &str) -> Result<Option<Object<()>>> {
        self.reads.fetch_add(1, Ordering::Relaxed);
        let object = |data: &Bytes| {
            let label = self.labels.lock().get(data).cloned().unwrap_or_default();
            Object { data: data.clone(), etag: hash(data).to_string(), label, reservation: () }
        };
        self.step(|keys| Ok(keys.get(key).map(object))).await
    }

    async fn put(&self, key: &str, data: Bytes, Write { condition, label, is_cleanup }: Write<'_>) -> Result<()> {
        if self.is_full && !is_cleanup {
            return Err(Forbidden.with("the quota is exceeded"));
        }
        self.labels.lock().insert(data.clone(), label.to_owned());
        let etag = if let Condition::Unchanged(etag) = condition { Some(etag) } else { None };
        self.step(|keys| require(keys, key, etag).map(|()| drop(keys.insert(key.into(), data)))).await
    }

    async fn rename(&self, from: &str, etag: &str, to: &str) -> Result<()> {
        let rename = |keys: &mut Keys| {
            if !etag.is_empty() {
                require(keys, from, Some(etag))?;
            }
            keys.get(&to[..=to.rfind('/').unwrap()]).ok_or(NoSuchNamespace.with(to))?;
            require(keys, to, None).or(Err(AlreadyExists.with(to)))?;
            let data = keys.remove(from).unwrap();
            keys.insert(to.into(), data);
            Ok(())
        };
        self.step(rename).await
    }

    async fn delete(&self, key: &str, etag: &str) -> Result<()> {
        self.step(|keys| require(keys, key, Some(etag)).map(|()| drop(keys.remove(key)))).await
    }

    async fn discard(&self, key: &str) {
        self.keys.lock().remove(key);
    }

    async fn list(&self, directory: &str, _: &str, _: usize) -> Result<Page> {
        self.step(|keys| Ok(self.page(keys, directory, |rest| rest.split_inclusive('/').next().unwrap_or("")))).await
    }

    async fn survey(&self, directory: &str, _: &str) -> Result<Page> {
        self.step(|keys| Ok(self.page(keys, directory, |rest| rest))).await
    }

    async fn inspect(&self, key: &str) -> Result<Option<Object<()>>> {
        self.get(key).await
    }

    async fn check_removal(&self, _: &str) -> Result<()> {
        Ok(())
    }

    async fn remove_directory(&self, directory: &str, to_trash: bool) -> Result<()> {
        let remove = |keys: &mut Keys| {
            let is_empty = keys.keys().filter(|key| key.starts_with(directory)).count() == 1;
            (to_trash || is_empty).then(|| keys.retain(|key, _| !key.starts_with(directory)))
        };
        self.step(|keys| remove(keys).ok_or(NamespaceNotEmpty.with(directory))).await
    }

    async fn vend(&self, paths: &[&str]) -> Result<Option<Properties>> {
        Ok(Some([("paths".to_owned(), paths.join(" "))].into()))
    }
}

pub fn schema(kind: &str) -> Value {
    json!({ "type": "struct", "fields": [{ "id": 7, "name": "x", "required": false, "type": kind }] })
}

/// Returns the commit that adds a snapshot of one row to a branch.
pub fn append(table: &Value, branch: &str, id: i64) -> Value {
    let parent = &table["refs"][branch]["snapshot-id"];
    let snapshot = json!({
        "snapshot-id": id, "parent-snapshot-id": parent, "timestamp-ms": id % 1000, "manifest-list": "m",
        "sequence-number": table["last-sequence-number"].as_i64().unwrap_or(0) + 1,
        "first-row-id": table["next-row-id"], "added-rows": 1,
    });
    let limits =
        json!({ "write.metadata.previous-versions-max": "1", "write.metadata.delete-after-commit.enabled": "true" });
    json!({
        "requirements": [{ "type": "assert-ref-snapshot-id", "ref": branch, "snapshot-id": parent }],
        "updates": [
            { "action": "add-snapshot", "snapshot": snapshot },
            { "action": "set-snapshot-ref", "ref-name": branch, "type": "branch", "snapshot-id": id },
            { "action": "set-properties", "updates": limits },
        ],
    })
}

pub fn numbers(list: &Value, name: &str) -> Vec<i64> {
    list.as_array().unwrap().iter().map(|item| item[name].as_i64().unwrap()).collect()
}
