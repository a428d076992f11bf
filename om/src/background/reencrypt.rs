//! Encrypts the secrets and token passwords that are stored in plaintext or under an earlier key.
//!
//! The leader scans their tables once per term and after each key rotation.

use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use ozone_common::Error;
use ozone_kvstore::{Direction, Read, Table};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use super::{Step, task};
use crate::core::CoreError;
use crate::core::command::{Command, ReencryptedRow};
use crate::log::Log;
use crate::secret_cipher::{SecretCipher, key_id};
use crate::service::AccessService;
use crate::tables::delegation::{self, TokenRow};
use crate::tables::secret::{self, SecretRow};
use crate::tables::site::{self, RemoteRow};
use crate::tables::{decode, encode};

/// The tables that contain secrets, in the order of the scan.
const TABLES: [Table; 4] = [secret::TABLE, secret::REVOKED, delegation::TABLE, site::REMOTES];
/// LIMIT: maximum number of rows that one step reads and rewrites.
const ROWS_MAX: usize = 256;
/// Interval at which a member checks for a new term or key, in milliseconds.
const POLL_MS: u64 = 1000;

/// The progress of one scan.
#[derive(Clone)]
pub(crate) struct Scan {
    /// The leader's term and the current key's ID when the scan began.
    began: (u64, u32),
    /// The table being scanned and the last key that was read. `None` once the scan is complete.
    cursor: Option<(Table, Bytes)>,
}

/// Runs the loop until `shutdown` is cancelled.
pub(crate) async fn run_loop<L: Log>(service: Arc<AccessService<L>>, shutdown: CancellationToken) {
    let scan = Mutex::default();
    task(&service.shared, "secret encryption").run(&Notify::new(), shutdown, || step(&service, &scan)).await;
}

pub(crate) async fn step<L: Log>(service: &AccessService<L>, scan: &Mutex<Option<Scan>>) -> Result<Step, Error> {
    let state = service.shared.log.state();
    if !state.leader {
        return Ok(Step::After(POLL_MS));
    }
    let began = (state.term, service.secrets.current_key_id()?);
    let current = scan.lock().clone().filter(|scan| scan.began == began);
    if current.as_ref().is_some_and(|scan| scan.cursor.is_none()) || !service.shared.can_run_background_work().await {
        return Ok(Step::After(POLL_MS));
    }
    let cursor = match current.and_then(|scan| scan.cursor) {
        None => {
            // ORDER: the reply waits for all earlier commands, so the scan sees every row with the previous key.
            service.shared.log.propose_internal(Command::ReencryptSecrets { rows: Vec::new() }).await?;
            Some((secret::TABLE, Bytes::new()))
        }
        Some((table, after)) => {
            let cipher = service.secrets.clone();
            let (rows, last) = service.shared.read_blocking(move |view| plan(view, &cipher, table, &after)).await?;
            if !rows.is_empty() {
                tracing::info!(table = table.0, rows = rows.len(), key = began.1, "encrypting stored secrets");
                service.shared.log.propose_internal(Command::ReencryptSecrets { rows }).await?;
            }
            match last {
                Some(key) => Some((table, key)),
                None => TABLES.into_iter().skip_while(|done| *done != table).nth(1).map(|next| (next, Bytes::new())),
            }
        }
    };
    *scan.lock() = Some(Scan { began, cursor });
    Ok(Step::Again)
}

/// Returns the new values of the next rows, and the key to resume after unless the table ends there.
fn plan(
    view: &dyn Read,
    cipher: &SecretCipher,
    table: Table,
    after: &[u8],
) -> Result<(Vec<ReencryptedRow>, Option<Bytes>), CoreError> {
    let current = cipher.current_key_id()?;
    let mut rows = Vec::new();
    for (index, entry) in view.scan(table, Bound::Excluded(after), Bound::Unbounded, Direction::Forward)?.enumerate() {
        let (key, before) = entry?;
        match reencrypt(cipher, current, table, before.clone()) {
            Ok(Some(after)) => rows.push(ReencryptedRow { table, key: key.clone(), before, after }),
            Ok(None) => {}
            // One unreadable secret must not leave the following ones in plaintext.
            Err(CoreError::Rejected(error)) => tracing::warn!(%error, table = table.0, "failed to re-encrypt a secret"),
            Err(error) => return Err(error),
        }
        if index + 1 == ROWS_MAX {
            return Ok((rows, Some(key)));
        }
    }
    Ok((rows, None))
}

/// Returns a row's new value, unless the key `current` already encrypts its secret.
fn reencrypt(cipher: &SecretCipher, current: u32, table: Table, value: Bytes) -> Result<Option<Bytes>, CoreError> {
    if table == secret::TABLE || table == secret::REVOKED {
        let row: SecretRow = decode(table, value)?;
        if key_id(&row.encrypted) == Some(current) {
            return Ok(None);
        }
        let encrypted = cipher.encrypt(&cipher.reveal(row.secret_key.clone().into(), &row.encrypted)?)?;
        return Ok(Some(encode(&SecretRow { secret_key: String::new(), encrypted, ..row })));
    }
    if table == site::REMOTES {
        let row: RemoteRow = decode(table, value)?;
        if key_id(&row.encrypted) == Some(current) {
            return Ok(None);
        }
        let encrypted = cipher.encrypt(&cipher.reveal(Bytes::new(), &row.encrypted)?)?;
        return Ok(Some(encode(&RemoteRow { encrypted, ..row })));
    }
    let row: TokenRow = decode(table, value)?;
    if key_id(&row.encrypted) == Some(current) {
        return Ok(None);
    }
    let password = cipher.reveal(row.password.clone(), &row.encrypted)?;
    let encrypted = cipher.encrypt(&password)?;
    let digest = delegation::password_digest(&password);
    Ok(Some(encode(&TokenRow { password: Bytes::new(), encrypted, digest, ..row })))
}
