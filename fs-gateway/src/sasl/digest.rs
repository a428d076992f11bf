//! The DIGEST-MD5 handshake (RFC 2831). Client and server prove to each other that they know a token's password,
//! without sending it. As in Hadoop, the user name and the password are the token's identifier and password in Base64.
//!
//! ```text
//!   server: Challenge::encode ──▶ client: Challenge::respond ──▶ server: Challenge::verify ──▶ client: Reply::confirm
//! ```

use std::collections::BTreeMap;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use ozone_common::Error;
use ozone_common::delegation::verify_secret;
use ozone_common::env::Rng;
use ozone_md5::md5;

use super::digest_layer::{self, Cipher, Side};
use super::{Negotiated, check_level, refusal};
use crate::protection::Protection;

/// LIMIT: maximum size of a challenge or a response in bytes (RFC 2831, section 2.1.2).
const MESSAGE_MAX: usize = 4095;

/// The names that both sides must agree on. Hadoop fixes them for each protocol.
#[derive(Clone, Copy)]
pub(crate) struct Service {
    pub protocol: &'static str,
    /// The realm, which is also the server's name.
    pub realm: &'static str,
}

/// The server's challenge, which is valid for one response.
pub(crate) struct Challenge {
    service: Service,
    nonce: String,
    levels: Vec<Protection>,
}

/// The client's response to a challenge.
pub(crate) struct Response {
    username: String,
    /// Whether the client repeats its user name as the authorization identity, as Hadoop does for data transfer.
    has_authzid: bool,
    cnonce: String,
    level: Protection,
    /// The cipher, if and only if the level is [`Protection::Privacy`].
    cipher: Option<Cipher>,
    digest: String,
}

/// A client's state while it waits for the server's proof.
pub(crate) struct Reply {
    expected: String,
    negotiated: Negotiated,
}

/// The values that both sides compute from the password (section 2.1.2.1).
struct Digests {
    session_key: [u8; 16],
    client: String,
    server: String,
}

impl Challenge {
    pub fn new(service: Service, levels: &[Protection], rng: &dyn Rng) -> Self {
        Self { service, nonce: nonce(rng), levels: levels.to_vec() }
    }

    pub fn parse(service: Service, bytes: &[u8]) -> Result<Self, Error> {
        let malformed = || refusal("malformed DIGEST-MD5 challenge");
        let mut values = parse_directives(bytes).ok_or_else(malformed)?;
        let nonce = values.remove("nonce").filter(|nonce| !nonce.contains(['"', '\\'])).ok_or_else(malformed)?;
        let levels = values.get("qop").ok_or_else(malformed)?.split(',').filter_map(level_of).collect();
        Ok(Self { service, nonce, levels })
    }

    pub fn encode(&self) -> String {
        // Some clients take the first level, so the strongest comes first.
        let offered = Protection::ALL.into_iter().rev().filter(|level| self.levels.contains(level));
        let qop = offered.map(qop_of).collect::<Vec<_>>().join(",");
        let realm = self.service.realm;
        let nonce = &self.nonce;
        let mut text = format!(r#"realm="{realm}",nonce="{nonce}",qop="{qop}",charset=utf-8,algorithm=md5-sess"#);
        if self.levels.contains(&Protection::Privacy) {
            text += &format!(r#",cipher="{}""#, Cipher::ALL.map(Cipher::name).join(","));
        }
        text
    }

    /// Verifies the client's digest. Returns the server's proof for the client.
    ///
    /// The realm, nonce, nonce count and `digest-uri` come from the challenge and not from the response, so a response
    /// to a different challenge fails.
    pub fn verify(self, response: &Response, password: &[u8]) -> Result<(String, Negotiated), Error> {
        check_level(response.level, &self.levels)?;
        let digests = self.digests(response, &BASE64_STANDARD.encode(password));
        verify_secret(digests.client.as_bytes(), response.digest.as_bytes())?;
        Ok((digests.server, response.negotiated(&digests.session_key, Side::Server)))
    }

    /// Returns the response of a client that holds a token and requires `level`.
    pub fn respond(
        self,
        identifier: &[u8],
        password: &[u8],
        level: Protection,
        rng: &dyn Rng,
    ) -> Result<(String, Reply), Error> {
        check_level(level, &self.levels)?;
        let cipher = (level == Protection::Privacy).then_some(Cipher::TripleDes);
        let username = BASE64_STANDARD.encode(identifier);
        let response =
            Response { username, has_authzid: false, cnonce: nonce(rng), level, cipher, digest: String::new() };
        let Digests { session_key, client, server } = self.digests(&response, &BASE64_STANDARD.encode(password));
        let Service { protocol, realm } = self.service;
        let Response { username, cnonce, .. } = &response;
        let mut text = format!(r#"username="{username}",realm="{realm}",nonce="{}",nc=00000001,"#, self.nonce);
        text +=
            &format!(r#"cnonce="{cnonce}",digest-uri="{protocol}/{realm}",response={client},qop={}"#, qop_of(level));
        if let Some(cipher) = cipher {
            text += &format!(r#",cipher="{}""#, cipher.name());
        }
        Ok((text, Reply { expected: server, negotiated: response.negotiated(&session_key, Side::Client) }))
    }

    fn digests(&self, response: &Response, password: &str) -> Digests {
        let Service { protocol, realm } = self.service;
        let nonce = &self.nonce;
        let Response { username, cnonce, level, .. } = response;
        let secret = md5(format!("{username}:{realm}:{password}").as_bytes());
        let authzid = if response.has_authzid { format!(":{username}") } else { String::new() };
        let session_key = md5(&[&secret[..], format!(":{nonce}:{cnonce}{authzid}").as_bytes()].concat());
        let a1 = hex::encode(session_key);
        let qop = qop_of(*level);
        let suffix = if *level == Protection::Authentication { "" } else { ":00000000000000000000000000000000" };
        let digest = |method: &str| {
            let a2 = hex::encode(md5(format!("{method}:{protocol}/{realm}{suffix}").as_bytes()));
            hex::encode(md5(format!("{a1}:{nonce}:00000001:{cnonce}:{qop}:{a2}").as_bytes()))
        };
        Digests { session_key, client: digest("AUTHENTICATE"), server: format!("rspauth={}", digest("")) }
    }
}

impl Response {
    pub fn parse(bytes: &[u8]) -> Result<Self, Error> {
        let malformed = || refusal("malformed DIGEST-MD5 response");
        let mut values = parse_directives(bytes).ok_or_else(malformed)?;
        let level = level_of(values.get("qop").map_or("auth", String::as_str)).ok_or_else(malformed)?;
        let cipher = match level {
            Protection::Privacy => {
                let name = values.remove("cipher").unwrap_or_default();
                let cipher = Cipher::ALL.into_iter().find(|cipher| cipher.name() == name);
                Some(cipher.ok_or_else(|| refusal("the client chose a cipher that was not offered"))?)
            }
            Protection::Authentication | Protection::Integrity => None,
        };
        let authzid = values.remove("authzid");
        if authzid.is_some() && authzid.as_ref() != values.get("username") {
            return Err(refusal("the authorization identity is not the client's own"));
        }
        let mut take = |name: &str| values.remove(name).ok_or_else(malformed);
        let username = take("username")?;
        let cnonce = take("cnonce")?;
        let digest = take("response")?;
        Ok(Self { username, has_authzid: authzid.is_some(), cnonce, level, cipher, digest })
    }

    /// Returns the identifier of the token that the client claims to hold.
    pub fn identifier(&self) -> Result<Bytes, Error> {
        let identifier = BASE64_STANDARD.decode(&self.username);
        identifier.map(Bytes::from).map_err(|_| refusal("the user name is not valid Base64"))
    }

    fn negotiated(&self, session_key: &[u8; 16], side: Side) -> Negotiated {
        let has_layer = self.level != Protection::Authentication;
        Negotiated { level: self.level, layer: has_layer.then(|| digest_layer::new(session_key, self.cipher, side)) }
    }
}

impl Reply {
    /// Verifies that the server knows the password too.
    pub fn confirm(self, proof: &[u8]) -> Result<Negotiated, Error> {
        verify_secret(self.expected.as_bytes(), proof)?;
        Ok(self.negotiated)
    }
}

fn nonce(rng: &dyn Rng) -> String {
    let mut nonce = [0_u8; 24];
    rng.fill(&mut nonce);
    hex::encode(nonce)
}

const fn qop_of(level: Protection) -> &'static str {
    match level {
        Protection::Authentication => "auth",
        Protection::Integrity => "auth-int",
        Protection::Privacy => "auth-conf",
    }
}

fn level_of(qop: &str) -> Option<Protection> {
    Protection::ALL.into_iter().find(|level| qop_of(*level) == qop)
}

/// Parses `name=value,name="value"`. Returns `None` if the input is malformed or a name is repeated.
fn parse_directives(bytes: &[u8]) -> Option<BTreeMap<String, String>> {
    let mut rest = std::str::from_utf8(bytes).ok().filter(|text| text.len() <= MESSAGE_MAX)?;
    let mut values = BTreeMap::new();
    while !rest.is_empty() {
        let (name, after) = rest.split_once('=')?;
        let (value, after) = split_value(after.trim_start())?;
        if values.insert(name.trim().to_ascii_lowercase(), value).is_some() {
            return None;
        }
        rest = after.trim_start_matches([',', ' ', '\t', '\r', '\n']);
    }
    Some(values)
}

/// Splits the first value off `text`. Returns the value, unquoted and unescaped, and the remaining text.
fn split_value(text: &str) -> Option<(String, &str)> {
    let Some(quoted) = text.strip_prefix('"') else {
        let (value, rest) = text.split_once(',').unwrap_or((text, ""));
        return Some((value.trim_end().to_owned(), rest));
    };
    let mut value = String::new();
    let mut characters = quoted.chars();
    loop {
        match characters.next()? {
            '"' => return Some((value, characters.as_str())),
            '\\' => value.push(characters.next()?),
            other => value.push(other),
        }
    }
}

#[cfg(test)]
mod tests {
    use ozone_common::env::SystemRng;

    use super::*;

    /// The example from RFC 2831, section 4.
    const RESPONSE: &str = include_str!("corpus/digest/rfc2831");
    const NONCE: &str = "OA6MG9tEQGm2hh";
    const SERVICE: Service = Service { protocol: "imap", realm: "elwood.innosoft.com" };

    fn challenge(nonce: &str) -> Challenge {
        Challenge { service: SERVICE, nonce: nonce.into(), levels: Protection::ALL.into() }
    }

    fn check(response: &[u8], nonce: &str, password: &str) -> Option<String> {
        let response = Response::parse(response).ok()?;
        let digests = challenge(nonce).digests(&response, password);
        (digests.client == response.digest).then_some(digests.server)
    }

    fn respond(level: Protection) -> (String, Reply) {
        let received = Challenge::parse(SERVICE, challenge(NONCE).encode().as_bytes()).unwrap();
        received.respond(b"id", b"password", level, &SystemRng).unwrap()
    }

    fn verify(challenge: Challenge, response: &str, password: &[u8]) -> Result<String, String> {
        let verified = Response::parse(response.as_bytes()).and_then(|response| challenge.verify(&response, password));
        verified.map(|(proof, _)| proof).map_err(|error| error.message)
    }

    #[test]
    fn rfc_example_verifies_only_with_its_nonce_and_password() {
        for response in [RESPONSE.to_owned(), RESPONSE.replace(',', " , "), RESPONSE.replace("chris", r"ch\ris")] {
            assert_eq!(
                check(response.as_bytes(), NONCE, "secret").unwrap(),
                "rspauth=ea40f60335c427b5527b84dbabcdfffd"
            );
        }
        assert_eq!(check(RESPONSE.as_bytes(), NONCE, "guess"), None);
        assert!(Response::parse(format!("{RESPONSE},authzid=root").as_bytes()).is_err());
        assert_eq!(check(RESPONSE.as_bytes(), "another", "secret"), None);
        assert_eq!(check(format!("{RESPONSE},username=chris").as_bytes(), NONCE, "secret"), None);
    }

    #[test]
    fn each_side_needs_the_password_and_a_response_cannot_be_replayed() {
        for level in Protection::ALL {
            let (response, reply) = respond(level);
            assert!(verify(challenge(NONCE), &response, b"guess").is_err());
            assert!(verify(challenge("another"), &response, b"password").is_err());
            let proof = verify(challenge(NONCE), &response, b"password").unwrap();
            assert!(respond(level).1.confirm(proof.as_bytes()).is_err());
            assert_eq!(reply.confirm(proof.as_bytes()).unwrap().level, level);
        }
    }

    #[test]
    fn refuses_a_level_or_cipher_that_was_not_offered_or_was_altered() {
        let only_privacy = Challenge { levels: vec![Protection::Privacy], ..challenge(NONCE) };
        let error = verify(only_privacy, &respond(Protection::Integrity).0, b"password").unwrap_err();
        assert!(error.contains("the client chose integrity, but the server accepts privacy"), "{error}");
        let (response, _) = respond(Protection::Privacy);
        for (from, to) in [("qop=auth-conf", "qop=auth-int"), ("qop=auth-conf", "qop=auth"), ("\"3des", "\"rc4-40")] {
            assert!(verify(challenge(NONCE), &response.replace(from, to), b"password").is_err(), "{to}");
        }
    }

    #[test]
    fn arbitrary_bytes_never_verify_without_password() {
        let corpus = concat!(env!("CARGO_MANIFEST_DIR"), "/src/sasl/corpus/digest");
        let dictionary: [&[u8]; 6] = [b"\"", b"\\", b",", b"response=", b"-conf,cipher=rc4", b"-int"];
        ozone_fuzz::fuzz(corpus, &dictionary, |bytes| {
            let verified = Response::parse(bytes).and_then(|response| challenge(NONCE).verify(&response, b"unknown"));
            (verified.err().unwrap().message, Challenge::parse(SERVICE, bytes).is_ok())
        });
    }
}
