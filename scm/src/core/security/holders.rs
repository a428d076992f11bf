//! Join tokens, and the certificates and revocations of nodes and admins.

use bytes::Bytes;
use ozone_common::id::DatanodeId;
use ozone_common::{Error, ErrorCode};
use ozone_kvstore::Read;
use ozone_rpc::pki::TokenScope;

use super::{Enrollee, Failure, Revoke, Transaction, is_future};
use crate::tables::security::{Binding, Holder, Issued, NamedRow, Revocation, Stage, Token};

/// LIMIT: the maximum number of certificate IDs on record.
pub const HOLDERS_MAX: usize = 32_768;
/// Follows the ID of a datanode in the ID of a *sibling*, whose certificate it has obtained for a new disk.
pub const SIBLING_SEPARATOR: &str = ".disk-";
/// LIMIT: the maximum number of siblings on record that descend from one ID.
pub const SIBLINGS_MAX: usize = 128;
/// LIMIT: the maximum number of revoked IDs. Every node holds all of them.
pub const REVOCATIONS_MAX: usize = 32_768;
/// LIMIT: the maximum number of join tokens, including used and expired ones that are still on record.
pub const TOKENS_MAX: usize = 10_000;
/// LIMIT: the maximum lifetime of a join token.
pub(crate) const TOKEN_TTL_MAX_MS: u64 = 30 * 24 * 3_600_000;
/// How long the record of an expired certificate or join token is kept, so that a refusal can name its cause.
pub const EXPIRED_RETENTION_MS: u64 = 24 * 3_600_000;

/// Returns the join token whose secret has this hash, if it can still be used.
///
/// # Errors
/// `Unauthenticated` if the token is unknown, expired or used up.
pub fn usable_token(view: &dyn Read, hash: &[u8], now_ms: u64) -> Result<Token, Failure> {
    let name = Token::name(hash);
    let cause = match Token::get(view, &name)?.filter(|token| token.hash[..] == *hash) {
        None => "is unknown: it was revoked, has expired, or belongs to another cluster",
        Some(token) if token.used >= token.uses => "has already been used",
        Some(token) if token.expires_ms <= now_ms => "has expired",
        Some(token) => return Ok(token),
    };
    let text = format!("join token {name} {cause}; create another with `ozone admin token create`");
    Err(Error::new(ErrorCode::Unauthenticated, text).into())
}

/// Checks that a certificate ID has not been revoked.
///
/// # Errors
/// `Unauthenticated` if it has.
pub fn require_unrevoked(view: &dyn Read, id: &str) -> Result<(), Failure> {
    if Revocation::get(view, id)?.is_none() {
        return Ok(());
    }
    let text = format!("certificate ID `{id}` has been revoked; its holder must join again under another ID");
    Err(Error::new(ErrorCode::Unauthenticated, text).into())
}

fn require_role(id: &str, holder: &Holder, role: &str) -> Result<(), Failure> {
    if holder.role == role {
        return Ok(());
    }
    let text = format!("certificate ID `{id}` belongs to the role {}, not {role}", holder.role);
    Err(Error::new(ErrorCode::PermissionDenied, text).into())
}

impl Transaction<'_> {
    fn require_space<R: NamedRow>(&self, maximum: usize, description: &str) -> Result<(), Failure> {
        if R::count(self.view)? < maximum {
            return Ok(());
        }
        Err(Error::new(ErrorCode::LimitExceeded, format!("the SCM has the maximum of {maximum} {description}")).into())
    }

    /// Returns the record of an ID that may hold a certificate for `role`, or `None` if there is space for a new one.
    fn holder(&self, id: &str, role: &str) -> Result<Option<Holder>, Failure> {
        require_unrevoked(self.view, id)?;
        let holder = Holder::get(self.view, id)?;
        match &holder {
            Some(holder) => require_role(id, holder, role)?,
            None => self.require_space::<Holder>(HOLDERS_MAX, "certificate IDs")?,
        }
        Ok(holder)
    }

    /// Rejects a signature by a root that has been replaced since, because that root may be retired at any time.
    pub(super) fn require_active_root(&self, fingerprint: &str) -> Result<(), Failure> {
        if self.secrets.root(Stage::Active).is_some_and(|root| root.fingerprint == fingerprint) {
            return Ok(());
        }
        Err(Error::new(ErrorCode::Overloaded, "the root was replaced during the request; retry").into())
    }

    pub(super) fn create_token(&mut self, token: &Token) -> Result<(), Failure> {
        require_unrevoked(self.view, &token.created_by)?;
        self.require_active_root(&token.root)?;
        self.require_space::<Token>(TOKENS_MAX, "join tokens")?;
        if !token.id.is_empty() {
            self.holder(&token.id, &token.role)?;
        }
        token.put(&mut self.rows, &Token::name(&token.hash));
        Ok(())
    }

    pub(super) fn delete_token(&mut self, name: &str) -> Result<(), Failure> {
        if Token::get(self.view, name)?.is_none() {
            // The argument may be a token's secret, so the message must not repeat it.
            let text = "no join token has this name; `ozone admin token list` shows the names";
            return Err(Error::new(ErrorCode::EntityNotFound, text).into());
        }
        Token::delete(&mut self.rows, name);
        Ok(())
    }

    pub(super) fn enroll(&mut self, enrollee: Enrollee, token_hash: Option<Bytes>) -> Result<(), Failure> {
        let Enrollee { id, role, certificate } = enrollee;
        // Without a token the caller is not the ID's holder, so `Unauthenticated` would blame the wrong certificate.
        if token_hash.is_none() && Revocation::get(self.view, &id)?.is_some() {
            let text = format!("certificate ID `{id}` has been revoked and cannot be used again; choose another ID");
            return Err(Error::invalid(text).into());
        }
        let is_usable = |issued: &Issued| issued.not_before_ms <= self.now_ms && self.secrets.trusts(issued);
        let is_valid = |holder: &Holder| holder.certificates(self.now_ms).any(is_usable);
        let current = Holder::get(self.view, &id)?.filter(is_valid);
        let hash = token_hash.clone().unwrap_or_default();
        let is_retry = |holder: &Holder| {
            holder.role == role && holder.token_hash == hash && holder.latest.public_key == certificate.public_key
        };
        if current.as_ref().is_some_and(is_retry) {
            return require_unrevoked(self.view, &id);
        }
        // ORDER: check the token first, so that a caller without one learns nothing about the ID.
        if token_hash.is_some() {
            let token = usable_token(self.view, &hash, self.now_ms)?;
            let name = Token::name(&hash);
            let denied = |text| Err(Error::new(ErrorCode::PermissionDenied, text).into());
            if !token.role.parse::<TokenScope>()?.includes(role.parse()?) {
                return denied(format!("join token {name} is for the role {}, not {role}", token.role));
            }
            if !token.id.is_empty() && token.id != id {
                return denied(format!("join token {name} is for the ID `{}`, not `{id}`", token.id));
            }
            Token { used: token.used + 1, ..token }.put(&mut self.rows, &name);
        }
        self.holder(&id, &role)?;
        if current.is_some() {
            let text = format!("certificate ID `{id}` is in use: it has a valid certificate; choose another ID");
            return Err(Error::new(ErrorCode::EntityInUse, text).into());
        }
        self.require_active_root(&certificate.root)?;
        Holder { role, latest: certificate, previous: None, token_hash: hash }.put(&mut self.rows, &id);
        Ok(())
    }

    pub(super) fn enroll_host(&mut self, enrollees: Vec<Enrollee>, token_hash: &Bytes) -> Result<(), Failure> {
        // The view lacks the rows of this change. Each enrollment therefore counts the same use of the token, and none
        // of them sees the IDs of the others.
        let mut new_ids = 0;
        let is_for_one_node = Token::get(self.view, &Token::name(token_hash))?.is_some_and(|it| it.role == "datanode");
        for (index, Enrollee { id, role, .. }) in enrollees.iter().enumerate() {
            // A host may have a datanode for each disk.
            let may_repeat = role == "datanode" && !is_for_one_node;
            if enrollees[..index].iter().any(|other| other.id == *id || other.role == *role && !may_repeat) {
                return Err(Error::invalid(format!("the request repeats the role {role} or the ID `{id}`")).into());
            }
            new_ids += usize::from(Holder::get(self.view, id)?.is_none());
        }
        for enrollee in enrollees {
            self.enroll(enrollee, Some(token_hash.clone()))?;
        }
        if new_ids > 1 && Holder::count(self.view)? + new_ids > HOLDERS_MAX {
            let text = format!("the host's certificate IDs would exceed the SCM's maximum of {HOLDERS_MAX}");
            return Err(Error::new(ErrorCode::LimitExceeded, text).into());
        }
        Ok(())
    }

    /// Returns the IDs of the datanodes that `id` has added, directly or through others.
    fn siblings(&self, id: &str) -> Result<Vec<String>, Failure> {
        let prefix = format!("{id}{SIBLING_SEPARATOR}");
        let is_sibling = |(id, holder): &(String, Holder)| holder.role == "datanode" && id.starts_with(&prefix);
        Ok(Holder::all(self.view)?.into_iter().filter(is_sibling).map(|(id, _)| id).collect())
    }

    pub(super) fn renew(&mut self, Enrollee { id, role, certificate }: Enrollee) -> Result<(), Failure> {
        let before = self.holder(&id, &role)?;
        self.require_active_root(&certificate.root)?;
        if let Some((first, _)) = id.split_once(SIBLING_SEPARATOR).filter(|_| before.is_none()) {
            id.match_indices(SIBLING_SEPARATOR).try_for_each(|(end, _)| require_unrevoked(self.view, &id[..end]))?;
            if self.siblings(first)?.len() >= SIBLINGS_MAX {
                let text = format!("`{first}` has added the maximum of {SIBLINGS_MAX} datanodes; run `ozone join`");
                return Err(Error::new(ErrorCode::LimitExceeded, text).into());
            }
        }
        // If the response to an earlier renewal was lost, the holder still uses the certificate from before that one.
        let previous = before.map(|before| before.previous.unwrap_or(before.latest));
        Holder { role, latest: certificate, previous, token_hash: Bytes::new() }.put(&mut self.rows, &id);
        Ok(())
    }

    pub(super) fn report(&mut self, Enrollee { id, role, certificate }: Enrollee) -> Result<(), Failure> {
        let before = self.holder(&id, &role)?;
        // A recorded certificate that is not valid yet comes from a wrong clock, and must not hide its replacement.
        let is_latest = |Holder { latest, .. }: &Holder| {
            *latest == certificate || !(certificate.not_before_ms..=self.now_ms).contains(&latest.not_before_ms)
        };
        if self.secrets.trusts(&certificate) && before.as_ref().is_none_or(is_latest) {
            let token_hash = before.as_ref().map(|before| before.token_hash.clone()).unwrap_or_default();
            let after = Holder { role, latest: certificate, previous: None, token_hash };
            if before.as_ref() != Some(&after) {
                after.put(&mut self.rows, &id);
            }
        }
        Ok(())
    }

    pub(super) fn revoke(&mut self, Revoke { id, role, by, quorum, keys, root }: Revoke) -> Result<(), Failure> {
        // These two checks leave at least one admin, even if two admins revoke each other at the same time.
        require_unrevoked(self.view, &by)?;
        if by == id {
            let text = format!("`{id}` cannot revoke itself; issue a certificate for another admin, and use that one");
            return Err(Error::invalid(text).into());
        }
        if Revocation::get(self.view, &id)?.is_some() {
            return Ok(());
        }
        if let Some(holder) = Holder::get(self.view, &id)? {
            require_role(&id, &holder, &role)?;
        }
        if let Some((running, needed)) = quorum {
            let mut remaining = 0;
            for other in running.iter().filter(|other| **other != id) {
                remaining += usize::from(Revocation::get(self.view, other)?.is_none());
            }
            if remaining < needed {
                return Err(Error::invalid(format!(
                    "revoking `{id}` would leave {remaining} running SCMs, but their group needs {needed}; start or \
                     add other SCMs first"
                ))
                .into());
            }
        }
        self.require_space::<Revocation>(REVOCATIONS_MAX, "revoked IDs")?;
        // A revoked admin must not come back with a token that she created earlier.
        for (name, _) in Token::all(self.view)?.iter().filter(|(_, token)| token.created_by == id) {
            Token::delete(&mut self.rows, name);
        }
        // Nor may a stolen datanode come back as one of its siblings.
        for id in self.siblings(&id)?.iter().chain([&id]) {
            Revocation { role: role.clone(), revoked_ms: self.now_ms }.put(&mut self.rows, id);
        }
        self.has_revoked = true;
        self.publish_keys(keys)?;
        root.map_or(Ok(()), |(root, signed_by)| self.publish_root(root, &signed_by))
    }

    pub(super) fn bind(&mut self, node: DatanodeId, id: String) -> Result<(), Failure> {
        require_unrevoked(self.view, &id)?;
        match Binding::current(self.view, node)? {
            Some(owner) if owner.id == id => {}
            Some(Binding { id: owner }) => {
                let text = format!("datanode {node} belongs to certificate ID `{owner}`, not `{id}`");
                return Err(Error::new(ErrorCode::PermissionDenied, text).into());
            }
            None => Binding { id }.put(&mut self.rows, &node.to_string()),
        }
        Ok(())
    }

    /// Deletes the join tokens that would outlast the maximum TTL.
    pub(super) fn delete_future_tokens(&mut self) -> Result<(), Failure> {
        for (name, token) in Token::all(self.view)? {
            if is_future(token.expires_ms.saturating_sub(TOKEN_TTL_MAX_MS), self.now_ms) {
                Token::delete(&mut self.rows, &name);
            }
        }
        Ok(())
    }

    pub(super) fn prune(&mut self) -> Result<(), Failure> {
        let cutoff_ms = self.now_ms.saturating_sub(EXPIRED_RETENTION_MS);
        for (id, holder) in Holder::all(self.view)? {
            if holder.certificates(cutoff_ms).next().is_none() {
                Holder::delete(&mut self.rows, &id);
            }
        }
        for (name, token) in Token::all(self.view)? {
            if token.expires_ms <= cutoff_ms {
                Token::delete(&mut self.rows, &name);
            }
        }
        Ok(())
    }
}
