//! The credentials that a Kerberos client receives: the `hadoop.auth` cookie, and the signature of a redirect URL.
//!
//! Clients follow a redirect without authenticating again, so HDFS puts a new delegation token into its URL. A
//! signature needs no write at the OM, and allows only one operation on one path as one user. Both credentials have the
//! text form of Hadoop's cookie, which Hadoop's client parses, and are valid at every gateway:
//!
//! ```text
//!   u=USER&p=AUTHENTICATED_USER&t=kerberos&e=EXPIRY_MS&s=HMAC
//! ```
//!
//! Anyone on the network can read a plain HTTP request. A signature on such a connection is therefore valid only from
//! the address to which it was issued.

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use ozone_common::keyring::{KeyRing, Purpose};
use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use ring::hmac;

use crate::auth::{Caller, Origin};
use crate::error::{Exception, HdfsError, HdfsResult};
use crate::state::Gateway;

pub(super) const COOKIE_NAME: &str = "hadoop.auth";
pub(super) const SIGNATURE_PARAMETER: &str = "signature";
/// LIMIT: time for which a cookie is valid. The client then presents its ticket again.
const COOKIE_TTL_MS: u64 = 3_600_000;
/// LIMIT: time within which a client must follow a redirect.
const URL_TTL_MS: u64 = 600_000;
/// Starts the signed bytes. Block tokens use the same key, and no protobuf message starts with a zero byte.
const LABEL: &str = "\0webhdfs";

/// The request that a signed URL allows.
#[derive(Clone, Copy)]
pub(super) struct Target<'a> {
    pub operation: &'a str,
    pub path: &'a str,
    /// The parameter `doas`. If it were not signed, the holder of a proxy user's URL could act as other users.
    pub doas: &'a str,
}

/// Issues and verifies signed credentials at one point in time.
pub(super) struct Signer<'a> {
    keys: &'a KeyRing,
    now_ms: u64,
}

impl<'a> Signer<'a> {
    pub fn new(gateway: &'a Gateway) -> Self {
        Self { keys: &gateway.keys, now_ms: gateway.env.clock.now_ms() }
    }

    /// Returns the value of the cookie for `caller`.
    pub fn cookie(&self, caller: &Caller) -> HdfsResult<String> {
        self.sign(caller, None, COOKIE_TTL_MS)
    }

    pub fn verify_cookie(&self, cookie: &str, origin: Origin) -> HdfsResult<Caller> {
        self.verify(cookie, None, origin).map_err(|reason| refusal(&format!("the {COOKIE_NAME} cookie"), reason))
    }

    /// Returns the value of the parameter that lets its holder act on `target` as `caller`.
    pub fn url_signature(&self, caller: &Caller, target: Target<'_>) -> HdfsResult<String> {
        Ok(BASE64_URL_SAFE_NO_PAD.encode(self.sign(caller, Some(target), URL_TTL_MS)?))
    }

    pub fn verify_url(&self, signature: &str, target: Target<'_>, origin: Origin) -> HdfsResult<Caller> {
        let text = BASE64_URL_SAFE_NO_PAD.decode(signature).ok().and_then(|bytes| String::from_utf8(bytes).ok());
        let verified = text.ok_or(MALFORMED).and_then(|text| self.verify(&text, Some(target), origin));
        verified.map_err(|reason| refusal("the signature of the URL", reason))
    }

    fn sign(&self, caller: &Caller, target: Option<Target<'_>>, ttl_ms: u64) -> HdfsResult<String> {
        let names = [&caller.user, caller.real_user.as_ref().unwrap_or(&caller.user)];
        let [user, authenticated] = names.map(|name| utf8_percent_encode(name, NON_ALPHANUMERIC));
        let claims = format!("u={user}&p={authenticated}&t=kerberos&e={}", self.now_ms + ttl_ms);
        let key = self.keys.current(Purpose::HdfsToken)?;
        let mac = hmac::sign(key.hmac(), &signed_bytes(&claims, target, caller.origin));
        Ok(format!("{claims}&s={}", hex::encode(mac)))
    }

    fn verify(&self, text: &str, target: Option<Target<'_>>, origin: Origin) -> Result<Caller, &'static str> {
        let (claims, mac) = text.rsplit_once("&s=").ok_or(MALFORMED)?;
        let signed = signed_bytes(claims, target, origin);
        let mac = hex::decode(mac).map_err(|_| MALFORMED)?;
        if !self.keys.all(Purpose::HdfsToken).iter().any(|key| hmac::verify(key.hmac(), &signed, &mac).is_ok()) {
            return Err("was not issued by this cluster for this request and client");
        }
        let field = |prefix: &str| {
            let value = claims.split('&').find_map(|pair| pair.strip_prefix(prefix)).ok_or(MALFORMED)?;
            percent_decode_str(value).decode_utf8().map_err(|_| MALFORMED)
        };
        if self.now_ms >= field("e=")?.parse::<u64>().map_err(|_| MALFORMED)? {
            return Err("has expired");
        }
        let user = field("u=")?;
        let authenticated = field("p=")?;
        let caller = Caller::kerberos(origin, &user).map_err(|_| MALFORMED)?;
        Ok(Caller { real_user: (authenticated != user).then(|| authenticated.into()), ..caller })
    }
}

const MALFORMED: &str = "is malformed";

/// Returns the input of the HMAC. The lengths make the encoding unambiguous.
fn signed_bytes(claims: &str, target: Option<Target<'_>>, origin: Origin) -> Vec<u8> {
    let Some(Target { operation, path, doas }) = target else { return format!("{LABEL} cookie {claims}").into_bytes() };
    let client = if origin.is_private { String::new() } else { format!(" from {}", origin.address.to_canonical()) };
    format!("{LABEL}{client} url {}:{operation}{}:{path}{}:{doas}{claims}", operation.len(), path.len(), doas.len())
        .into_bytes()
}

fn refusal(credential: &str, reason: &str) -> HdfsError {
    HdfsError::new(Exception::AccessControl, format!("{credential} {reason}"))
}

#[cfg(test)]
mod tests {
    use std::net::{IpAddr, Ipv4Addr};

    use ozone_common::id::ClusterId;
    use ozone_common::peer::ClusterSecret;
    use ozone_rpc::socket_owner::SocketOwner;

    use super::*;
    use crate::auth::Protocol;

    const ORIGIN: Origin = Origin::new(IpAddr::V4(Ipv4Addr::LOCALHOST), SocketOwner::Unknown, Protocol::WebHdfs, true);
    const CREATE: Target<'static> = Target { operation: "CREATE", path: "/a", doas: "alice" };

    fn ring(secret: u8) -> KeyRing {
        KeyRing::from_secret(&ClusterSecret::new(ClusterId::from_bytes([1; 16]), [secret; 32]))
    }

    #[test]
    fn cookie_is_valid_unchanged_in_its_cluster_until_it_expires() {
        let (keys, foreign) = (ring(1), ring(2));
        let caller = Caller::kerberos(ORIGIN, "a&u=root;\"é").unwrap();
        let cookie = Signer { keys: &keys, now_ms: 0 }.cookie(&caller).unwrap();
        let verify = |keys, now_ms, cookie: &str| Signer { keys, now_ms }.verify_cookie(cookie, ORIGIN);
        assert_eq!(verify(&keys, COOKIE_TTL_MS - 1, &cookie), Ok(caller));
        assert!(verify(&keys, COOKIE_TTL_MS, &cookie).unwrap_err().message.ends_with("has expired"));
        assert!(verify(&foreign, 0, &cookie).is_err());
        for index in 0..cookie.len() {
            assert!(verify(&keys, 0, &format!("{}{}", &cookie[..index], &cookie[index + 1..])).is_err(), "{index}");
        }
    }

    #[test]
    fn signed_url_on_plain_http_is_valid_only_from_the_address_that_got_it() {
        let keys = ring(1);
        let signer = Signer { keys: &keys, now_ms: 0 };
        let origins = [(1, false), (2, false), (1, true), (2, true)].map(|(host, is_encrypted)| {
            Origin::new(Ipv4Addr::new(192, 0, 2, host).into(), SocketOwner::Unknown, Protocol::WebHdfs, is_encrypted)
        });
        for (issued_to, expected) in [(0, [true, false, false, false]), (2, [false, false, true, true])] {
            let caller = Caller::kerberos(origins[issued_to], "alice").unwrap();
            let signature = signer.url_signature(&caller, CREATE).unwrap();
            assert_eq!(origins.map(|origin| signer.verify_url(&signature, CREATE, origin).is_ok()), expected);
        }
    }

    #[test]
    fn signed_url_allows_one_operation_on_one_path() {
        let keys = ring(1);
        let signer = Signer { keys: &keys, now_ms: 0 };
        let caller = Caller { real_user: Some("hue".into()), ..Caller::kerberos(ORIGIN, "alice").unwrap() };
        let signature = signer.url_signature(&caller, CREATE).unwrap();
        assert_eq!(signer.verify_url(&signature, CREATE, ORIGIN), Ok(caller));
        for other in [
            Target { operation: "DELETE", ..CREATE },
            Target { path: "/a/b", ..CREATE },
            Target { doas: "root", ..CREATE },
        ] {
            assert!(signer.verify_url(&signature, other, ORIGIN).is_err());
        }
        assert!(Signer { keys: &keys, now_ms: URL_TTL_MS }.verify_url(&signature, CREATE, ORIGIN).is_err());
        let as_cookie = String::from_utf8(BASE64_URL_SAFE_NO_PAD.decode(&signature).unwrap()).unwrap();
        assert!(signer.verify_cookie(&as_cookie, ORIGIN).is_err());
    }
}
