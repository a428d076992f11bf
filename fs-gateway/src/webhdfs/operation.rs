//! The table of WebHDFS operations, and the handlers that translate them to `ClientProtocol` calls.

use base64::Engine;
use base64::prelude::{BASE64_STANDARD, BASE64_STANDARD_NO_PAD};
use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use http::Method;
use ozone_client::fs::acl;
use ozone_client::memory::Reservation;
use serde_json::json;

use super::{Asked, Reply, body, delegation, is, json as to_json, trash};
use crate::error::{Answer, Exception, Fault};
use crate::hadoop::*;
use crate::namenode::{admin, attributes, change, look, snapshot};

type Handler = fn(Asked) -> BoxFuture<'static, Answer<Reply>>;

macro_rules! operations {
    ($($method:literal $name:literal $handler:path;)*) => {
        /// The HTTP method, name and handler of each supported operation.
        pub(crate) const OPERATIONS: &[(&str, &str, Handler)] = &[$(($method, $name, |req| $handler(req).boxed())),*];
    };
}

operations! {
    "GET" "OPEN" body::open;
    "GET" "GETFILESTATUS" file_status;
    "GET" "LISTSTATUS" list_status;
    "GET" "LISTSTATUS_BATCH" list_status_batch;
    "GET" "GETCONTENTSUMMARY" content_summary;
    "GET" "GETQUOTAUSAGE" quota_usage;
    "GET" "GETFILECHECKSUM" body::file_checksum;
    "GET" "GETHOMEDIRECTORY" home_directory;
    "GET" "GETTRASHROOT" trash::root;
    "GET" "GETTRASHROOTS" trash::roots;
    "GET" "GETDELEGATIONTOKEN" delegation::get;
    "GET" "GET_BLOCK_LOCATIONS" located_blocks;
    "GET" "GETFILEBLOCKLOCATIONS" block_locations;
    "GET" "GETSERVERDEFAULTS" server_defaults;
    "GET" "GETSTATUS" fs_status;
    "GET" "GETLINKTARGET" link_target;
    "GET" "GETFILELINKSTATUS" file_status;
    "GET" "CHECKACCESS" check_access;
    "GET" "GETACLSTATUS" acl_status;
    "GET" "GETXATTRS" get_extended;
    "GET" "LISTXATTRS" list_extended;
    "GET" "GETALLSTORAGEPOLICY" storage_policies;
    "GET" "GETSTORAGEPOLICY" storage_policy;
    "GET" "GETECPOLICIES" coding_policies;
    "GET" "GETECPOLICY" coding_policy;
    "GET" "GETSNAPSHOTLIST" snapshot_list;
    "GET" "GETSNAPSHOTDIFF" snapshot_diff;
    "GET" "GETSNAPSHOTTABLEDIRECTORYLIST" snapshottable;
    "PUT" "CREATE" body::create;
    "PUT" "MKDIRS" make_directories;
    "PUT" "RENAME" rename;
    "PUT" "SETPERMISSION" set_permission;
    "PUT" "SETOWNER" set_owner;
    "PUT" "SETREPLICATION" set_replication;
    "PUT" "SETTIMES" set_times;
    "PUT" "RENEWDELEGATIONTOKEN" delegation::renew;
    "PUT" "CANCELDELEGATIONTOKEN" delegation::cancel;
    "PUT" "SETACL" set_acl;
    "PUT" "MODIFYACLENTRIES" modify_acl;
    "PUT" "REMOVEACLENTRIES" remove_acl_entries;
    "PUT" "REMOVEDEFAULTACL" remove_default_acl;
    "PUT" "REMOVEACL" remove_acl;
    "PUT" "SETXATTR" set_extended;
    "PUT" "REMOVEXATTR" remove_extended;
    "PUT" "SETSTORAGEPOLICY" set_storage_policy;
    "PUT" "SETQUOTA" set_quota;
    "PUT" "ALLOWSNAPSHOT" allow_snapshot;
    "PUT" "DISALLOWSNAPSHOT" disallow_snapshot;
    "PUT" "CREATESNAPSHOT" create_snapshot;
    "PUT" "RENAMESNAPSHOT" rename_snapshot;
    "POST" "APPEND" body::append;
    "POST" "CONCAT" concat;
    "POST" "TRUNCATE" truncate;
    "POST" "UNSETSTORAGEPOLICY" unset_storage_policy;
    "DELETE" "DELETE" delete;
    "DELETE" "DELETESNAPSHOT" delete_snapshot;
}

pub(super) fn find(method: &Method, name: &str) -> Option<Handler> {
    OPERATIONS.iter().find(|(by, known, _)| is(method, by) && *known == name).map(|(.., handler)| *handler)
}

/// The HDFS operations that the gateway does not support. They need a different error than unknown operations: Hadoop's
/// client falls back from `GETSNAPSHOTDIFFLISTING` to `GETSNAPSHOTDIFF` only if the former is unsupported.
const UNSUPPORTED: &[&str] = &[
    "CREATESYMLINK",
    "DISABLEECPOLICY",
    "ENABLEECPOLICY",
    "GETECCODECS",
    "GETSNAPSHOTDIFFLISTING",
    "SATISFYSTORAGEPOLICY",
    "SETECPOLICY",
    "SETQUOTABYSTORAGETYPE",
    "UNSETECPOLICY",
];

/// Returns the error for an operation that [`find`] does not find.
pub(super) fn refusal(method: &Method, name: &str) -> Fault {
    if UNSUPPORTED.contains(&name) {
        return Fault::new(Exception::Unsupported, format!("{name} is not supported"));
    }
    let text = match OPERATIONS.iter().find(|(_, known, _)| *known == name) {
        Some((by, ..)) => format!("operation {name} requires HTTP method {by}, not {method}"),
        None => format!("unknown operation {name}"),
    };
    Fault::new(Exception::IllegalArgument, format!("Invalid value for webhdfs parameter \"op\": {text}"))
}

impl Asked {
    fn src(&self) -> Src {
        Src { src: self.path.clone() }
    }
}

fn done(_: Void) -> Reply {
    Reply::Empty
}

fn truth(answer: Bool) -> Reply {
    Reply::Json(json!({ "boolean": answer.result }))
}

async fn file_status(asked: Asked) -> Answer<Reply> {
    let status = look::file_info(&asked.call, asked.src()).await?.fs.ok_or_else(|| Fault::missing(&asked.path))?;
    Ok(Reply::Json(json!({ "FileStatus": to_json::status(&status) })))
}

/// Returns the page of a directory listing that follows the name `start_after`.
async fn page(asked: &Asked, start_after: Bytes) -> Answer<DirectoryListing> {
    let request = GetListingRequest { src: asked.path.clone(), start_after, need_location: false };
    look::listing(&asked.call, request).await?.dir_list.ok_or_else(|| Fault::missing(&asked.path))
}

/// A serialized response, with the memory reservations that it holds until it is sent.
struct Held {
    text: Vec<u8>,
    memory: Vec<Reservation>,
}

impl AsRef<[u8]> for Held {
    fn as_ref(&self) -> &[u8] {
        &self.text
    }
}

async fn list_status(asked: Asked) -> Answer<Reply> {
    // LIMIT: as in HDFS, one response lists the whole directory, but it may use at most a quarter of `fs.memory_max`.
    // `LISTSTATUS_BATCH` returns larger directories in pages.
    let most = asked.call.gateway.config.memory_max.get() / 4;
    let first = page(&asked, Bytes::new()).await?;
    if first.remaining_entries == 0 {
        return Ok(Reply::Json(to_json::statuses(&first.partial_listing)));
    }
    let mut listing = first;
    let mut text = Held { text: br#"{"FileStatuses":{"FileStatus":["#.to_vec(), memory: Vec::new() };
    let mut reserved = 0;
    loop {
        for status in &listing.partial_listing {
            text.text.extend_from_slice(to_json::status(status).to_string().as_bytes());
            text.text.push(b',');
        }
        let length = text.text.len() as u64;
        if length > most {
            let text = format!("{}: too many entries for one response; use LISTSTATUS_BATCH", asked.path);
            return Err(Fault::new(Exception::Io, text));
        }
        text.memory.push(asked.call.gateway.memory.reserve(length - reserved).await?);
        reserved = length;
        let last = listing.partial_listing.last().map(|last| last.path.clone()).unwrap_or_default();
        if listing.remaining_entries == 0 || last.is_empty() {
            break;
        }
        listing = page(&asked, last).await?;
    }
    text.text.pop();
    text.text.extend_from_slice(b"]}}");
    Ok(Reply::Text(Bytes::from_owner(text)))
}

async fn list_status_batch(asked: Asked) -> Answer<Reply> {
    let after = asked.parameters.text("startafter").unwrap_or_default().to_owned();
    let DirectoryListing { partial_listing, remaining_entries } = page(&asked, after.into()).await?;
    let partial = to_json::statuses(&partial_listing);
    Ok(Reply::Json(json!({ "DirectoryListing": { "partialListing": partial, "remainingEntries": remaining_entries } })))
}

async fn content_summary(asked: Asked) -> Answer<Reply> {
    Ok(Reply::Json(to_json::content_summary(&look::content_summary(&asked.call, asked.src()).await?.summary)))
}

async fn quota_usage(asked: Asked) -> Answer<Reply> {
    Ok(Reply::Json(to_json::quota_usage(&look::quota_usage(&asked.call, asked.src()).await?.usage)))
}

async fn home_directory(asked: Asked) -> Answer<Reply> {
    Ok(Reply::Json(json!({ "Path": format!("/user/{}", asked.call.user) })))
}

async fn find_blocks(asked: &Asked) -> Answer<LocatedBlocks> {
    let (offset, length) = (asked.parameters.value("offset")?, asked.parameters.value("length")?);
    let request = GetBlockLocationsRequest {
        src: asked.path.clone(),
        offset: offset.unwrap_or(0),
        length: length.unwrap_or(i64::MAX as u64),
    };
    Ok(look::block_locations(&asked.call, request).await?.locations.unwrap_or_default())
}

async fn located_blocks(asked: Asked) -> Answer<Reply> {
    Ok(Reply::Json(to_json::located_blocks(&find_blocks(&asked).await?)))
}

async fn block_locations(asked: Asked) -> Answer<Reply> {
    Ok(Reply::Json(to_json::block_locations(&find_blocks(&asked).await?)))
}

async fn server_defaults(asked: Asked) -> Answer<Reply> {
    Ok(Reply::Json(to_json::server_defaults(&admin::server_defaults(&asked.call, Void {}).await?.server_defaults)))
}

async fn fs_status(asked: Asked) -> Answer<Reply> {
    let GetFsStatsResponse { capacity, used, remaining, .. } = admin::stats(&asked.call, Void {}).await?;
    Ok(Reply::Json(json!({ "FsStatus": { "capacity": capacity, "used": used, "remaining": remaining } })))
}

async fn link_target(asked: Asked) -> Answer<Reply> {
    look::nothing_at(&asked.call, asked.src()).await?;
    Err(Fault::new(Exception::Io, format!("Path {} is not a symbolic link", asked.path)))
}

async fn check_access(asked: Asked) -> Answer<Reply> {
    let mode = asked.parameters.action()?;
    look::check_access(&asked.call, CheckAccessRequest { path: asked.path.clone(), mode }).await.map(done)
}

async fn acl_status(asked: Asked) -> Answer<Reply> {
    let AclStatus { owner, group, sticky, entries, permission } =
        attributes::get_acl(&asked.call, asked.src()).await?.result;
    let entries = entries.into_iter().map(|entry| Ok(attributes::of_client(entry)?.to_string()));
    let entries = entries.collect::<Answer<Vec<_>>>()?;
    Ok(Reply::Json(json!({ "AclStatus": {
        "entries": entries,
        "group": group,
        "owner": owner,
        "permission": format!("{:o}", permission.map_or(0, |permission| permission.perm & 0o777)),
        "stickyBit": sticky,
    } })))
}

/// Builds a `ClientProtocol` request from the `aclspec` parameter.
fn acl_request(asked: &Asked) -> Answer<AclRequest> {
    let entries = acl::parse(asked.parameters.needed("aclspec")?)?;
    Ok(AclRequest { src: asked.path.clone(), acl_spec: entries.into_iter().map(attributes::for_clients).collect() })
}

fn no_entries(asked: &Asked) -> AclRequest {
    AclRequest { src: asked.path.clone(), acl_spec: Vec::new() }
}

async fn set_acl(asked: Asked) -> Answer<Reply> {
    attributes::set_acl(&asked.call, acl_request(&asked)?).await.map(done)
}

async fn modify_acl(asked: Asked) -> Answer<Reply> {
    attributes::modify_acl(&asked.call, acl_request(&asked)?).await.map(done)
}

async fn remove_acl_entries(asked: Asked) -> Answer<Reply> {
    attributes::remove_acl_entries(&asked.call, acl_request(&asked)?).await.map(done)
}

async fn remove_default_acl(asked: Asked) -> Answer<Reply> {
    attributes::remove_default_acl(&asked.call, no_entries(&asked)).await.map(done)
}

async fn remove_acl(asked: Asked) -> Answer<Reply> {
    attributes::remove_acl(&asked.call, no_entries(&asked)).await.map(done)
}

/// Builds an extended attribute from its full name, such as `user.color`.
fn extended(name: &str, value: Option<Bytes>) -> Answer<XAttr> {
    let namespaces = attributes::NAMESPACES;
    let split = name.split_once('.').and_then(|(namespace, rest)| {
        let namespace = namespaces.iter().position(|known| known.eq_ignore_ascii_case(namespace))?;
        (!rest.is_empty()).then_some((namespace as u32, rest.to_owned()))
    });
    let (namespace, name) = split.ok_or_else(|| {
        let text =
            format!("An XAttr name must be prefixed with user/trusted/security/system/raw, followed by a '.': {name}");
        Fault::new(Exception::IllegalArgument, text)
    })?;
    Ok(XAttr { namespace, name, value })
}

/// Encodes an attribute value like Hadoop's `XAttrCodec`: as quoted text, as Base64 after `0s`, or as hex after `0x`.
fn encode(value: &[u8], encoding: &str) -> String {
    match encoding.to_ascii_lowercase().as_str() {
        "text" => format!("\"{}\"", String::from_utf8_lossy(value)),
        "base64" => format!("0s{}", BASE64_STANDARD.encode(value)),
        _ => format!("0x{}", hex::encode(value)),
    }
}

fn decode(value: &str) -> Answer<Bytes> {
    if let Some(text) = value.strip_prefix('"').and_then(|text| text.strip_suffix('"')) {
        return Ok(Bytes::copy_from_slice(text.as_bytes()));
    }
    let bytes = match value.split_at_checked(2) {
        Some(("0x" | "0X", digits)) => hex::decode(digits).map_err(|error| error.to_string()),
        Some(("0s" | "0S", digits)) => {
            BASE64_STANDARD_NO_PAD.decode(digits.trim_end_matches('=')).map_err(|error| error.to_string())
        }
        _ => Ok(value.as_bytes().to_vec()),
    };
    bytes
        .map(Into::into)
        .map_err(|error| Fault::new(Exception::IllegalArgument, format!("invalid XAttr value `{value}`: {error}")))
}

async fn get_extended(asked: Asked) -> Answer<Reply> {
    let names = asked.parameters.all("xattr.name").filter(|name| !name.is_empty());
    let x_attrs = names.map(|name| extended(name, None)).collect::<Answer<Vec<_>>>()?;
    let found = attributes::get_extended(&asked.call, XAttrsRequest { src: asked.path.clone(), x_attrs }).await?;
    let encoding = asked.parameters.text("encoding").unwrap_or("text");
    let entry = |row: &XAttr| json!({ "name": attributes::whole_name(row).unwrap_or_default(), "value": encode(row.value(), encoding) });
    Ok(Reply::Json(json!({ "XAttrs": found.x_attrs.iter().map(entry).collect::<Vec<_>>() })))
}

async fn list_extended(asked: Asked) -> Answer<Reply> {
    let found = attributes::list_extended(&asked.call, asked.src()).await?;
    let names = found.x_attrs.iter().map(attributes::whole_name).collect::<Answer<Vec<_>>>()?;
    // As in HDFS, the value is a string that contains a JSON array.
    Ok(Reply::Json(json!({ "XAttrNames": json!(names).to_string() })))
}

async fn set_extended(asked: Asked) -> Answer<Reply> {
    let value = decode(asked.parameters.text("xattr.value").unwrap_or_default())?;
    let attribute = extended(asked.parameters.needed("xattr.name")?, Some(value))?;
    let [create, replace] = ["CREATE", "REPLACE"].map(|option| u32::from(asked.parameters.has_option("flag", option)));
    let flag = asked.parameters.text("flag").map(|_| create | (replace << 1));
    let request = SetXAttrRequest { src: asked.path.clone(), x_attr: Some(attribute), flag };
    attributes::set_extended(&asked.call, request).await.map(done)
}

async fn remove_extended(asked: Asked) -> Answer<Reply> {
    let attribute = extended(asked.parameters.needed("xattr.name")?, None)?;
    let request = RemoveXAttrRequest { src: asked.path.clone(), x_attr: Some(attribute) };
    attributes::remove_extended(&asked.call, request).await.map(done)
}

async fn storage_policies(asked: Asked) -> Answer<Reply> {
    let found = admin::storage_policies(&asked.call, Void {}).await?;
    let policies: Vec<_> = found.policies.iter().map(to_json::storage_policy).collect();
    Ok(Reply::Json(json!({ "BlockStoragePolicies": { "BlockStoragePolicy": policies } })))
}

async fn storage_policy(asked: Asked) -> Answer<Reply> {
    let found = look::storage_policy(&asked.call, asked.src()).await?;
    Ok(Reply::Json(json!({ "BlockStoragePolicy": to_json::storage_policy(&found.storage_policy) })))
}

async fn set_storage_policy(asked: Asked) -> Answer<Reply> {
    let policy_name = asked.parameters.needed("storagepolicy")?.to_owned();
    change::set_storage_policy(&asked.call, SetStoragePolicyRequest { src: asked.path.clone(), policy_name })
        .await
        .map(done)
}

async fn unset_storage_policy(asked: Asked) -> Answer<Reply> {
    change::unset_storage_policy(&asked.call, asked.src()).await.map(done)
}

/// Returns an empty list, because erasure coding is a bucket property that needs no client support.
async fn coding_policies(_: Asked) -> Answer<Reply> {
    Ok(Reply::Json(json!({ "ErasureCodingPolicies": { "ErasureCodingPolicyInfo": [] } })))
}

async fn coding_policy(asked: Asked) -> Answer<Reply> {
    look::nothing_at(&asked.call, asked.src()).await?;
    Ok(Reply::Json(json!(null)))
}

async fn make_directories(asked: Asked) -> Answer<Reply> {
    let masked = FsPermission { perm: asked.parameters.mode("permission", 0o755)? };
    let request = MkdirsRequest { src: asked.path.clone(), masked, create_parent: true };
    change::make_directories(&asked.call, request).await.map(truth)
}

async fn rename(asked: Asked) -> Answer<Reply> {
    let dst = asked.parameters.needed("destination")?.to_owned();
    let src = asked.path.clone();
    match asked.parameters.text("renameoptions") {
        None | Some("") => {
            change::rename(&asked.call, RenameRequest { src, dst, overwrite_dest: None }).await.map(truth)
        }
        Some(_) => {
            let overwrite_dest = Some(asked.parameters.has_option("renameoptions", "OVERWRITE"));
            change::rename_strictly(&asked.call, RenameRequest { src, dst, overwrite_dest }).await.map(done)
        }
    }
}

async fn set_permission(asked: Asked) -> Answer<Reply> {
    let permission = FsPermission { perm: asked.parameters.mode("permission", 0o755)? };
    change::set_permission(&asked.call, SetPermissionRequest { src: asked.path.clone(), permission }).await.map(done)
}

async fn set_owner(asked: Asked) -> Answer<Reply> {
    let named = |name| asked.parameters.text(name).map(str::to_owned).filter(|name| !name.is_empty());
    let (username, groupname) = (named("owner"), named("group"));
    if username.is_none() && groupname.is_none() {
        return Err(Fault::new(Exception::IllegalArgument, "Both owner and group are empty."));
    }
    change::set_owner(&asked.call, SetOwnerRequest { src: asked.path.clone(), username, groupname }).await.map(done)
}

async fn set_replication(asked: Asked) -> Answer<Reply> {
    let replication = asked.parameters.value("replication")?.unwrap_or(3);
    change::set_replication(&asked.call, SetReplicationRequest { src: asked.path.clone(), replication })
        .await
        .map(truth)
}

async fn set_times(asked: Asked) -> Answer<Reply> {
    let time = |name| Ok::<_, Fault>(asked.parameters.value::<i64>(name)?.unwrap_or(-1) as u64);
    let (mtime, atime) = (time("modificationtime")?, time("accesstime")?);
    change::set_times(&asked.call, SetTimesRequest { src: asked.path.clone(), mtime, atime }).await.map(done)
}

async fn set_quota(asked: Asked) -> Answer<Reply> {
    let quota = |name| Ok::<_, Fault>(asked.parameters.value::<i64>(name)?.unwrap_or(i64::MAX) as u64);
    let (namespace_quota, storagespace_quota) = (quota("namespacequota")?, quota("storagespacequota")?);
    let request = SetQuotaRequest { path: asked.path.clone(), namespace_quota, storagespace_quota, storage_type: None };
    admin::set_quota(&asked.call, request).await.map(done)
}

async fn concat(asked: Asked) -> Answer<Reply> {
    let srcs = asked.parameters.needed("sources")?.split(',').map(str::to_owned).collect();
    change::concat(&asked.call, ConcatRequest { trg: asked.path.clone(), srcs }).await.map(done)
}

async fn truncate(asked: Asked) -> Answer<Reply> {
    asked.parameters.needed("newlength")?;
    let new_length = asked.parameters.value("newlength")?.unwrap_or(0);
    let request = TruncateRequest { src: asked.path.clone(), new_length, client_name: String::new() };
    change::truncate(&asked.call, request).await.map(truth)
}

async fn delete(asked: Asked) -> Answer<Reply> {
    let recursive = asked.parameters.flag("recursive")?;
    change::delete(&asked.call, DeleteRequest { src: asked.path.clone(), recursive }).await.map(truth)
}

async fn allow_snapshot(asked: Asked) -> Answer<Reply> {
    snapshot::allow(&asked.call, asked.src()).await.map(done)
}

async fn disallow_snapshot(asked: Asked) -> Answer<Reply> {
    snapshot::disallow(&asked.call, asked.src()).await.map(done)
}

fn snapshot_request(asked: &Asked) -> CreateSnapshotRequest {
    let snapshot_name = asked.parameters.text("snapshotname").map(str::to_owned);
    CreateSnapshotRequest { snapshot_root: asked.path.clone(), snapshot_name }
}

async fn create_snapshot(asked: Asked) -> Answer<Reply> {
    let made = snapshot::create(&asked.call, snapshot_request(&asked)).await?;
    Ok(Reply::Json(json!({ "Path": made.snapshot_path })))
}

async fn delete_snapshot(asked: Asked) -> Answer<Reply> {
    snapshot::delete(&asked.call, snapshot_request(&asked)).await.map(done)
}

async fn rename_snapshot(asked: Asked) -> Answer<Reply> {
    let request = RenameSnapshotRequest {
        snapshot_root: asked.path.clone(),
        snapshot_old_name: asked.parameters.needed("oldsnapshotname")?.to_owned(),
        snapshot_new_name: asked.parameters.needed("snapshotname")?.to_owned(),
    };
    snapshot::rename(&asked.call, request).await.map(done)
}

async fn snapshot_diff(asked: Asked) -> Answer<Reply> {
    let request = SnapshotDiffRequest {
        snapshot_root: asked.path.clone(),
        from_snapshot: asked.parameters.needed("oldsnapshotname")?.to_owned(),
        to_snapshot: asked.parameters.text("snapshotname").unwrap_or_default().to_owned(),
    };
    Ok(Reply::Json(to_json::snapshot_diff(&snapshot::difference(&asked.call, request).await?.diff_report)))
}

async fn snapshot_list(asked: Asked) -> Answer<Reply> {
    let list = snapshot::list(&asked.call, asked.src()).await?.list.unwrap_or_default();
    let parent = asked.path.trim_end_matches('/');
    let entry = |status: &SnapshotStatus| {
        json!({
            "deletionStatus": "ACTIVE",
            "dirStatus": to_json::status(&status.dir_status),
            "fullPath": format!("{parent}/.snapshot/{}", String::from_utf8_lossy(&status.dir_status.path)),
            "snapshotID": status.snapshot_id,
        })
    };
    Ok(Reply::Json(json!({ "SnapshotList": list.snapshots.iter().map(entry).collect::<Vec<_>>() })))
}

async fn snapshottable(asked: Asked) -> Answer<Reply> {
    let list = snapshot::directories(&asked.call, Void {}).await?.list.unwrap_or_default();
    let entry = |directory: &SnapshottableDirectory| {
        json!({
            "dirStatus": to_json::status(&directory.dir_status),
            "parentFullPath": String::from_utf8_lossy(&directory.parent_fullpath),
            "snapshotNumber": directory.snapshot_number,
            "snapshotQuota": directory.snapshot_quota,
        })
    };
    Ok(Reply::Json(json!({ "SnapshottableDirectoryList": list.directories.iter().map(entry).collect::<Vec<_>>() })))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_of_attributes_have_three_encodings() {
        for (encoding, text) in [("text", "\"hi\""), ("HEX", "0x6869"), ("base64", "0saGk=")] {
            assert_eq!(encode(b"hi", encoding), text);
            assert_eq!(decode(text).unwrap(), "hi");
        }
        assert_eq!(decode("hi").unwrap(), "hi");
        assert!(decode("0s!").is_err());
    }

    #[test]
    fn an_operation_that_only_hdfs_has_is_unsupported_and_not_unknown() {
        assert_eq!(refusal(&Method::GET, "GETSNAPSHOTDIFFLISTING").exception, Exception::Unsupported);
        assert_eq!(refusal(&Method::GET, "NOSUCHOP").exception, Exception::IllegalArgument);
        assert_eq!(refusal(&Method::GET, "MKDIRS").exception, Exception::IllegalArgument);
        assert!(OPERATIONS.iter().all(|(_, name, _)| !UNSUPPORTED.contains(name)));
    }
}
