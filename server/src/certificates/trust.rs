//! The keys and revocations that a role receives from the SCM: their stored form, and their use.
//!
//! The format is described in docs/internals/formats/certificate-directory.md.

use ozone_client::proto::scm::v1::{KeyVersion, Trust};
use ozone_common::checksum::crc32c;
use ozone_common::id::ClusterId;
use ozone_common::keyring::{Key, KeyRing, Purpose};
use ozone_common::{Error, Result};
use prost::Message;

const HEADER: &str = "ozone-trust 1";

pub(super) fn encode(cluster: ClusterId, trust: &Trust) -> String {
    let body = format!("{HEADER}\ncluster {cluster}\ntrust {}\n", hex::encode(trust.encode_to_vec()));
    format!("{body}crc32c {:08x}\n", crc32c(body.as_bytes()))
}

pub(super) fn decode(text: &str) -> Result<(ClusterId, Trust)> {
    let parse = || {
        let (body, checksum) = text.rsplit_once("crc32c ")?;
        if checksum.trim_end() != format!("{:08x}", crc32c(body.as_bytes())) {
            return None;
        }
        let (cluster, trust) = body.strip_prefix(HEADER)?.strip_prefix("\ncluster ")?.split_once("\ntrust ")?;
        Some((cluster.parse().ok()?, Trust::decode(&hex::decode(trust.trim_end()).ok()?[..]).ok()?))
    };
    parse().ok_or_else(|| Error::invalid("the file is corrupt or has an unsupported version"))
}

/// Updates `ring` with `keys`. Keys of purposes that this version does not know are ignored.
pub(super) fn update_ring(ring: &KeyRing, keys: &[KeyVersion]) -> Result<()> {
    for purpose in Purpose::ALL {
        let versions: Vec<&KeyVersion> = keys.iter().filter(|key| key.purpose == purpose.name()).collect();
        if versions.is_empty() {
            continue;
        }
        let invalid = |reason: &str| Error::invalid(format!("invalid {purpose} keys: {reason}"));
        let current = versions.iter().find(|key| key.current).ok_or_else(|| invalid("none is current"))?;
        let convert = |key: &&KeyVersion| match key.secret[..].try_into() {
            Ok(secret) => Ok(Key::new(key.id, secret)),
            Err(_) => Err(invalid("a key does not have 32 bytes")),
        };
        ring.update(purpose, current.id, versions.iter().map(convert).collect::<Result<_>>()?)?;
    }
    Ok(())
}

/// Adds to `new` the keys of `old` that stored data may depend on. An SCM that was restored from a backup lacks the
/// later ones, and the roles then hold the only copies.
pub(super) fn keep_data_keys(new: &mut Trust, old: &Trust) {
    fn keep(new: &mut Vec<KeyVersion>, old: &[KeyVersion]) {
        for key in old.iter().filter(|key| key.purpose.parse().is_ok_and(Purpose::protects_stored_data)) {
            if !new.iter().any(|other| other.purpose == key.purpose && other.id == key.id) {
                let has_current = new.iter().any(|other| other.purpose == key.purpose && other.current);
                new.push(KeyVersion { current: key.current && !has_current, ..key.clone() });
            }
        }
    }
    keep(&mut new.keys, &old.keys);
    match (&mut new.seed, &old.seed) {
        (Some(new), Some(old)) => keep(&mut new.keys, &old.keys),
        (None, old) => new.seed = old.clone(),
        (Some(_), None) => {}
    }
}
