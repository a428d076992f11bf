//! Finds the other names that a path has through bucket links.
//!
//! Most records of a request through a link name the bucket behind it. One that was refused before its bucket was
//! looked up has only the link's name.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Result, ensure};
use ozone_client::proto::om::v1::{BucketAddress, ListBuckets, ListVolumes};
use ozone_common::ErrorCode;

use crate::address::Address;
use crate::connect::Connection;

/// How long the OM may take for a page. The search must also work while the OM is down.
const PAGE_TIMEOUT: Duration = Duration::from_secs(10);
/// LIMIT: maximum number of names of one path.
const NAMES_MAX: usize = 1000;
/// LIMIT: maximum length of a chain of links, as in the OM.
const CHAIN_MAX: usize = 16;

/// The source of each link, both as `/VOLUME/BUCKET`.
type Links = BTreeMap<String, String>;

/// Adds all names of an address to `paths`. After an error, `paths` has at least the address itself.
pub(super) async fn add_paths(connection: &Connection, address: &Address, paths: &mut Vec<String>) -> Result<()> {
    let Some(volume) = &address.volume else { return Ok(()) };
    let place = address.bucket.as_ref().map_or(format!("/{volume}"), |bucket| format!("/{volume}/{bucket}"));
    let key = address.key.as_ref().map(|key| format!("/{}", String::from_utf8_lossy(key.as_bytes())));
    let key = key.unwrap_or_default();
    paths.push(format!("{place}{key}"));
    let links = list_links(connection).await?;
    let names = other_names(&links, &place);
    paths.extend(names.iter().take(NAMES_MAX).map(|name| format!("{name}{key}")));
    ensure!(names.len() <= NAMES_MAX, "it has more than {NAMES_MAX}");
    Ok(())
}

async fn list_links(connection: &Connection) -> Result<Links> {
    let context = || connection.context().renewed(PAGE_TIMEOUT.min(connection.timeout()));
    let path = |address: &BucketAddress| format!("/{}/{}", address.volume, address.bucket);
    let mut volumes = Vec::<String>::new();
    loop {
        let request = ListVolumes { start_after: volumes.last().cloned().unwrap_or_default(), ..Default::default() };
        let page = connection.client.list_volumes(&context(), request).await?;
        volumes.extend(page.volumes.into_iter().map(|volume| volume.name));
        if !page.truncated {
            break;
        }
    }
    let mut links = Links::new();
    for volume in volumes {
        let mut request = ListBuckets { volume, ..ListBuckets::default() };
        loop {
            let page = match connection.client.list_buckets(&context(), request.clone()).await {
                Err(error) if error.code == ErrorCode::VolumeNotFound => break,
                page => page?,
            };
            for bucket in page.buckets {
                let Some(address) = bucket.address else { continue };
                links.extend(bucket.source.map(|source| (path(&address), path(&source))));
                request.start_after = address.bucket;
            }
            if !page.truncated {
                break;
            }
        }
    }
    Ok(links)
}

/// Returns the buckets and links outside `place`, a volume or a bucket, that have the same keys as one in it.
fn other_names<'a>(links: &'a Links, place: &str) -> BTreeSet<&'a String> {
    let is_inside = |name: &str| name.strip_prefix(place).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'));
    let end = |name: &'a String| (0..CHAIN_MAX).fold(name, |name, _| links.get(name).unwrap_or(name));
    let names = || links.keys().chain(links.values());
    let ends = BTreeSet::from_iter(names().filter(|name| is_inside(name)).map(end));
    names().filter(|name| !is_inside(name) && ends.contains(end(name))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_links_in_both_directions() {
        let links = [("/w/link", "/v/b"), ("/x/chain", "/w/link"), ("/x/other", "/v/bb"), ("/y/loop", "/y/loop")];
        let links = Links::from(links.map(|(link, source)| (link.to_owned(), source.to_owned())));
        for (place, expected) in [
            ("/v/b", &["/w/link", "/x/chain"][..]),
            ("/w/link", &["/v/b", "/x/chain"][..]),
            ("/v", &["/w/link", "/x/chain", "/x/other"][..]),
            ("/y/loop", &[][..]),
        ] {
            assert_eq!(Vec::from_iter(other_names(&links, place).into_iter().map(String::as_str)), expected, "{place}");
        }
    }
}
