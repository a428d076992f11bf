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

use super::{Reply, WebRequest, body, delegation, is_method, json as to_json, trash};
use crate::error::{Exception, HdfsError, HdfsResult};
use crate::hadoop::*;
use crate::message::charge_response;
use crate::namenode::{admin, attributes, listing, modify, policies, query, snapshot, snapshot_diff, storage};

type Handler = fn(WebRequest) -> BoxFuture<'static, HdfsResult<Reply>>;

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
    "GET" "GETXATTRS" get_xattrs;
    "GET" "LISTXATTRS" list_xattrs;
    "GET" "GETALLSTORAGEPOLICY" storage_policies;
    "GET" "GETSTORAGEPOLICY" storage_policy;
    "GET" "GETECPOLICIES" ec_policies;
    "GET" "GETECPOLICY" ec_policy;
    "GET" "GETSNAPSHOTLIST" snapshot_list;
    "GET" "GETSNAPSHOTDIFF" snapshot_diff;
    "GET" "GETSNAPSHOTTABLEDIRECTORYLIST" snapshottable_directories;
    "PUT" "CREATE" body::create;
    "PUT" "MKDIRS" mkdirs;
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
    "PUT" "SETXATTR" set_xattr;
    "PUT" "REMOVEXATTR" remove_xattr;
    "PUT" "SETSTORAGEPOLICY" set_storage_policy;
    "PUT" "SATISFYSTORAGEPOLICY" satisfy_storage_policy;
    "PUT" "ENABLEECPOLICY" enable_ec_policy;
    "PUT" "SETECPOLICY" set_ec_policy;
    "PUT" "SETQUOTA" set_quota;
    "PUT" "ALLOWSNAPSHOT" allow_snapshot;
    "PUT" "DISALLOWSNAPSHOT" disallow_snapshot;
    "PUT" "CREATESNAPSHOT" create_snapshot;
    "PUT" "RENAMESNAPSHOT" rename_snapshot;
    "POST" "APPEND" body::append;
    "POST" "CONCAT" concat;
    "POST" "TRUNCATE" truncate;
    "POST" "UNSETSTORAGEPOLICY" unset_storage_policy;
    "POST" "UNSETECPOLICY" unset_ec_policy;
    "DELETE" "DELETE" delete;
    "DELETE" "DELETESNAPSHOT" delete_snapshot;
}

pub(super) fn find(method: &Method, name: &str) -> Option<Handler> {
    OPERATIONS
        .iter()
        .find(|(http_method, candidate, _)| is_method(method, http_method) && *candidate == name)
        .map(|(.., handler)| *handler)
}

/// The HDFS operations that the gateway does not support. They need a different error than unknown operations: Hadoop's
/// client falls back from `GETSNAPSHOTDIFFLISTING` to `GETSNAPSHOTDIFF` only if the former is unsupported.
const UNSUPPORTED: &[&str] =
    &["CREATESYMLINK", "DISABLEECPOLICY", "GETECCODECS", "GETSNAPSHOTDIFFLISTING", "SETQUOTABYSTORAGETYPE"];

/// Returns the error for an operation that [`find`] does not find.
pub(super) fn lookup_error(method: &Method, name: &str) -> HdfsError {
    if UNSUPPORTED.contains(&name) {
        return HdfsError::new(Exception::Unsupported, format!("{name} is not supported"));
    }
    let text = match OPERATIONS.iter().find(|(_, candidate, _)| *candidate == name) {
        Some((expected, ..)) => format!("operation {name} requires HTTP method {expected}, not {method}"),
        None => format!("unknown operation {name}"),
    };
    HdfsError::new(Exception::IllegalArgument, format!("Invalid value for webhdfs parameter \"op\": {text}"))
}

impl WebRequest {
    fn src(&self) -> Src {
        Src { src: self.path.clone() }
    }
}

fn empty_reply(_: Void) -> Reply {
    Reply::Empty
}

fn boolean_reply(response: Bool) -> Reply {
    Reply::Json(json!({ "boolean": response.result }))
}

async fn file_status(req: WebRequest) -> HdfsResult<Reply> {
    let status = query::file_info(&req.call, req.src()).await?.fs.ok_or_else(|| HdfsError::not_found(&req.path))?;
    Ok(Reply::Json(json!({ "FileStatus": to_json::status(&status) })))
}

/// Returns the page of a directory listing that follows the name `start_after`.
async fn list_page(req: &WebRequest, start_after: Bytes) -> HdfsResult<DirectoryListing> {
    let request = GetListingRequest { src: req.path.clone(), start_after, need_location: false };
    listing::listing(&req.call, request).await?.dir_list.ok_or_else(|| HdfsError::not_found(&req.path))
}

/// A serialized response, with the memory reservations that it holds until it is sent.
struct ReservedBuffer {
    bytes: Vec<u8>,
    reservations: Vec<Reservation>,
}

impl AsRef<[u8]> for ReservedBuffer {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

async fn list_status(req: WebRequest) -> HdfsResult<Reply> {
    // LIMIT: as in HDFS, one response lists the whole directory, but it may use at most a quarter of `fs.memory_max`.
    // `LISTSTATUS_BATCH` returns larger directories in pages.
    let length_max = req.call.gateway.config.memory_max.get() / 4;
    let first = list_page(&req, Bytes::new()).await?;
    if first.remaining_entries == 0 {
        return Ok(Reply::Json(to_json::statuses(&first.partial_listing)));
    }
    let mut listing = first;
    let mut buffer = ReservedBuffer { bytes: br#"{"FileStatuses":{"FileStatus":["#.to_vec(), reservations: Vec::new() };
    let mut reserved = 0;
    loop {
        for status in &listing.partial_listing {
            buffer.bytes.extend_from_slice(to_json::status(status).to_string().as_bytes());
            buffer.bytes.push(b',');
        }
        let length = buffer.bytes.len() as u64;
        if length > length_max {
            let text = format!("{}: too many entries for one response; use LISTSTATUS_BATCH", req.path);
            return Err(HdfsError::new(Exception::Io, text));
        }
        buffer.reservations.push(req.call.gateway.memory.reserve(length - reserved).await?);
        reserved = length;
        let last = listing.partial_listing.last().map(|last| last.path.clone()).unwrap_or_default();
        if listing.remaining_entries == 0 || last.is_empty() {
            break;
        }
        listing = list_page(&req, last).await?;
    }
    buffer.bytes.pop();
    buffer.bytes.extend_from_slice(b"]}}");
    Ok(Reply::SerializedJson(Bytes::from_owner(buffer)))
}

async fn list_status_batch(req: WebRequest) -> HdfsResult<Reply> {
    let after = req.parameters.text("startafter").unwrap_or_default().to_owned();
    let DirectoryListing { partial_listing, remaining_entries } = list_page(&req, after.into()).await?;
    let partial = to_json::statuses(&partial_listing);
    Ok(Reply::Json(json!({ "DirectoryListing": { "partialListing": partial, "remainingEntries": remaining_entries } })))
}

async fn content_summary(req: WebRequest) -> HdfsResult<Reply> {
    Ok(Reply::Json(to_json::content_summary(&query::content_summary(&req.call, req.src()).await?.summary)))
}

async fn quota_usage(req: WebRequest) -> HdfsResult<Reply> {
    Ok(Reply::Json(to_json::quota_usage(&query::quota_usage(&req.call, req.src()).await?.usage)))
}

async fn home_directory(req: WebRequest) -> HdfsResult<Reply> {
    Ok(Reply::Json(json!({ "Path": format!("/user/{}", req.call.user) })))
}

async fn find_blocks(req: &WebRequest) -> HdfsResult<LocatedBlocks> {
    let (offset, length) = (req.parameters.value("offset")?, req.parameters.value("length")?);
    let request = GetBlockLocationsRequest {
        src: req.path.clone(),
        offset: offset.unwrap_or(0),
        length: length.unwrap_or(i64::MAX as u64),
    };
    Ok(query::block_locations(&req.call, request).await?.locations.unwrap_or_default())
}

async fn located_blocks(req: WebRequest) -> HdfsResult<Reply> {
    Ok(Reply::Json(to_json::located_blocks(&find_blocks(&req).await?)))
}

async fn block_locations(req: WebRequest) -> HdfsResult<Reply> {
    Ok(Reply::Json(to_json::block_locations(&find_blocks(&req).await?)))
}

async fn server_defaults(req: WebRequest) -> HdfsResult<Reply> {
    Ok(Reply::Json(to_json::server_defaults(&admin::server_defaults(&req.call, Void {}).await?.server_defaults)))
}

async fn fs_status(req: WebRequest) -> HdfsResult<Reply> {
    let GetFsStatsResponse { capacity, used, remaining, .. } = admin::stats(&req.call, Void {}).await?;
    Ok(Reply::Json(json!({ "FsStatus": { "capacity": capacity, "used": used, "remaining": remaining } })))
}

async fn link_target(req: WebRequest) -> HdfsResult<Reply> {
    query::check_exists(&req.call, req.src()).await?;
    Err(HdfsError::new(Exception::Io, format!("Path {} is not a symbolic link", req.path)))
}

async fn check_access(req: WebRequest) -> HdfsResult<Reply> {
    let mode = req.parameters.action()?;
    query::check_access(&req.call, CheckAccessRequest { path: req.path.clone(), mode }).await.map(empty_reply)
}

async fn acl_status(req: WebRequest) -> HdfsResult<Reply> {
    let AclStatus { owner, group, sticky, entries, permission } =
        attributes::get_acl(&req.call, req.src()).await?.result;
    let entries = entries.into_iter().map(|entry| Ok(attributes::from_hdfs_acl_entry(entry)?.to_string()));
    let entries = entries.collect::<HdfsResult<Vec<_>>>()?;
    Ok(Reply::Json(json!({ "AclStatus": {
        "entries": entries,
        "group": group,
        "owner": owner,
        "permission": format!("{:o}", permission.map_or(0, |permission| permission.perm)),
        "stickyBit": sticky,
    } })))
}

/// Builds a `ClientProtocol` request from the `aclspec` parameter.
fn acl_request(req: &WebRequest) -> HdfsResult<AclRequest> {
    let entries = acl::parse(req.parameters.required("aclspec")?)?;
    Ok(AclRequest { src: req.path.clone(), acl_spec: entries.into_iter().map(attributes::to_hdfs_acl_entry).collect() })
}

fn empty_acl_request(req: &WebRequest) -> AclRequest {
    AclRequest { src: req.path.clone(), acl_spec: Vec::new() }
}

async fn set_acl(req: WebRequest) -> HdfsResult<Reply> {
    attributes::set_acl(&req.call, acl_request(&req)?).await.map(empty_reply)
}

async fn modify_acl(req: WebRequest) -> HdfsResult<Reply> {
    attributes::modify_acl(&req.call, acl_request(&req)?).await.map(empty_reply)
}

async fn remove_acl_entries(req: WebRequest) -> HdfsResult<Reply> {
    attributes::remove_acl_entries(&req.call, acl_request(&req)?).await.map(empty_reply)
}

async fn remove_default_acl(req: WebRequest) -> HdfsResult<Reply> {
    attributes::remove_default_acl(&req.call, empty_acl_request(&req)).await.map(empty_reply)
}

async fn remove_acl(req: WebRequest) -> HdfsResult<Reply> {
    attributes::remove_acl(&req.call, empty_acl_request(&req)).await.map(empty_reply)
}

/// Builds an extended attribute from its full name, such as `user.color`.
fn parse_xattr(name: &str, value: Option<Bytes>) -> HdfsResult<XAttr> {
    let namespaces = attributes::NAMESPACES;
    let split = name.split_once('.').and_then(|(namespace, rest)| {
        let namespace = namespaces.iter().position(|candidate| candidate.eq_ignore_ascii_case(namespace))?;
        (!rest.is_empty()).then_some((namespace as u32, rest.to_owned()))
    });
    let (namespace, name) = split.ok_or_else(|| {
        let text =
            format!("An XAttr name must be prefixed with user/trusted/security/system/raw, followed by a '.': {name}");
        HdfsError::new(Exception::IllegalArgument, text)
    })?;
    Ok(XAttr { namespace, name, value })
}

/// Encodes an attribute value like Hadoop's `XAttrCodec`: as quoted text, as Base64 after `0s`, or as hex after `0x`.
fn encode_xattr_value(value: &[u8], encoding: &str) -> String {
    match encoding.to_ascii_lowercase().as_str() {
        "text" => format!("\"{}\"", String::from_utf8_lossy(value)),
        "base64" => format!("0s{}", BASE64_STANDARD.encode(value)),
        _ => format!("0x{}", hex::encode(value)),
    }
}

fn decode_xattr_value(value: &str) -> HdfsResult<Bytes> {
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
        .map_err(|error| HdfsError::new(Exception::IllegalArgument, format!("invalid XAttr value `{value}`: {error}")))
}

async fn get_xattrs(req: WebRequest) -> HdfsResult<Reply> {
    let names = req.parameters.all("xattr.name").filter(|name| !name.is_empty());
    let x_attrs = names.map(|name| parse_xattr(name, None)).collect::<HdfsResult<Vec<_>>>()?;
    let found = attributes::get_xattrs(&req.call, XAttrsRequest { src: req.path.clone(), x_attrs }).await?;
    let encoding = req.parameters.text("encoding").unwrap_or("text");
    let entry = |row: &XAttr| json!({ "name": attributes::full_name(row).unwrap_or_default(), "value": encode_xattr_value(row.value(), encoding) });
    Ok(Reply::Json(json!({ "XAttrs": found.x_attrs.iter().map(entry).collect::<Vec<_>>() })))
}

async fn list_xattrs(req: WebRequest) -> HdfsResult<Reply> {
    let found = attributes::list_xattrs(&req.call, req.src()).await?;
    let names = found.x_attrs.iter().map(attributes::full_name).collect::<HdfsResult<Vec<_>>>()?;
    // As in HDFS, the value is a string that contains a JSON array.
    Ok(Reply::Json(json!({ "XAttrNames": json!(names).to_string() })))
}

async fn set_xattr(req: WebRequest) -> HdfsResult<Reply> {
    let value = decode_xattr_value(req.parameters.text("xattr.value").unwrap_or_default())?;
    let attribute = parse_xattr(req.parameters.required("xattr.name")?, Some(value))?;
    let [create, replace] = ["CREATE", "REPLACE"].map(|option| u32::from(req.parameters.has_option("flag", option)));
    let flag = req.parameters.text("flag").map(|_| create | (replace << 1));
    let request = SetXAttrRequest { src: req.path.clone(), x_attr: Some(attribute), flag };
    attributes::set_xattr(&req.call, request).await.map(empty_reply)
}

async fn remove_xattr(req: WebRequest) -> HdfsResult<Reply> {
    let attribute = parse_xattr(req.parameters.required("xattr.name")?, None)?;
    let request = RemoveXAttrRequest { src: req.path.clone(), x_attr: Some(attribute) };
    attributes::remove_xattr(&req.call, request).await.map(empty_reply)
}

async fn storage_policies(req: WebRequest) -> HdfsResult<Reply> {
    let found = policies::storage_policies(&req.call, Void {}).await?;
    let policies: Vec<_> = found.policies.iter().map(to_json::storage_policy).collect();
    Ok(Reply::Json(json!({ "BlockStoragePolicies": { "BlockStoragePolicy": policies } })))
}

async fn storage_policy(req: WebRequest) -> HdfsResult<Reply> {
    let found = storage::policy(&req.call, req.src()).await?;
    Ok(Reply::Json(json!({ "BlockStoragePolicy": to_json::storage_policy(&found.storage_policy) })))
}

async fn set_storage_policy(req: WebRequest) -> HdfsResult<Reply> {
    let policy_name = req.parameters.required("storagepolicy")?.to_owned();
    storage::set_policy(&req.call, SetStoragePolicyRequest { src: req.path.clone(), policy_name })
        .await
        .map(empty_reply)
}

async fn unset_storage_policy(req: WebRequest) -> HdfsResult<Reply> {
    storage::unset_policy(&req.call, req.src()).await.map(empty_reply)
}

async fn satisfy_storage_policy(req: WebRequest) -> HdfsResult<Reply> {
    storage::satisfy_policy(&req.call, req.src()).await.map(empty_reply)
}

async fn ec_policies(req: WebRequest) -> HdfsResult<Reply> {
    let found = policies::ec_policies(&req.call, Void {}).await?.ec_policies;
    let infos: Vec<_> =
        found.iter().map(|it| json!({ "policy": to_json::ec_policy(it), "state": "ENABLED" })).collect();
    Ok(Reply::Json(json!({ "ErasureCodingPolicies": { "ErasureCodingPolicyInfo": infos } })))
}

async fn ec_policy(req: WebRequest) -> HdfsResult<Reply> {
    let found = storage::ec_policy(&req.call, req.src()).await?.ec_policy;
    Ok(Reply::Json(found.as_ref().map(to_json::ec_policy).into()))
}

async fn enable_ec_policy(req: WebRequest) -> HdfsResult<Reply> {
    let name = Src { src: req.parameters.required("ecpolicy")?.to_owned() };
    policies::enable_ec_policy(&req.call, name).await.map(empty_reply)
}

async fn set_ec_policy(req: WebRequest) -> HdfsResult<Reply> {
    let ec_policy_name = req.parameters.text("ecpolicy").map(str::to_owned);
    storage::set_ec_policy(&req.call, SetEcPolicyRequest { src: req.path.clone(), ec_policy_name })
        .await
        .map(empty_reply)
}

async fn unset_ec_policy(req: WebRequest) -> HdfsResult<Reply> {
    storage::unset_ec_policy(&req.call, req.src()).await.map(empty_reply)
}

async fn mkdirs(req: WebRequest) -> HdfsResult<Reply> {
    let masked = FsPermission { perm: req.parameters.mode("permission", 0o755)? };
    let unmasked = req.parameters.unmasked_mode()?.map(|perm| FsPermission { perm });
    let request = MkdirsRequest { src: req.path.clone(), masked, create_parent: true, unmasked };
    modify::mkdirs(&req.call, request).await.map(boolean_reply)
}

async fn rename(req: WebRequest) -> HdfsResult<Reply> {
    let dst = req.parameters.required("destination")?.to_owned();
    let src = req.path.clone();
    match req.parameters.text("renameoptions") {
        None | Some("") => {
            modify::rename(&req.call, RenameRequest { src, dst, overwrite_dest: None }).await.map(boolean_reply)
        }
        Some(_) => {
            let overwrite_dest = Some(req.parameters.has_option("renameoptions", "OVERWRITE"));
            modify::rename2(&req.call, RenameRequest { src, dst, overwrite_dest }).await.map(empty_reply)
        }
    }
}

async fn set_permission(req: WebRequest) -> HdfsResult<Reply> {
    let permission = FsPermission { perm: req.parameters.mode("permission", 0o755)? };
    modify::set_permission(&req.call, SetPermissionRequest { src: req.path.clone(), permission }).await.map(empty_reply)
}

async fn set_owner(req: WebRequest) -> HdfsResult<Reply> {
    let non_empty = |name| req.parameters.text(name).map(str::to_owned).filter(|name| !name.is_empty());
    let username = non_empty("owner");
    let groupname = non_empty("group");
    if username.is_none() && groupname.is_none() {
        return Err(HdfsError::new(Exception::IllegalArgument, "Both owner and group are empty."));
    }
    modify::set_owner(&req.call, SetOwnerRequest { src: req.path.clone(), username, groupname }).await.map(empty_reply)
}

async fn set_replication(req: WebRequest) -> HdfsResult<Reply> {
    let replication = req.parameters.value("replication")?.unwrap_or(3);
    storage::set_replication(&req.call, SetReplicationRequest { src: req.path.clone(), replication })
        .await
        .map(boolean_reply)
}

async fn set_times(req: WebRequest) -> HdfsResult<Reply> {
    let time = |name| Ok::<_, HdfsError>(req.parameters.value::<i64>(name)?.unwrap_or(-1) as u64);
    let mtime = time("modificationtime")?;
    let atime = time("accesstime")?;
    modify::set_times(&req.call, SetTimesRequest { src: req.path.clone(), mtime, atime }).await.map(empty_reply)
}

async fn set_quota(req: WebRequest) -> HdfsResult<Reply> {
    let quota = |name| Ok::<_, HdfsError>(req.parameters.value::<i64>(name)?.unwrap_or(i64::MAX) as u64);
    let namespace_quota = quota("namespacequota")?;
    let storagespace_quota = quota("storagespacequota")?;
    let request = SetQuotaRequest { path: req.path.clone(), namespace_quota, storagespace_quota, storage_type: None };
    admin::set_quota(&req.call, request).await.map(empty_reply)
}

async fn concat(req: WebRequest) -> HdfsResult<Reply> {
    let srcs = req.parameters.required("sources")?.split(',').map(str::to_owned).collect();
    modify::concat(&req.call, ConcatRequest { trg: req.path.clone(), srcs }).await.map(empty_reply)
}

async fn truncate(req: WebRequest) -> HdfsResult<Reply> {
    req.parameters.required("newlength")?;
    let new_length = req.parameters.value("newlength")?.unwrap_or(0);
    let request = TruncateRequest { src: req.path.clone(), new_length, client_name: String::new() };
    modify::truncate(&req.call, request).await.map(boolean_reply)
}

async fn delete(req: WebRequest) -> HdfsResult<Reply> {
    let recursive = req.parameters.flag("recursive")?;
    modify::delete(&req.call, DeleteRequest { src: req.path.clone(), recursive }).await.map(boolean_reply)
}

async fn allow_snapshot(req: WebRequest) -> HdfsResult<Reply> {
    snapshot::allow(&req.call, req.src()).await.map(empty_reply)
}

async fn disallow_snapshot(req: WebRequest) -> HdfsResult<Reply> {
    snapshot::disallow(&req.call, req.src()).await.map(empty_reply)
}

fn snapshot_request(req: &WebRequest) -> CreateSnapshotRequest {
    let snapshot_name = req.parameters.text("snapshotname").map(str::to_owned);
    CreateSnapshotRequest { snapshot_root: req.path.clone(), snapshot_name }
}

async fn create_snapshot(req: WebRequest) -> HdfsResult<Reply> {
    let created = snapshot::create(&req.call, snapshot_request(&req)).await?;
    Ok(Reply::Json(json!({ "Path": created.snapshot_path })))
}

async fn delete_snapshot(req: WebRequest) -> HdfsResult<Reply> {
    snapshot::delete(&req.call, snapshot_request(&req)).await.map(empty_reply)
}

async fn rename_snapshot(req: WebRequest) -> HdfsResult<Reply> {
    let request = RenameSnapshotRequest {
        snapshot_root: req.path.clone(),
        snapshot_old_name: req.parameters.required("oldsnapshotname")?.to_owned(),
        snapshot_new_name: req.parameters.required("snapshotname")?.to_owned(),
    };
    snapshot::rename(&req.call, request).await.map(empty_reply)
}

async fn snapshot_diff(req: WebRequest) -> HdfsResult<Reply> {
    let request = SnapshotDiffRequest {
        snapshot_root: req.path.clone(),
        from_snapshot: req.parameters.text("oldsnapshotname").unwrap_or_default().to_owned(),
        to_snapshot: req.parameters.text("snapshotname").unwrap_or_default().to_owned(),
    };
    let report = snapshot_diff::report(&req.call, request).await?.diff_report;
    let text = tokio::task::spawn_blocking(move || to_json::snapshot_diff(&report)).await;
    let text =
        text.map_err(|error| ozone_common::Error::internal(format!("failed to encode a diff report: {error}")))?;
    Ok(Reply::SerializedJson(charge_response(text.into(), &req.call.gateway.message_memory)?))
}

async fn snapshot_list(req: WebRequest) -> HdfsResult<Reply> {
    let list = snapshot::list(&req.call, req.src()).await?.list.unwrap_or_default();
    let parent = req.path.trim_end_matches('/');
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

async fn snapshottable_directories(req: WebRequest) -> HdfsResult<Reply> {
    let list = snapshot::list_snapshottable(&req.call, Void {}).await?.list.unwrap_or_default();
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
    fn xattr_values_round_trip_in_all_encodings() {
        for (encoding, text) in [("text", "\"hi\""), ("HEX", "0x6869"), ("base64", "0saGk=")] {
            assert_eq!(encode_xattr_value(b"hi", encoding), text);
            assert_eq!(decode_xattr_value(text).unwrap(), "hi");
        }
        assert_eq!(decode_xattr_value("hi").unwrap(), "hi");
        assert!(decode_xattr_value("0s!").is_err());
    }

    #[test]
    fn distinguishes_unsupported_from_unknown_operations() {
        assert_eq!(lookup_error(&Method::GET, "GETSNAPSHOTDIFFLISTING").exception, Exception::Unsupported);
        assert_eq!(lookup_error(&Method::GET, "NOSUCHOP").exception, Exception::IllegalArgument);
        assert_eq!(lookup_error(&Method::GET, "MKDIRS").exception, Exception::IllegalArgument);
        assert!(OPERATIONS.iter().all(|(_, name, _)| !UNSUPPORTED.contains(name)));
    }
}
