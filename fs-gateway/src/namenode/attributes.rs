//! Handlers for POSIX ACLs and extended attributes.

use bytes::Bytes;
use ozone_client::fs::acl::{AclChange, AclEntry, Kind};
use ozone_client::proto::om::v1::SetAttributes;

use super::Call;
use crate::error::{Answer, Exception, Fault};
use crate::hadoop::{
    self, AclRequest, AclStatus, FsPermission, GetAclStatusResponse, RemoveXAttrRequest, SetXAttrRequest, Src, Void,
    XAttr, XAttrsRequest, XAttrsResponse,
};

/// The namespaces of extended attributes, indexed by their protocol value. Clients cannot modify `system` attributes.
pub(crate) const NAMESPACES: [&str; 5] = ["user", "trusted", "security", "system", "raw"];
const SYSTEM: u32 = 3;
/// Bits of `flag` in `setXAttr`.
const CREATE: u32 = 1;
const REPLACE: u32 = 2;

const KINDS: [Kind; 4] = [Kind::User, Kind::Group, Kind::Mask, Kind::Other];

/// Converts an ACL entry to Hadoop's message.
pub(crate) fn for_clients(entry: AclEntry) -> hadoop::AclEntry {
    hadoop::AclEntry {
        r#type: KINDS.iter().position(|kind| *kind == entry.kind).unwrap_or(0) as u32,
        scope: entry.is_default.into(),
        permissions: entry.rights.into(),
        name: (!entry.name.is_empty()).then_some(entry.name),
    }
}

/// Converts an ACL entry from Hadoop's message. This is the inverse of [`to_hdfs_acl_entry`].
pub(crate) fn of_client(entry: hadoop::AclEntry) -> Answer<AclEntry> {
    let kind = KINDS.get(entry.r#type as usize).copied();
    let kind =
        kind.ok_or_else(|| Fault::new(Exception::IllegalArgument, format!("invalid ACL entry type {}", entry.r#type)))?;
    let (is_default, rights) = (entry.scope == 1, entry.permissions as u8 & 7);
    Ok(AclEntry { is_default, kind, name: entry.name.unwrap_or_default(), rights })
}

pub async fn get_acl(call: &Call, request: Src) -> Answer<GetAclStatusResponse> {
    let place = call.place(&request.src)?;
    let status = call.status(&place, &request.src).await?;
    let result = AclStatus {
        owner: status.owner.clone(),
        group: status.group().to_owned(),
        sticky: status.mode & 0o1000 != 0,
        entries: status.acl().into_iter().map(for_clients).collect(),
        permission: Some(FsPermission { perm: status.mode }),
    };
    Ok(GetAclStatusResponse { result })
}

async fn change_acl(call: &Call, request: AclRequest, change: impl FnOnce(Vec<AclEntry>) -> AclChange) -> Answer<Void> {
    let AclRequest { src, acl_spec } = request;
    let place = call.place_to("change the ACL of", &src).await?;
    let entries = acl_spec.into_iter().map(of_client).collect::<Answer<Vec<_>>>()?;
    let changed = call.fs.change_acl(&call.ctx, &place, change(entries)).await;
    changed.map(|()| Void {}).map_err(|error| Fault::at(error, &src))
}

pub async fn modify_acl(call: &Call, request: AclRequest) -> Answer<Void> {
    change_acl(call, request, AclChange::Modify).await
}

pub async fn remove_acl_entries(call: &Call, request: AclRequest) -> Answer<Void> {
    change_acl(call, request, AclChange::Remove).await
}

pub async fn remove_default_acl(call: &Call, request: AclRequest) -> Answer<Void> {
    change_acl(call, request, |_| AclChange::RemoveDefault).await
}

pub async fn remove_acl(call: &Call, request: AclRequest) -> Answer<Void> {
    change_acl(call, request, |_| AclChange::RemoveAll).await
}

pub async fn set_acl(call: &Call, request: AclRequest) -> Answer<Void> {
    change_acl(call, request, AclChange::Set).await
}

/// Returns an extended attribute's full name, such as `user.color`.
pub(crate) fn whole_name(attribute: &XAttr) -> Answer<String> {
    let namespace = NAMESPACES.get(attribute.namespace as usize);
    let namespace = namespace.ok_or_else(|| {
        Fault::new(Exception::IllegalArgument, format!("invalid XAttr namespace {}", attribute.namespace))
    })?;
    Ok(format!("{namespace}.{}", attribute.name))
}

fn for_the_wire((name, value): &(String, Bytes), with_value: bool) -> Option<XAttr> {
    let (namespace, name) = name.split_once('.')?;
    let namespace = NAMESPACES.iter().position(|known| *known == namespace)? as u32;
    Some(XAttr {
        namespace,
        name: name.to_owned(),
        value: Some(value.clone()).filter(|value| with_value && !value.is_empty()),
    })
}

/// Returns the requested extended attributes, or all of them if the request names none.
pub async fn get_extended(call: &Call, request: XAttrsRequest) -> Answer<XAttrsResponse> {
    let place = call.place(&request.src)?;
    let status = call.status(&place, &request.src).await?;
    let wanted = request.x_attrs.iter().map(whole_name).collect::<Answer<Vec<_>>>()?;
    if wanted.iter().any(|name| !status.attributes().any(|(there, _)| there == name)) {
        return Err(missing());
    }
    let asked = |(name, _): &&(String, Bytes)| wanted.is_empty() || wanted.contains(name);
    Ok(XAttrsResponse {
        x_attrs: status.attributes().filter(asked).filter_map(|row| for_the_wire(row, true)).collect(),
    })
}

/// Returns the error for a missing extended attribute. The message is HDFS's, because clients match on it.
fn missing() -> Fault {
    Fault::new(Exception::Io, "At least one of the attributes provided was not found.")
}

pub async fn list_extended(call: &Call, request: Src) -> Answer<XAttrsResponse> {
    let place = call.place(&request.src)?;
    let status = call.status(&place, &request.src).await?;
    Ok(XAttrsResponse { x_attrs: status.attributes().filter_map(|row| for_the_wire(row, false)).collect() })
}

pub async fn set_extended(call: &Call, request: SetXAttrRequest) -> Answer<Void> {
    let SetXAttrRequest { src, x_attr, flag } = request;
    let place = call.place_to("set an extended attribute of", &src).await?;
    let attribute = x_attr.ok_or_else(|| Fault::new(Exception::IllegalArgument, "the request has no XAttr"))?;
    let name = changeable(&attribute)?;
    let is_there = call.status(&place, &src).await?.attributes().any(|(there, _)| *there == name);
    let allowed = flag.unwrap_or(CREATE | REPLACE) & if is_there { REPLACE } else { CREATE } != 0;
    if !allowed {
        let (state, flag) = if is_there { ("already exists", "REPLACE") } else { ("does not exist", "CREATE") };
        return Err(Fault::new(Exception::Io, format!("XAttr: {name} {state}. The {flag} flag must be specified.")));
    }
    let extended = [(name, attribute.value.unwrap_or_default())].into();
    let set = SetAttributes { extended, ..SetAttributes::default() };
    let changed = call.fs.set_attributes(&call.ctx, &place, set).await;
    changed.map(|()| Void {}).map_err(|error| Fault::at(error, &src))
}

pub async fn remove_extended(call: &Call, request: RemoveXAttrRequest) -> Answer<Void> {
    let RemoveXAttrRequest { src, x_attr } = request;
    let place = call.place_to("remove an extended attribute of", &src).await?;
    let attribute = x_attr.ok_or_else(|| Fault::new(Exception::IllegalArgument, "the request has no XAttr"))?;
    let set = SetAttributes { removed: vec![changeable(&attribute)?], ..SetAttributes::default() };
    let changed = call.fs.set_attributes(&call.ctx, &place, set).await;
    changed.map(|()| Void {}).map_err(|error| match error.code {
        ozone_common::ErrorCode::AttributeNotFound => {
            Fault::new(Exception::Io, "No matching attributes found for remove operation")
        }
        _ => Fault::at(error, &src),
    })
}

fn changeable(attribute: &XAttr) -> Answer<String> {
    match attribute.namespace {
        SYSTEM => Err(Fault::new(Exception::AccessControl, "XAttrs in the system namespace are read-only")),
        _ => whole_name(attribute),
    }
}
