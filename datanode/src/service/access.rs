//! Authorizes block operations by their tokens.
//!
//! A check is one HMAC over 41 bytes and takes about 0.3 µs, so a cache of verified tokens would not be worth its
//! memory and risk. A block written in chunks is checked once, when it is opened.

use std::sync::Arc;

use bytes::Bytes;
use ozone_common::env::Clock;
use ozone_common::id::{BlockId, DatanodeId};
use ozone_common::token::{Claims, Operations, TokenKey};
use ozone_common::{Error, ErrorCode, Result};
use ozone_proto::common::v1::Token;

/// LIMIT: maximum number of member datanodes of a container.
const MEMBERS_MAX: usize = 32;

/// Verifies block tokens and member lists.
pub(crate) struct Authorizer {
    key: TokenKey,
    clock: Arc<dyn Clock>,
    datanode: DatanodeId,
}

impl Authorizer {
    /// Creates an authorizer with the cluster's token key.
    pub fn new(key: TokenKey, clock: Arc<dyn Clock>, datanode: DatanodeId) -> Self {
        Self { key, clock, datanode }
    }

    /// Checks that `token` currently allows `operations` on `block` under `epoch`.
    ///
    /// # Errors
    /// `InvalidToken`, with the reason in its message.
    pub fn check(&self, token: Option<&Token>, operations: Operations, block: BlockId, epoch: u32) -> Result<Claims> {
        let reject =
            |reason: &str| Error::new(ErrorCode::InvalidToken, format!("invalid token for block {block}: {reason}"));
        let token = token.ok_or_else(|| reject("the request has no token"))?;
        let claims = token.claims().map_err(|error| reject(&error.message))?;
        self.key.check(&claims, &token.mac, operations, block, epoch, self.clock.now_ms())?;
        Ok(claims)
    }

    /// Checks a writer's list of a container's members, which is stored with the replica. It must include this
    /// datanode.
    ///
    /// # Errors
    /// `InvalidArgument`.
    pub fn check_members(&self, members: &[Bytes]) -> Result<()> {
        if members.len() > MEMBERS_MAX || members.iter().any(|member| member.len() != 16) {
            return Err(Error::invalid(format!(
                "invalid members: expected at most {MEMBERS_MAX} IDs of 16 bytes each"
            )));
        }
        if !members.iter().any(|member| member[..] == self.datanode.as_bytes()[..]) {
            return Err(Error::invalid(format!(
                "invalid members: the list does not include datanode {}",
                self.datanode
            )));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use ozone_common::env::ManualClock;
    use ozone_common::id::ContainerId;
    use proptest::prelude::*;

    use super::*;

    fn access() -> Authorizer {
        Authorizer::new(TokenKey::new(b"key"), Arc::new(ManualClock::at(1000)), DatanodeId::from_bytes([1; 16]))
    }

    fn block(local: u32) -> BlockId {
        ContainerId::new(7).unwrap().block(local).unwrap()
    }

    #[test]
    fn rejects_missing_or_mismatched_tokens() {
        let access = access();
        let claims = Claims {
            operations: Operations::WRITE,
            container: block(1).container(),
            first_local: 1,
            count: 2,
            epoch: 3,
            expires_ms: 1001,
            max_length: 10,
        };
        let token = Token::from_claims(&claims, &TokenKey::new(b"key").sign(&claims));
        assert_eq!(access.check(Some(&token), Operations::WRITE, block(2), 3).unwrap(), claims);
        let other_key = Token::from_claims(&claims, &TokenKey::new(b"other").sign(&claims));
        let no_container = Token { container: 0, ..token.clone() };
        let tampered = Token { count: 3, ..token.clone() };
        for (token, operations, local, epoch) in [
            (None, Operations::WRITE, 1, 3),
            (Some(&other_key), Operations::WRITE, 1, 3),
            (Some(&no_container), Operations::WRITE, 1, 3),
            (Some(&tampered), Operations::WRITE, 1, 3),
            (Some(&token), Operations::READ, 1, 3),
            (Some(&token), Operations::WRITE, 3, 3),
            (Some(&token), Operations::WRITE, 1, 2),
        ] {
            let error = access.check(token, operations, block(local), epoch).unwrap_err();
            assert!(
                error.code == ErrorCode::InvalidToken && error.message.starts_with("invalid token for block "),
                "{error}"
            );
        }
    }

    #[test]
    fn members_must_include_this_datanode() {
        let access = access();
        let member = |n: u8, length: usize| Bytes::from(vec![n; length]);
        access.check_members(&[member(2, 16), member(1, 16)]).unwrap();
        for wrong in [vec![], vec![member(2, 16)], vec![member(1, 15)], vec![member(1, 16); 33]] {
            assert_eq!(access.check_members(&wrong).unwrap_err().code, ErrorCode::InvalidArgument);
        }
    }

    proptest! {
        #[test]
        fn arbitrary_tokens_are_refused(
            operation: u32, container: u64, first_local: u32, count: u32, epoch: u32, expires_ms: u64, max_length: u64,
            mac in prop::collection::vec(any::<u8>(), 0..40), local in 1..100_u32,
        ) {
            let token = Token { operation, container, first_local, count, epoch, expires_ms, max_length, mac: mac.into() };
            let refused = access().check(Some(&token), Operations(operation), block(local), epoch).unwrap_err();
            prop_assert_eq!(refused.code, ErrorCode::InvalidToken);
        }
    }
}
