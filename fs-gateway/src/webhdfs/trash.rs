//! Trash roots, the directories to which clients move deleted files.
//!
//! A rename cannot cross buckets, so each bucket has its own trash. In the bucket at `/` it is `/user/USER/.Trash`, as
//! in HDFS. In other buckets it is `.Trash/USER`, as with `ofs://`.

use std::future::ready;

use futures::stream::{self, BoxStream, StreamExt, TryStreamExt};
use ozone_client::fs::path::{ALL_VOLUMES, Place};
use ozone_client::fs::status::FileStatus;
use ozone_common::name::trash_home;
use ozone_common::{Error, ErrorCode};
use serde_json::{Value, json};

use super::{Asked, Reply};
use crate::error::{Answer, Exception, Fault};
use crate::namenode::Call;

/// LIMIT: maximum number of trash roots in a response, which cannot be paginated.
const ROOTS_MAX: usize = 10_000;

/// Returns the path of the directory that contains the volumes, if `/` resolves to `fs_root`.
fn volumes(top: &Place) -> &'static str {
    if *top == Place::Top { "" } else { ALL_VOLUMES }
}

/// Returns the user's trash root for a file at `location`.
fn root_for(top: &Place, place: &Place, user: &str) -> String {
    let user = trash_home(user);
    match place {
        Place::In(at, _) if !matches!(top, Place::In(own, _) if own == at) => {
            format!("{}/{}/{}/.Trash/{user}", volumes(top), at.volume, at.bucket)
        }
        _ => format!("/user/{user}/.Trash"),
    }
}

pub(super) async fn root(asked: Asked) -> Answer<Reply> {
    let call = &asked.call;
    let path = root_for(&call.place("/")?, &call.place(&asked.path)?, &call.user);
    Ok(Reply::Json(json!({ "Path": path })))
}

/// Handles `GETTRASHROOTS`: lists the existing trash roots that the caller may see, in all buckets.
pub(super) async fn roots(asked: Asked) -> Answer<Reply> {
    let (call, of_all) = (&asked.call, asked.parameters.flag("allusers")?);
    let top = call.place("/")?;
    let mut found = Vec::new();
    if top != Place::Top {
        add_roots_of(call, &top, &top, of_all, &mut found).await?;
    }
    let mut volumes = directories(call, &Place::Top);
    while let Some(name) = volumes.try_next().await? {
        let volume = Place::Volume(name);
        let mut buckets = directories(call, &volume);
        while let Some(name) = buckets.try_next().await? {
            let bucket = volume.join(name.as_bytes())?;
            if bucket != top {
                add_roots_of(call, &top, &bucket, of_all, &mut found).await?;
            }
        }
    }
    Ok(Reply::Json(json!({ "Paths": found })))
}

/// Adds the trash roots of one bucket to `found`, either of all users or only of the caller.
async fn add_roots_of(call: &Call, top: &Place, bucket: &Place, of_all: bool, found: &mut Vec<Value>) -> Answer<()> {
    let homes = bucket.join(if bucket == top { "user" } else { ".Trash" }.as_bytes())?;
    let mut users = if of_all { directories(call, &homes) } else { stream::iter([Ok(call.user.to_string())]).boxed() };
    while let Some(user) = users.try_next().await? {
        let path = root_for(top, bucket, &user);
        let place = call.place(&path)?;
        match call.fs.status(&call.ctx, &place).await {
            Ok(status) if status.is_directory => add(found, describe(&path, &status))?,
            Err(error) if !is_out_of_reach(&error) => return Err(error.into()),
            _ => {}
        }
    }
    Ok(())
}

/// Adds a trash root to `found`. Fails at the limit, because a client would take a truncated list for a complete one.
fn add(found: &mut Vec<Value>, root: Value) -> Answer<()> {
    if found.len() >= ROOTS_MAX {
        let text = format!("more than {ROOTS_MAX} trash roots: list `/user` and each bucket's `.Trash` instead");
        return Err(Fault::new(Exception::Io, text));
    }
    found.push(root);
    Ok(())
}

/// Streams the names of a directory's subdirectories. The stream is empty if the directory is inaccessible from the
/// start.
fn directories<'a>(call: &'a Call, place: &'a Place) -> BoxStream<'a, Result<String, Error>> {
    let entries = call.fs.entries(move || call.ctx.clone(), place);
    let names = entries.enumerate().filter_map(|(index, entry)| {
        ready(match entry {
            Ok(entry) if entry.is_directory => Some(Ok(String::from_utf8_lossy(&entry.name).into_owned())),
            Err(error) if index != 0 || !is_out_of_reach(&error) => Some(Err(error)),
            _ => None,
        })
    });
    names.boxed()
}

/// Returns whether `error` means that the directory does not exist or that the user may not access it.
fn is_out_of_reach(error: &Error) -> bool {
    use ErrorCode::{LinkLoop, NotADirectory, NotSupported, PermissionDenied};
    Exception::of(error.code) == Exception::FileNotFound
        || matches!(error.code, LinkLoop | NotADirectory | NotSupported | PermissionDenied)
}

fn describe(path: &str, status: &FileStatus) -> Value {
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
    fn a_root_beyond_the_limit_is_refused() {
        let mut found = vec![Value::Null; ROOTS_MAX - 1];
        add(&mut found, Value::Null).unwrap();
        let fault = add(&mut found, Value::Null).unwrap_err();
        assert_eq!((fault.exception, found.len()), (Exception::Io, ROOTS_MAX));
        assert!(fault.message.starts_with("more than 10000 trash roots"), "{fault:?}");
    }

    #[test]
    fn the_trash_of_a_path_is_in_its_bucket() {
        for (top, path, trash) in [
            ("/v/b", "/a", "/user/al/.Trash"),
            ("/v/b", "/.reserved/volumes/v/b/a", "/user/al/.Trash"),
            ("/v/b", "/.reserved/volumes/v/c/a", "/.reserved/volumes/v/c/.Trash/al"),
            ("/", "/v/c/a", "/v/c/.Trash/al"),
        ] {
            let top: Root = top.parse().unwrap();
            assert_eq!(root_for(&top.find("/").unwrap(), &top.find(path).unwrap(), "al"), trash, "{path}");
        }
        assert_eq!(root_for(&Place::Top, &Place::Top, "hive/host"), "/user/hive_host/.Trash");
    }
}
