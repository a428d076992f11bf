//! Join secrets, which an orchestrator gives to the SCMs and to new nodes before the cluster has a root.
//!
//! A join secret stands for a [`JoinToken`] without the root's fingerprint. The node gets that from an SCM, which
//! proves that it has the secret too, and only then sends the token.

use std::str::FromStr;

use ozone_common::Error;
use ring::hmac;

use crate::{Fingerprint, JoinToken};

/// LIMIT: the minimum length of a secret. Anyone can get a proof from an SCM, and try guesses against it.
const LENGTH_MIN: usize = 32;

/// A join secret. Its text form is any random text.
pub struct JoinSecret(hmac::Key);

impl JoinSecret {
    /// Returns the hash by which the SCM knows the token.
    pub fn token_hash(&self) -> [u8; 32] {
        Fingerprint::of(&self.token_secret()).0
    }

    /// Returns the SCM's proof that `root` is the cluster's root, for the node that has chosen `nonce`.
    pub fn prove(&self, root: Fingerprint, nonce: &[u8]) -> Vec<u8> {
        hmac::sign(&self.0, &statement(root, nonce)).as_ref().to_vec()
    }

    /// Returns the token, if `proof` is valid.
    pub fn token(&self, root: Fingerprint, nonce: &[u8], proof: &[u8]) -> Option<JoinToken> {
        let is_valid = hmac::verify(&self.0, &statement(root, nonce), proof).is_ok();
        is_valid.then(|| JoinToken { root, secret: self.token_secret() })
    }

    fn token_secret(&self) -> [u8; 32] {
        let mut secret = [0; 32];
        secret.copy_from_slice(hmac::sign(&self.0, b"ozone join token").as_ref());
        secret
    }
}

fn statement(root: Fingerprint, nonce: &[u8]) -> Vec<u8> {
    [b"ozone root proof".as_slice(), root.0.as_slice(), nonce].concat()
}

impl FromStr for JoinSecret {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        if text.trim().len() < LENGTH_MIN {
            return Err(Error::invalid(format!(
                "a join secret needs at least {LENGTH_MIN} random characters; generate it with `openssl rand -hex 32`"
            )));
        }
        Ok(Self(hmac::Key::new(hmac::HMAC_SHA256, text.trim().as_bytes())))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn yields_its_token_only_for_a_proof_of_the_same_secret_root_and_nonce() {
        let [secret, other] = ["a", "b"].map(|text| text.repeat(LENGTH_MIN).parse::<JoinSecret>().unwrap());
        let root = Fingerprint([1; 32]);
        let proof = secret.prove(root, b"nonce");
        let token = secret.token(root, b"nonce", &proof).unwrap();
        assert_eq!((token.root, token.hash()), (root, secret.token_hash()));
        assert!(other.token(root, b"nonce", &proof).is_none());
        assert!(secret.token(Fingerprint([2; 32]), b"nonce", &proof).is_none());
        assert!(secret.token(root, b"other", &proof).is_none());
        assert!(format!(" {}\n", "a".repeat(LENGTH_MIN - 1)).parse::<JoinSecret>().is_err());
    }
}
