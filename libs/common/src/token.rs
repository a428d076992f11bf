//! Block tokens: capabilities that the OM issues and datanodes verify.
//!
//! A token is bound to a range of blocks in one container, a set of operations, a minimum epoch, an expiry and a
//! maximum block length. Its MAC is HMAC-SHA-256 (RFC 2104) under the cluster's block token key, truncated to 16 bytes.
//! Tokens are never stored.

use ring::hmac;

use crate::id::{BlockId, ContainerId};
use crate::keyring::{KeyRing, Purpose};
use crate::{Error, ErrorCode};

/// The set of operations that a token allows.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Operations(pub u32);

impl Operations {
    /// Read the blocks.
    pub const READ: Self = Self(1);
    /// Write new blocks.
    pub const WRITE: Self = Self(2);
    /// Seal blocks at a length.
    pub const SEAL: Self = Self(4);

    /// Returns whether this set includes all operations in `other`.
    pub const fn contains(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }
    /// Returns the union of both sets.
    pub const fn and(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }
}

/// The signed fields of a token.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Claims {
    /// The allowed operations.
    pub operations: Operations,
    /// The container that the blocks belong to.
    pub container: ContainerId,
    /// The local number of the first block that the token covers.
    pub first_local: u32,
    /// The number of consecutive blocks that the token covers.
    pub count: u32,
    /// The oldest epoch for which the token is valid.
    pub epoch: u32,
    /// The expiry time, in milliseconds since the Unix epoch.
    pub expires_ms: u64,
    /// The maximum length of each block in bytes, or 0 if the token does not allow writes.
    pub max_length: u64,
}

/// A token's message authentication code.
pub type Mac = [u8; 16];

/// The key that signs and verifies tokens. All OMs and datanodes of a cluster share it.
#[derive(Clone)]
pub struct TokenKey(Keys);

#[derive(Clone)]
enum Keys {
    Fixed(hmac::Key),
    Rotating(KeyRing),
}

impl std::fmt::Debug for TokenKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("TokenKey(..)")
    }
}

impl TokenKey {
    /// Creates a key from raw key material.
    pub fn new(bytes: &[u8]) -> Self {
        Self(Keys::Fixed(hmac::Key::new(hmac::HMAC_SHA256, bytes)))
    }

    /// Creates a key that signs with the ring's current block token key, and verifies with all of its versions.
    pub const fn rotating(ring: KeyRing) -> Self {
        Self(Keys::Rotating(ring))
    }

    /// Returns the MAC of `claims`. While a ring has no key, this is a MAC that no datanode accepts.
    pub fn sign(&self, claims: &Claims) -> Mac {
        match &self.0 {
            Keys::Fixed(key) => compute_mac(key, claims),
            Keys::Rotating(ring) => {
                ring.all(Purpose::BlockToken).first().map_or([0; 16], |key| compute_mac(key.hmac(), claims))
            }
        }
    }

    fn verifies(&self, claims: &Claims, mac: &[u8]) -> bool {
        let matches = |key: &hmac::Key| {
            let expected = compute_mac(key, claims);
            mac.len() == expected.len()
                && expected.iter().zip(mac).fold(0, |difference, (a, b)| difference | (a ^ b)) == 0
        };
        match &self.0 {
            Keys::Fixed(key) => matches(key),
            Keys::Rotating(ring) => ring.all(Purpose::BlockToken).iter().any(|key| matches(key.hmac())),
        }
    }

    /// Verifies that `mac` matches `claims`, and that the claims allow `operations` on `block` in `epoch` at `now_ms`.
    ///
    /// # Errors
    /// `InvalidToken`, with the check that failed.
    pub fn check(
        &self,
        claims: &Claims,
        mac: &[u8],
        operations: Operations,
        block: BlockId,
        epoch: u32,
        now_ms: u64,
    ) -> Result<(), Error> {
        let reject = |reason: &str| {
            Err(Error::new(ErrorCode::InvalidToken, format!("invalid token for block {block}: {reason}")))
        };
        if !self.verifies(claims, mac) {
            return reject("the MAC does not match");
        }
        if !claims.operations.contains(operations) {
            return reject("the token does not allow this operation");
        }
        if claims.container != block.container()
            || block.local() < claims.first_local
            || block.local() - claims.first_local >= claims.count
        {
            return reject("the token does not cover this block");
        }
        if epoch < claims.epoch {
            return reject("the token is for a later epoch");
        }
        if now_ms >= claims.expires_ms {
            return reject("the token has expired");
        }
        Ok(())
    }
}

fn compute_mac(key: &hmac::Key, claims: &Claims) -> Mac {
    hmac::sign(key, &encode(claims)).as_ref()[..16].try_into().expect("a SHA-256 tag has 32 bytes")
}

fn encode(claims: &Claims) -> [u8; 41] {
    let mut bytes = [0; 41];
    bytes[0] = 1; // version of this layout
    bytes[1..5].copy_from_slice(&claims.operations.0.to_be_bytes());
    bytes[5..13].copy_from_slice(&claims.container.get().to_be_bytes());
    bytes[13..17].copy_from_slice(&claims.first_local.to_be_bytes());
    bytes[17..21].copy_from_slice(&claims.count.to_be_bytes());
    bytes[21..25].copy_from_slice(&claims.epoch.to_be_bytes());
    bytes[25..33].copy_from_slice(&claims.expires_ms.to_be_bytes());
    bytes[33..41].copy_from_slice(&claims.max_length.to_be_bytes());
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rotating_key_accepts_exactly_the_versions_in_the_ring() {
        let container = ContainerId::new(1).unwrap();
        let (operations, block) = (Operations::READ, container.block(1).unwrap());
        let claims = Claims { operations, container, first_local: 1, count: 1, epoch: 1, expires_ms: 9, max_length: 0 };
        let ring = KeyRing::default();
        let key = TokenKey::rotating(ring.clone());
        let accepts = |mac: &Mac| key.check(&claims, mac, operations, block, 1, 0).is_ok();
        let publish = |current, ids: &[u8]| {
            let keys = ids.iter().map(|id| crate::keyring::Key::new(u32::from(*id), [*id; 32])).collect();
            ring.update(Purpose::BlockToken, current, keys).unwrap();
        };
        assert!(!accepts(&key.sign(&claims)), "an empty ring");
        publish(1, &[1]);
        let old = key.sign(&claims);
        publish(2, &[1, 2]);
        let new = key.sign(&claims);
        assert!(old != new && accepts(&old) && accepts(&new));
        publish(2, &[2]);
        assert!(!accepts(&old) && accepts(&new));
    }

    #[test]
    fn token_allows_exactly_its_claims() {
        let key = TokenKey::new(b"secret");
        let container = ContainerId::new(7).unwrap();
        let claims = Claims {
            operations: Operations::WRITE,
            container,
            first_local: 10,
            count: 5,
            epoch: 3,
            expires_ms: 1000,
            max_length: 4096,
        };
        let mac = key.sign(&claims);
        let block = |local| container.block(local).unwrap();
        let ok = |c: &Claims, m: &[u8], op, b, epoch, now| key.check(c, m, op, b, epoch, now).is_ok();
        assert!(ok(&claims, &mac, Operations::WRITE, block(10), 3, 999));
        assert!(ok(&claims, &mac, Operations::WRITE, block(14), 4, 999));
        assert!(!ok(&claims, &mac, Operations::READ, block(10), 3, 999), "operation");
        assert!(!ok(&claims, &mac, Operations::WRITE, block(9), 3, 999), "below the range");
        assert!(!ok(&claims, &mac, Operations::WRITE, block(15), 3, 999), "beyond the range");
        assert!(!ok(&claims, &mac, Operations::WRITE, block(10), 2, 999), "older epoch");
        assert!(!ok(&claims, &mac, Operations::WRITE, block(10), 3, 1000), "expired");
        assert!(!ok(&claims, &mac[..15], Operations::WRITE, block(10), 3, 999), "truncated MAC");
        let other = ContainerId::new(8).unwrap().block(10).unwrap();
        assert!(!ok(&claims, &mac, Operations::WRITE, other, 3, 999), "container");
        assert!(TokenKey::new(b"other").check(&claims, &mac, Operations::WRITE, block(10), 3, 999).is_err());
        for change in 0..7 {
            let mut c = claims;
            match change {
                0 => c.operations = Operations::WRITE.and(Operations::READ),
                1 => c.container = ContainerId::new(9).unwrap(),
                2 => c.first_local = 0,
                3 => c.count = 500,
                4 => c.epoch = 0,
                5 => c.expires_ms = u64::MAX,
                _ => c.max_length = u64::MAX,
            }
            assert_ne!(key.sign(&c), mac, "field {change} should be signed");
        }
    }
}
