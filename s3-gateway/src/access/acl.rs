//! Converts ACLs between request headers, XML documents and the OM's format (S3 API Reference, "PutObjectAcl",
//! "AccessControlPolicy").

use http::HeaderMap;
use ozone_client::proto::om::v1 as om;
use ozone_iam::{Acl, CannedAcl, GRANTS_MAX, Grant, Grantee, Permission};

use crate::error::{S3Code, S3Error, S3Result};
use crate::op::{strict_text, write_owner};
use crate::xml::{Writer, parse};

/// The `x-amz-grant-*` headers and the permission that each one grants.
const GRANT_HEADERS: [(&str, Permission); 5] = [
    ("x-amz-grant-read", Permission::Read),
    ("x-amz-grant-write", Permission::Write),
    ("x-amz-grant-read-acp", Permission::ReadAcp),
    ("x-amz-grant-write-acp", Permission::WriteAcp),
    ("x-amz-grant-full-control", Permission::FullControl),
];

/// The ACL that a request sets.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum RequestedAcl {
    /// A predefined ACL, such as `public-read`.
    Canned(CannedAcl),
    /// An explicit list of grants.
    Explicit(Acl),
}

impl RequestedAcl {
    /// Returns the list of grants for a resource owned by `owner` in a bucket owned by `bucket_owner`.
    pub fn to_acl(&self, owner: &str, bucket_owner: &str) -> Acl {
        match self {
            Self::Canned(canned) => canned.to_acl(owner, bucket_owner),
            Self::Explicit(acl) => acl.clone(),
        }
    }

    /// Returns the users named in explicit grants.
    pub fn users(&self) -> impl Iterator<Item = &str> {
        let grants = match self {
            Self::Canned(_) => &[][..],
            Self::Explicit(acl) => &acl.grants,
        };
        grants.iter().filter_map(|grant| match &grant.grantee {
            Grantee::User(user) => Some(user.as_str()),
            _ => None,
        })
    }
}

/// Parses `x-amz-acl` or the `x-amz-grant-*` headers. Returns `None` if the request has neither.
///
/// # Errors
/// `InvalidArgument` for an unknown canned ACL, an invalid grantee or a repeated header. `InvalidRequest` if the
/// request has both a canned ACL and grant headers.
pub(crate) fn acl_from_headers(headers: &HeaderMap) -> S3Result<Option<RequestedAcl>> {
    const CANNED_ACL_HEADER: &str = "x-amz-acl";
    // Clients that have an ACL option send an empty value if the option is not set.
    let canned = match strict_text(headers, CANNED_ACL_HEADER)?.filter(|name| !name.is_empty()) {
        None => None,
        Some(name) => Some(
            CannedAcl::parse(name)
                .ok_or_else(|| S3Error::invalid_argument(CANNED_ACL_HEADER, name.as_bytes(), "unknown canned ACL"))?,
        ),
    };
    let mut grants = Vec::new();
    let mut has_grant_header = false;
    for (header, permission) in GRANT_HEADERS {
        let Some(text) = strict_text(headers, header)? else { continue };
        has_grant_header = true;
        for grantee in text.split(',') {
            let grantee = grantee_from_header(grantee.trim()).ok_or_else(|| {
                S3Error::invalid_argument(header, text.as_bytes(), "a grantee must be id=USER or uri=GROUP")
            })?;
            grants.push(Grant { grantee, permission });
        }
    }
    match (canned, has_grant_header) {
        (None, false) => Ok(None),
        (Some(canned), false) => Ok(Some(RequestedAcl::Canned(canned))),
        (None, true) => acl_from_grants(grants).map(|acl| Some(RequestedAcl::Explicit(acl))),
        (Some(_), true) => {
            Err(S3Error::new(S3Code::InvalidRequest, "specifying both a canned ACL and grant headers is not allowed"))
        }
    }
}

/// Parses a grantee such as `id="alice"` or `uri="http://…"`. Email grantees are not supported; S3 has discontinued
/// them too.
fn grantee_from_header(text: &str) -> Option<Grantee> {
    let (kind, name) = text.split_once('=')?;
    let name = name.trim().trim_matches('"');
    match kind.trim() {
        "id" if !name.is_empty() => Some(Grantee::User(name.to_owned())),
        "uri" => Grantee::from_group_uri(name),
        _ => None,
    }
}

fn acl_from_grants(grants: Vec<Grant>) -> S3Result<Acl> {
    if grants.len() > GRANTS_MAX {
        let message = format!("the ACL has {} grants, which exceeds the maximum of {GRANTS_MAX}", grants.len());
        return Err(S3Error::new(S3Code::InvalidArgument, message));
    }
    Ok(Acl { grants })
}

/// Parses an `AccessControlPolicy` document. The document cannot change ownership, so it must name the current owner or
/// no owner.
///
/// # Errors
/// `MalformedACLError` or `InvalidArgument` if the document is invalid. `AccessDenied` if it names a different owner.
pub(crate) fn acl_from_document(bytes: &[u8], owner: &str) -> S3Result<RequestedAcl> {
    let malformed = |message: &'static str| S3Error::new(S3Code::MalformedACLError, message);
    let root =
        parse(bytes, "AccessControlPolicy").map_err(|error| S3Error::new(S3Code::MalformedACLError, error.message))?;
    if let Some(owner_element) = root.all("Owner").next()
        && owner_element.get("ID")?.is_some_and(|id| id != owner)
    {
        return Err(S3Code::AccessDenied.into());
    }
    let list = root.all("AccessControlList").next().ok_or_else(|| malformed("AccessControlList is required"))?;
    let mut grants = Vec::new();
    for grant in list.all("Grant") {
        let grantee = grant.all("Grantee").next().ok_or_else(|| malformed("a Grant has no Grantee"))?;
        let grantee = match (grantee.get("ID")?, grantee.get("URI")?) {
            (Some(id), None) if !id.is_empty() => Grantee::User(id.to_owned()),
            (None, Some(uri)) => Grantee::from_group_uri(uri.trim())
                .ok_or_else(|| S3Error::invalid_argument("URI", uri.as_bytes(), "unknown group URI"))?,
            _ => return Err(S3Error::new(S3Code::InvalidArgument, "a Grantee must have either an ID or a URI")),
        };
        let permission = grant.require("Permission")?.trim();
        let permission = Permission::parse(permission).ok_or_else(|| malformed("unknown Permission in a Grant"))?;
        grants.push(Grant { grantee, permission });
    }
    acl_from_grants(grants).map(RequestedAcl::Explicit)
}

/// Writes the content of an `AccessControlPolicy` document. If `acl` is `None`, the owner has full control.
pub(crate) fn write_acl(out: &mut Writer, owner: &str, acl: Option<&Acl>) {
    let private;
    let acl = match acl {
        Some(acl) => acl,
        None => {
            private = CannedAcl::Private.to_acl(owner, owner);
            &private
        }
    };
    write_owner(out, "Owner", owner);
    out.element("AccessControlList", |out| {
        // Clients expect groups first. The order does not affect authorization.
        let (groups, users): (Vec<&Grant>, Vec<&Grant>) =
            acl.grants.iter().partition(|grant| grant.grantee.uri().is_some());
        for Grant { grantee, permission } in groups.into_iter().chain(users) {
            out.element("Grant", |out| {
                match grantee {
                    Grantee::User(user) => out.typed("Grantee", "CanonicalUser", |out| {
                        out.text("ID", user);
                        out.text("DisplayName", user);
                    }),
                    group => out.typed("Grantee", "Group", |out| out.text("URI", group.uri().unwrap_or_default())),
                }
                out.value("Permission", permission.name());
            });
        }
    });
}

/// Converts an ACL to the OM's format.
pub(crate) fn acl_to_om(acl: &Acl) -> om::S3Acl {
    let grant = |grant: &Grant| om::S3Grant {
        grantee: match &grant.grantee {
            Grantee::User(_) => om::S3Grantee::User,
            Grantee::AllUsers => om::S3Grantee::AllUsers,
            Grantee::AuthenticatedUsers => om::S3Grantee::AuthenticatedUsers,
            Grantee::LogDelivery => om::S3Grantee::LogDelivery,
        } as i32,
        user: match &grant.grantee {
            Grantee::User(user) => user.clone(),
            _ => String::new(),
        },
        permission: match grant.permission {
            Permission::Read => om::S3Permission::Read,
            Permission::Write => om::S3Permission::Write,
            Permission::ReadAcp => om::S3Permission::ReadAcp,
            Permission::WriteAcp => om::S3Permission::WriteAcp,
            Permission::FullControl => om::S3Permission::FullControl,
        } as i32,
    };
    om::S3Acl { grants: acl.grants.iter().map(grant).collect() }
}

#[cfg(test)]
mod tests {
    use http::{HeaderName, HeaderValue};
    use ozone_iam::acl_from_om;

    use super::*;
    use crate::xml::document;

    fn headers(list: &[(&str, &str)]) -> HeaderMap {
        let mut map = HeaderMap::new();
        for (name, value) in list {
            map.append(HeaderName::from_bytes(name.as_bytes()).unwrap(), HeaderValue::from_str(value).unwrap());
        }
        map
    }

    #[test]
    fn parses_acl_headers() {
        let read = |list: &[(&str, &str)]| acl_from_headers(&headers(list)).map_err(|error| error.code);
        assert_eq!(read(&[]), Ok(None));
        assert_eq!(read(&[("x-amz-acl", "")]), Ok(None));
        assert_eq!(read(&[("x-amz-acl", "public-read")]), Ok(Some(RequestedAcl::Canned(CannedAcl::PublicRead))));
        let all = "http://acs.amazonaws.com/groups/global/AllUsers";
        let grants = [("x-amz-grant-write", "id=bob"), ("x-amz-grant-read", &*format!("id=\"bob\", uri=\"{all}\""))];
        let user = |permission| Grant { grantee: Grantee::User("bob".into()), permission };
        let all_users = Grant { grantee: Grantee::AllUsers, permission: Permission::Read };
        let expected = Acl { grants: vec![user(Permission::Read), all_users, user(Permission::Write)] };
        assert_eq!(read(&grants), Ok(Some(RequestedAcl::Explicit(expected))));
        for (list, code) in [
            (&[("x-amz-acl", "public")][..], S3Code::InvalidArgument),
            (&[("x-amz-acl", "private"), ("x-amz-acl", "public-read")], S3Code::InvalidArgument),
            (&[("x-amz-acl", "private"), ("x-amz-grant-read", "id=bob")], S3Code::InvalidRequest),
            (&[("x-amz-grant-read", "bob")], S3Code::InvalidArgument),
            (&[("x-amz-grant-read", "id=")], S3Code::InvalidArgument),
            (&[("x-amz-grant-read", "emailAddress=bob@example.com")], S3Code::InvalidArgument),
            (&[("x-amz-grant-read", "uri=http://example.com")], S3Code::InvalidArgument),
        ] {
            assert_eq!(read(list), Err(code), "{list:?}");
        }
        let many = vec!["id=bob"; GRANTS_MAX + 1].join(",");
        assert_eq!(read(&[("x-amz-grant-read", &many)]), Err(S3Code::InvalidArgument));
    }

    #[test]
    fn documents_round_trip_and_cannot_change_owner() {
        for canned in
            [CannedAcl::Private, CannedAcl::PublicReadWrite, CannedAcl::AuthenticatedRead, CannedAcl::LogDeliveryWrite]
        {
            let acl = canned.to_acl("alice", "alice");
            assert_eq!(acl_from_om(&acl_to_om(&acl)), acl);
            let text = document("AccessControlPolicy", |out| write_acl(out, "alice", Some(&acl)));
            assert_eq!(acl_from_document(&text, "alice").unwrap(), RequestedAcl::Explicit(acl));
            assert_eq!(acl_from_document(&text, "bob").unwrap_err().code, S3Code::AccessDenied);
        }
        let parse_policy = |list: &str| {
            let text = format!("<AccessControlPolicy>{list}</AccessControlPolicy>");
            acl_from_document(text.as_bytes(), "alice").map_err(|error| error.code)
        };
        assert_eq!(parse_policy("<AccessControlList/>"), Ok(RequestedAcl::Explicit(Acl::default())));
        let grant = |grantee: &str, permission: &str| {
            parse_policy(&format!(
                "<AccessControlList><Grant><Grantee>{grantee}</Grantee><Permission>{permission}</Permission></Grant></AccessControlList>"
            ))
        };
        assert_eq!(parse_policy(""), Err(S3Code::MalformedACLError));
        assert_eq!(grant("<ID>bob</ID>", "OWN"), Err(S3Code::MalformedACLError));
        assert_eq!(grant("", "READ"), Err(S3Code::InvalidArgument));
        assert_eq!(grant("<URI>x</URI>", "READ"), Err(S3Code::InvalidArgument));
        assert_eq!(grant("<ID>bob</ID><URI>x</URI>", "READ"), Err(S3Code::InvalidArgument));
    }
}
