//! Trash roots, the directories to which clients move deleted files.
//!
//! A rename cannot cross buckets, so each bucket has its own trash. In the bucket at `/` it is `/user/USER/.Trash`, as
//! in HDFS. In other buckets it is `.Trash/USER`, as with `ofs://`.

use std::future::ready;

use futures::stream::{self, BoxStream, StreamExt, TryStreamExt};
use ozone_client::fs::path::{ALL_VOLUMES, ResolvedPath};
use ozone_client::fs::status::FileStatus;
use ozone_common::name::trash_home;
use ozone_common::{Error, ErrorCode};
use serde_json::{Value, json};

use super::{Reply, WebRequest};
use crate::error::{Exception, HdfsError, HdfsResult};
use crate::namenode::Call;

/// LIMIT: maximum number of trash roots in a response, which cannot be paginated.
const ROOTS_MAX: usize = 10_000;

/// Returns the path of the directory that contains the volumes, if `/` resolves to `fs_root`.
fn volumes_path(fs_root: &ResolvedPath) -> &'static str {
    if *fs_root == ResolvedPath::Top { "" } else { ALL_VOLUMES }
}

/// Returns the user's trash root for a file at `location`.
fn root_for(fs_root: &ResolvedPath, location: &ResolvedPath, user: &str) -> String {
    let user = trash_home(user);
    match location {
        ResolvedPath::In(bucket, _) if !matches!(fs_root, ResolvedPath::In(root_bucket, _) if root_bucket == bucket) => {
            format!("{}/{}/{}/.Trash/{user}", volumes_path(fs_root), bucket.volume, bucket.bucket)
        }
        _ => format!("/user/{user}/.Trash"),
    }
}

pub(super) async fn root(req: WebRequest) -> HdfsResult<Reply> {
    let call = &req.call;
    let path = root_for(&call.resolve("/").await?, &call.resolve(&req.path).await?, &call.user);
    Ok(Reply::Json(json!({ "Path": path })))
}

/// Handles `GETTRASHROOTS`: lists the existing trash roots that the caller may see, in all buckets.
pub(super) async fn roots(req: WebRequest) -> HdfsResult<Reply> {
    let call = &req.call;
    let all_users = req.parameters.flag("allusers")?;
    let fs_root = call.resolve("/").await?;
    let mut found = Vec::new();
    if fs_root != ResolvedPath::Top {
        add_bucket_roots(call, &fs_root, &fs_root, all_users, &mut found).await?;
    }
    let mut volumes = directories(call, &ResolvedPath::Top);
    while let Some(name) = volumes.try_next().await? {
        let volume = ResolvedPath::Volume(name);
        let mut buckets = directories(call, &volume);
        while let Some(name) = buckets.try_next().await? {
            let bucket = volume.join(name.as_bytes())?;
            if bucket != fs_root {
                add_bucket_roots(call, &fs_root, &bucket, all_users, &mut found).await?;
            }
        }
    }
    Ok(Reply::Json(json!({ "Paths": found })))
}

/// Adds the trash roots of one bucket to `found`, either of all users or only of the caller.
async fn add_bucket_roots(
    call: &Call,
    fs_root: &ResolvedPath,
    bucket: &ResolvedPath,
    all_users: bool,
    found: &mut Vec<Value>,
) -> HdfsResult<()> {
    let homes = bucket.join(if bucket == fs_root { "user" } else { ".Trash" }.as_bytes())?;
    let mut users =
        if all_users { directories(call, &homes) } else { stream::iter([Ok(call.user.to_string())]).boxed() };
    while let Some(user) = users.try_next().await? {
        let path = root_for(fs_root, bucket, &user);
        let location = call.resolve(&path).await?;
        match call.fs.status(&call.ctx, &location).await {
            Ok(status) if status.is_directory => add_root(found, trash_root_json(&path, &status))?,
            Err(error) if !is_inaccessible(&error) => return Err(error.into()),
            _ => {}
        }
    }
    Ok(())
}

/// Adds a trash root to `found`. Fails at the limit, because a client would take a truncated list for a complete one.
fn add_root(found: &mut Vec<Value>, root: Value) -> HdfsResult<()> {
    if found.len() >= ROOTS_MAX {
        let text = format!("more than {ROOTS_MAX} trash roots: list `/user` and each bucket's `.Trash` instead");
        return Err(HdfsError::new(Exception::Io, text));
    }
    found.push(root);
    Ok(())
}

/// Streams the names of a directory's subdirectories. The stream is empty if the directory is inaccessible from the
/// start.
fn directories<'a>(call: &'a Call, location: &'a ResolvedPath) -> BoxStream<'a, Result<String, Error>> {
    let entries = call.fs.entries(move || call.ctx.clone(), location);
    let names = entries.enumerate().filter_map(|(index, entry)| {
        ready(match entry {
            Ok(entry) if entry.is_directory => Some(Ok(String::from_utf8_lossy(&entry.name).into_owned())),
            Err(error) if index != 0 || !is_inaccessible(&error) => Some(Err(error)),
            _ => None,
        })
    });
    names.boxed()
}

/// Returns whether `error` means that the directory does not exist or that the user may not access it.
fn is_inaccessible(error: &Error) -> bool {
    use ErrorCode::{LinkLoop, NotADirectory, NotSupported, PermissionDenied};
    Exception::from_code(error.code) == Exception::FileNotFound
        || matches!(error.code, LinkLoop | NotADirectory | NotSupported | PermissionDenied)
}

fn trash_root_json(path: &str, status: &FileStatus) -> Value {
    json!({
        "access_time": 0,
        "block_replication": status.replication,
        "blocksize": status.block_size,
        "group": status.group(),
        "isdir": true,
        "length": status.length,
        "modification_time": status.modified_ms,
        "owner": status.owner,
        "path": path,
        "permission": format!("{:o}", status.mode),
    })
}

#[cfg(test)]
mod tests {
    use ozone_client::fs::path::Root;

    use super::*;

    #[test]
    fn rejects_trash_root_beyond_limit() {
        let mut found = vec![Value::Null; ROOTS_MAX - 1];
        add_root(&mut found, Value::Null).unwrap();
        let error = add_root(&mut found, Value::Null).unwrap_err();
        assert_eq!((error.exception, found.len()), (Exception::Io, ROOTS_MAX));
        assert!(error.message.starts_with("more than 10000 trash roots"), "{error:?}");
    }

    #[test]
    fn trash_root_is_in_bucket_of_path() {
        for (fs_root, path, trash) in [
            ("/v/b", "/a", "/user/al/.Trash"),
            ("/v/b", "/.reserved/volumes/v/b/a", "/user/al/.Trash"),
            ("/v/b", "/.reserved/volumes/v/c/a", "/.reserved/volumes/v/c/.Trash/al"),
            ("/", "/v/c/a", "/v/c/.Trash/al"),
        ] {
            let fs_root: Root = fs_root.parse().unwrap();
            assert_eq!(root_for(&fs_root.find("/").unwrap(), &fs_root.find(path).unwrap(), "al"), trash, "{path}");
        }
        assert_eq!(root_for(&ResolvedPath::Top, &ResolvedPath::Top, "hive/host"), "/user/hive_host/.Trash");
    }
}
