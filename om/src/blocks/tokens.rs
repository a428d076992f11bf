//! Block tokens: made here, checked by datanodes, stored nowhere.

use ozone_common::Error;
use ozone_common::ErrorCode;
use ozone_common::id::{BlockId, ContainerId};
use ozone_common::limits::CLOCK_SKEW_MS;
use ozone_common::token::{Claims, Operations, TokenKey};
use ozone_proto::common::v1::Token;

/// `max_length` of a read token that a lease issued. Reads ignore the field; it keeps a lease from extending itself.
const FROM_LEASE: u64 = 1;

/// Makes tokens.
pub struct TokenMaker {
    key: TokenKey,
    read_life_ms: u64,
}

/// Consecutive blocks of a container under an epoch.
#[derive(Clone, Copy, Debug)]
pub struct Span {
    /// Which container.
    pub container: ContainerId,
    /// The first block.
    pub first_local: u32,
    /// How many.
    pub count: u32,
    /// The oldest epoch the token is good for.
    pub epoch: u32,
}

impl TokenMaker {
    /// Takes the cluster's key and how long a token for reading lives.
    pub const fn new(key: TokenKey, read_life_ms: u64) -> Self {
        Self { key, read_life_ms }
    }

    fn make(&self, claims: &Claims) -> Token {
        Token::from_claims(claims, &self.key.sign(claims))
    }

    /// For reading one block.
    pub fn read(&self, block: BlockId, epoch: u32, now_ms: u64) -> Token {
        self.read_token(block, epoch, now_ms, 0)
    }

    /// Makes a token for reading one block under a read lease. It cannot be used to renew the lease.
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
        self.make(&Claims {
            operations: Operations::READ,
            container: block.container(),
            first_local: block.local(),
            count: 1,
            epoch,
            expires_ms: now_ms.saturating_add(self.read_life_ms),
            max_length,
        })
    }

    /// For writing the blocks of a grant, and reading them back, until the skew bound before it ends.
    pub fn write(&self, span: Span, grant_expires_ms: u64, max_length: u64) -> Token {
        self.make(&Claims {
            operations: Operations::WRITE.and(Operations::READ),
            container: span.container,
            first_local: span.first_local,
            count: span.count,
            epoch: span.epoch,
            expires_ms: grant_expires_ms.saturating_sub(CLOCK_SKEW_MS),
            max_length,
        })
    }

    /// For sealing the blocks of a grant at what the survivors hold, and reading that.
    pub fn seal(&self, span: Span, grant_expires_ms: u64) -> Token {
        self.make(&Claims {
            operations: Operations::SEAL.and(Operations::READ),
            container: span.container,
            first_local: span.first_local,
            count: span.count,
            epoch: span.epoch,
            expires_ms: grant_expires_ms.saturating_sub(CLOCK_SKEW_MS),
            max_length: 0,
        })
    }
}
