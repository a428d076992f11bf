//! Block tokens. The OM issues them and datanodes verify them; they are never stored.

use ozone_common::Error;
use ozone_common::ErrorCode;
use ozone_common::id::{BlockId, ContainerId};
use ozone_common::limits::CLOCK_SKEW_MS;
use ozone_common::token::{Claims, Operations, TokenKey};
use ozone_proto::common::v1::Token;

/// The `max_length` that marks a read token as issued under a lease. Reads ignore the field. The marker keeps such a
/// token from being used to renew the lease indefinitely.
const FROM_LEASE: u64 = 1;

/// Issues signed block tokens.
pub struct TokenIssuer {
    key: TokenKey,
    read_ttl_ms: u64,
}

/// The consecutive blocks of one container that a token covers.
#[derive(Clone, Copy, Debug)]
pub struct TokenRange {
    /// The container of the blocks.
    pub container: ContainerId,
    /// The local id of the first block.
    pub first_local: u32,
    /// Number of blocks.
    pub count: u32,
    /// The oldest epoch for which the token is valid.
    pub epoch: u32,
}

impl TokenIssuer {
    /// Creates an issuer that signs with the cluster's `key`. Read tokens expire after `read_ttl_ms`.
    pub const fn new(key: TokenKey, read_ttl_ms: u64) -> Self {
        Self { key, read_ttl_ms }
    }

    fn sign(&self, claims: &Claims) -> Token {
        Token::from_claims(claims, &self.key.sign(claims))
    }

    /// Issues a token for reading one block.
    pub fn read(&self, block: BlockId, epoch: u32, now_ms: u64) -> Token {
        self.read_token(block, epoch, now_ms, 0)
    }

    /// Issues a token for reading one block under a read lease. The token cannot be used to renew the lease.
    pub fn leased_read(&self, block: BlockId, epoch: u32, now_ms: u64) -> Token {
        self.read_token(block, epoch, now_ms, FROM_LEASE)
    }

    /// Checks that `token` allowed reading the block and expired less than `lease_max_ms` ago.
    ///
    /// # Errors
    /// `InvalidToken` if it did not, or if a lease issued it.
    pub fn check_renewable(
        &self,
        token: &Token,
        (block, epoch): (BlockId, u32),
        now_ms: u64,
        lease_max_ms: u64,
    ) -> Result<(), Error> {
        let claims = token.claims()?;
        if claims.operations == Operations::READ && claims.max_length == FROM_LEASE {
            let text = format!("cannot renew the read lease of block {block} with a token that a lease issued");
            return Err(Error::new(ErrorCode::InvalidToken, text));
        }
        self.key.check(&claims, &token.mac, Operations::READ, block, epoch, now_ms.saturating_sub(lease_max_ms))
    }

    fn read_token(&self, block: BlockId, epoch: u32, now_ms: u64, max_length: u64) -> Token {
        self.sign(&Claims {
            operations: Operations::READ,
            container: block.container(),
            first_local: block.local(),
            count: 1,
            epoch,
            expires_ms: now_ms.saturating_add(self.read_ttl_ms),
            max_length,
        })
    }

    /// Issues a token for writing and reading the blocks of a grant. It expires [`CLOCK_SKEW_MS`] before the grant
    /// does.
    pub fn write(&self, range: TokenRange, grant_expires_ms: u64, max_length: u64) -> Token {
        self.sign(&Claims {
            operations: Operations::WRITE.and(Operations::READ),
            container: range.container,
            first_local: range.first_local,
            count: range.count,
            epoch: range.epoch,
            expires_ms: grant_expires_ms.saturating_sub(CLOCK_SKEW_MS),
            max_length,
        })
    }

    /// Issues a token for sealing and reading the blocks of a grant on the replicas that survived a failed write.
    pub fn seal(&self, range: TokenRange, grant_expires_ms: u64) -> Token {
        self.sign(&Claims {
            operations: Operations::SEAL.and(Operations::READ),
            container: range.container,
            first_local: range.first_local,
            count: range.count,
            epoch: range.epoch,
            expires_ms: grant_expires_ms.saturating_sub(CLOCK_SKEW_MS),
            max_length: 0,
        })
    }
}
