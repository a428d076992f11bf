//! The server side of DIGEST-MD5 (RFC 2831) with `qop=auth`. Client and server prove to each other that they know a
//! password, without sending it.

use std::collections::BTreeMap;

use ozone_common::Error;
use ozone_common::delegation::verify_secret;
use ozone_md5::md5;

/// LIMIT: maximum size of a response in bytes (RFC 2831, section 2.1.2).
const RESPONSE_MAX: usize = 4095;

/// The server's challenge, which is valid for one response.
pub(super) struct Challenge {
    pub protocol: &'static str,
    /// The realm, which is also the server's name.
    pub realm: &'static str,
    pub nonce: String,
}

impl Challenge {
    pub fn encode(&self) -> String {
        format!(r#"realm="{}",nonce="{}",qop="auth",charset=utf-8,algorithm=md5-sess"#, self.realm, self.nonce)
    }

    /// Verifies the client's digest and returns the server's (section 2.1.2.1).
    ///
    /// The realm, nonce, nonce count, `qop` and `digest-uri` come from the challenge and not from the response, so a
    /// response to a different challenge fails.
    pub fn verify(&self, response: &Response, password: &str) -> Result<String, Error> {
        let Self { protocol, realm, nonce } = self;
        let Response { username, cnonce, digest } = response;
        let secret = md5(format!("{username}:{realm}:{password}").as_bytes());
        let a1 = hex::encode(md5(&[&secret[..], format!(":{nonce}:{cnonce}").as_bytes()].concat()));
        let compute_digest = |method: &str| {
            let a2 = hex::encode(md5(format!("{method}:{protocol}/{realm}").as_bytes()));
            hex::encode(md5(format!("{a1}:{nonce}:00000001:{cnonce}:auth:{a2}").as_bytes()))
        };
        verify_secret(compute_digest("AUTHENTICATE").as_bytes(), digest.as_bytes())?;
        Ok(format!("rspauth={}", compute_digest("")))
    }
}

/// The client's response to a challenge.
pub(super) struct Response {
    pub username: String,
    cnonce: String,
    digest: String,
}

impl Response {
    /// Parses `name=value,name="value"`. Returns `None` if the input is malformed, or a name is missing or repeated.
    pub fn parse(bytes: &[u8]) -> Option<Self> {
        let mut rest = std::str::from_utf8(bytes).ok().filter(|text| text.len() <= RESPONSE_MAX)?;
        let mut values = BTreeMap::new();
        while !rest.is_empty() {
            let (name, after) = rest.split_once('=')?;
            let (value, after) = split_value(after.trim_start())?;
            if values.insert(name.trim().to_ascii_lowercase(), value).is_some() {
                return None;
            }
            rest = after.trim_start_matches([',', ' ', '\t', '\r', '\n']);
        }
        let (username, cnonce) = (values.remove("username")?, values.remove("cnonce")?);
        Some(Self { username, cnonce, digest: values.remove("response")? })
    }
}

/// Splits the first value off `text`. Returns the value, unquoted and unescaped, and the remaining text.
fn split_value(text: &str) -> Option<(String, &str)> {
    let Some(quoted) = text.strip_prefix('"') else {
        let (value, rest) = text.split_once(',').unwrap_or((text, ""));
        return Some((value.trim_end().to_owned(), rest));
    };
    let (mut value, mut characters) = (String::new(), quoted.chars());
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
    use super::*;

    /// The example response from RFC 2831, section 4.
    const RESPONSE: &str = include_str!("corpus/rfc2831");
    const NONCE: &str = "OA6MG9tEQGm2hh";

    fn check(response: &[u8], nonce: &str, password: &str) -> Option<String> {
        let challenge = Challenge { protocol: "imap", realm: "elwood.innosoft.com", nonce: nonce.into() };
        challenge.verify(&Response::parse(response)?, password).ok()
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
        assert_eq!(check(RESPONSE.as_bytes(), "another", "secret"), None);
        assert_eq!(check(format!("{RESPONSE},username=chris").as_bytes(), NONCE, "secret"), None);
    }

    #[test]
    fn arbitrary_bytes_never_verify_without_password() {
        let corpus = concat!(env!("CARGO_MANIFEST_DIR"), "/src/rpc/corpus");
        let dictionary: [&[u8]; 4] = [b"\"", b"\\", b",", b"response="];
        ozone_fuzz::fuzz(corpus, &dictionary, |bytes| {
            assert_eq!(check(bytes, NONCE, "unknown"), None);
            Response::parse(bytes).map(|response| response.digest.len())
        });
    }
}
