//! Handlers for POSIX ACLs and extended attributes.

use bytes::Bytes;
use ozone_client::fs::acl::{AclChange, AclEntry, Kind};
use ozone_client::proto::om::v1::SetAttributes;
use ozone_common::ErrorCode;

use super::{Call, READ};
use crate::error::{Exception, HdfsError, HdfsResult};
use crate::hadoop::{
    self, AclRequest, AclStatus, FsPermission, GetAclStatusResponse, RemoveXAttrRequest, SetXAttrRequest, Src, Void,
    XAttr, XAttrsRequest, XAttrsResponse,
};

/// The namespaces of extended attributes, indexed by their protocol value. Clients cannot use `system` attributes.
pub(crate) const NAMESPACES: [&str; 5] = ["user", "trusted", "security", "system", "raw"];
const SYSTEM: u32 = 3;
/// Bits of `flag` in `setXAttr`.
const CREATE: u32 = 1;
const REPLACE: u32 = 2;

const KINDS: [Kind; 4] = [Kind::User, Kind::Group, Kind::Mask, Kind::Other];

/// Converts an ACL entry to Hadoop's message.
pub(crate) fn to_hdfs_acl_entry(entry: AclEntry) -> hadoop::AclEntry {
    hadoop::AclEntry {
        r#type: KINDS.iter().position(|kind| *kind == entry.kind).unwrap_or(0) as u32,
        scope: entry.is_default.into(),
        permissions: entry.rights.into(),
        name: (!entry.name.is_empty()).then_some(entry.name),
    }
}

/// Converts an ACL entry from Hadoop's message. This is the inverse of [`to_hdfs_acl_entry`].
pub(crate) fn from_hdfs_acl_entry(entry: hadoop::AclEntry) -> HdfsResult<AclEntry> {
    let kind = KINDS.get(entry.r#type as usize).copied();
    let kind = kind.ok_or_else(|| {
        HdfsError::new(Exception::IllegalArgument, format!("invalid ACL entry type {}", entry.r#type))
    })?;
    let is_default = entry.scope == 1;
    let permissions = entry.permissions as u8 & 7;
    Ok(AclEntry { is_default, kind, name: entry.name.unwrap_or_default(), rights: permissions })
}

pub async fn get_acl(call: &Call, request: Src) -> HdfsResult<GetAclStatusResponse> {
    let location = call.resolve(&request.src).await?;
    let status = call.status(&location, &request.src).await?;
    let result = AclStatus {
        owner: status.owner.clone(),
        group: status.group().to_owned(),
        sticky: status.mode & 0o1000 != 0,
        entries: status.acl().into_iter().map(to_hdfs_acl_entry).collect(),
        permission: Some(FsPermission { perm: status.mode }),
    };
    Ok(GetAclStatusResponse { result })
}

async fn change_acl(
    call: &Call,
    request: AclRequest,
    change: impl FnOnce(Vec<AclEntry>) -> AclChange,
) -> HdfsResult<Void> {
    let AclRequest { src, acl_spec } = request;
    let location = call.resolve_for_write("change the ACL of", &src).await?;
    let entries = acl_spec.into_iter().map(from_hdfs_acl_entry).collect::<HdfsResult<Vec<_>>>()?;
    let changed = call.fs.change_acl(&call.ctx, &location, change(entries)).await;
    changed
        .map(|()| Void {})
        .map_err(|error| HdfsError::with_path(error, &src).replace(Exception::IllegalArgument, Exception::Acl))
}

pub async fn modify_acl(call: &Call, request: AclRequest) -> HdfsResult<Void> {
    change_acl(call, request, AclChange::Modify).await
}

pub async fn remove_acl_entries(call: &Call, request: AclRequest) -> HdfsResult<Void> {
    change_acl(call, request, AclChange::Remove).await
}

pub async fn remove_default_acl(call: &Call, request: AclRequest) -> HdfsResult<Void> {
    change_acl(call, request, |_| AclChange::RemoveDefault).await
}

pub async fn remove_acl(call: &Call, request: AclRequest) -> HdfsResult<Void> {
    change_acl(call, request, |_| AclChange::RemoveAll).await
}

pub async fn set_acl(call: &Call, request: AclRequest) -> HdfsResult<Void> {
    change_acl(call, request, AclChange::Set).await
}

/// Returns an extended attribute's full name, such as `user.color`.
pub(crate) fn full_name(attribute: &XAttr) -> HdfsResult<String> {
    let namespace = NAMESPACES.get(attribute.namespace as usize);
    let namespace = namespace.ok_or_else(|| {
        HdfsError::new(Exception::IllegalArgument, format!("invalid XAttr namespace {}", attribute.namespace))
    })?;
    Ok(format!("{namespace}.{}", attribute.name))
}

fn to_hdfs_xattr((name, value): &(String, Bytes), with_value: bool) -> Option<XAttr> {
    let (namespace, name) = name.split_once('.')?;
    let namespace = NAMESPACES.iter().position(|candidate| *candidate == namespace)? as u32;
    Some(XAttr {
        namespace,
        name: name.to_owned(),
        value: Some(value.clone()).filter(|value| with_value && !value.is_empty()),
    })
}

/// Returns the requested extended attributes, or all of them if the request names none.
pub async fn get_xattrs(call: &Call, request: XAttrsRequest) -> HdfsResult<XAttrsResponse> {
    let requested = request.x_attrs.iter().map(accessible_name).collect::<HdfsResult<Vec<_>>>()?;
    let location = call.resolve(&request.src).await?;
    call.require(&location, &request.src, READ).await?;
    let status = call.status(&location, &request.src).await?;
    if requested.iter().any(|name| !status.attributes().any(|(existing, _)| existing == name)) {
        return Err(xattr_not_found());
    }
    let is_requested = |(name, _): &&(String, Bytes)| requested.is_empty() || requested.contains(name);
    Ok(XAttrsResponse {
        x_attrs: status.attributes().filter(is_requested).filter_map(|row| to_hdfs_xattr(row, true)).collect(),
    })
}

/// Returns the error for a missing extended attribute. The message is HDFS's, because clients match on it.
fn xattr_not_found() -> HdfsError {
    HdfsError::new(Exception::XAttrNotFound, "At least one of the attributes provided was not found.")
}

pub async fn list_xattrs(call: &Call, request: Src) -> HdfsResult<XAttrsResponse> {
    let location = call.resolve(&request.src).await?;
    call.require(&location, &request.src, READ).await?;
    let status = call.status(&location, &request.src).await?;
    Ok(XAttrsResponse { x_attrs: status.attributes().filter_map(|row| to_hdfs_xattr(row, false)).collect() })
}

pub async fn set_xattr(call: &Call, request: SetXAttrRequest) -> HdfsResult<Void> {
    let SetXAttrRequest { src, x_attr, flag } = request;
    let attribute = x_attr.ok_or_else(|| HdfsError::new(Exception::IllegalArgument, "the request has no XAttr"))?;
    let name = accessible_name(&attribute)?;
    let location = call.resolve_for_write("set an extended attribute of", &src).await?;
    let flag = flag.unwrap_or(CREATE | REPLACE);
    let missing_flag = |exists: bool| {
        let (state, flag) = if exists { ("already exists", "REPLACE") } else { ("does not exist", "CREATE") };
        HdfsError::new(Exception::Io, format!("XAttr: {name} {state}. The {flag} flag must be specified."))
    };
    // The OM checks both flags in the command that sets the value. Removing an attribute requires it to exist.
    let unless_allowed = |bit: u32| if flag & bit == 0 { vec![name.clone()] } else { Vec::new() };
    let set = SetAttributes {
        extended: [(name.clone(), attribute.value.unwrap_or_default())].into(),
        if_absent: unless_allowed(REPLACE),
        removed: unless_allowed(CREATE),
        ..SetAttributes::default()
    };
    // For an inode path, this checks that the path still has that inode.
    call.status(&location, &src).await?;
    let changed = call.fs.set_attributes(&call.ctx, &location, set).await;
    changed.map(|()| Void {}).map_err(|error| match error.code {
        ErrorCode::PreconditionFailed => missing_flag(true),
        ErrorCode::AttributeNotFound => missing_flag(false),
        _ => HdfsError::with_path(error, &src),
    })
}

pub async fn remove_xattr(call: &Call, request: RemoveXAttrRequest) -> HdfsResult<Void> {
    let RemoveXAttrRequest { src, x_attr } = request;
    let attribute = x_attr.ok_or_else(|| HdfsError::new(Exception::IllegalArgument, "the request has no XAttr"))?;
    let set = SetAttributes { removed: vec![accessible_name(&attribute)?], ..SetAttributes::default() };
    let location = call.resolve_for_write("remove an extended attribute of", &src).await?;
    let changed = call.fs.set_attributes(&call.ctx, &location, set).await;
    changed.map(|()| Void {}).map_err(|error| match error.code {
        ErrorCode::AttributeNotFound => {
            HdfsError::new(Exception::Io, "No matching attributes found for remove operation")
        }
        _ => HdfsError::with_path(error, &src),
    })
}

/// Returns the full name of an attribute that clients may read and change.
fn accessible_name(attribute: &XAttr) -> HdfsResult<String> {
    let name = full_name(attribute)?;
    match attribute.namespace {
        SYSTEM => {
            Err(HdfsError::new(Exception::AccessControl, format!("User doesn't have permission for xattr: {name}")))
        }
        _ => Ok(name),
    }
}
