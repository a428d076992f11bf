//! Compares a bucket with its partner for an admin, one page per request.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use ozone_common::{Error, ErrorCode};
use ozone_proto::om::v1::{self as om, om_response::Op};

use super::site_probe::with_timeout;
use super::{Context, Om, reply};
use crate::core::command::Address;
use crate::core::site::{Site, digests, status};
use crate::core::{CoreError, NamespaceView};
use crate::log::Log;
use crate::prepare::convert;

/// LIMIT: how often and for how long a request waits until both sides of a mirror have the same round.
const ROUND_WAITS_MAX: usize = 20;
const ROUND_WAIT: Duration = Duration::from_millis(250);

/// This site's side of a page.
struct Own {
    page: om::DigestPage,
    /// The keys whose copies may differ because they are being sent.
    pending: BTreeSet<Bytes>,
}

fn read_own(view: &NamespaceView<'_>, site: &Site, request: &om::ReadDigests) -> Result<Own, CoreError> {
    let mut page = digests::read(view, site, request, Some(&site.rules(view)?))?;
    let (pending, last) = status::pending_keys(view, site, &request.after, request.limit as usize)?;
    if let Some(last) = last.filter(|last| page.next.is_empty() || *last < page.next) {
        page.next = last;
    }
    Ok(Own { page, pending })
}

impl<L: Log> Om<L> {
    pub(super) async fn verify_site(&self, context: &Context<'_>, request: om::VerifySite) -> Result<Bytes, Error> {
        self.log.require_leader().await?;
        if let Some(range) = request.range {
            return self.hash_copy(convert::address(request.bucket)?, range).await;
        } else if let Some(own) = request.own {
            let address = convert::address(request.bucket)?;
            let site = self.read_blocking(move |view| Site::find(view, &address)).await?;
            if !site.is_paired_source() {
                return Err(Error::new(ErrorCode::InvalidBucketState, "the bucket is not the source of a pair"));
            }
            let found = Some(self.find_copy(context, site, *own).await?);
            return Ok(reply(Op::SiteVerified(om::SiteVerified { found, ..Default::default() })));
        }
        // A mirror ends a round shortly before its source does, and both then delete the snapshot of the previous one.
        for _ in 0..ROUND_WAITS_MAX {
            match self.verify_page(request.clone()).await {
                Err(error) if error.code == ErrorCode::SnapshotNotFound => tokio::time::sleep(ROUND_WAIT).await,
                outcome => return outcome,
            }
        }
        self.verify_page(request).await
    }

    async fn hash_copy(&self, address: Address, range: om::ObjectRange) -> Result<Bytes, Error> {
        let read = self.read_blocking(move |view| {
            let site = Site::find(view, &address)?;
            Ok((site.remote(view)?.0, site.state.pair.unwrap_or_default().partner.bucket))
        });
        let (remote, bucket) = read.await?;
        let step = om::ApplyMirror { bucket, step: Some(om::apply_mirror::Step::Hash(range)), ..Default::default() };
        let hash = with_timeout(self.remote_client(remote)?.mirror(&step)).await?.hash;
        Ok(reply(Op::SiteVerified(om::SiteVerified { hash, ..Default::default() })))
    }

    async fn verify_page(&self, request: om::VerifySite) -> Result<Bytes, Error> {
        let (address, after, now_ms) = (convert::address(request.bucket)?, request.after, self.now_ms());
        let read = self.read_blocking(move |view| {
            let site = Site::find(view, &address)?;
            let snapshot = site.state.mirror.base.clone();
            let reason = if !site.role.sends() {
                "sends nothing; run this on its primary"
            } else if !site.is_paired_source() {
                "is not paired, because its destination is another store or a site that has not been upgraded; \
                 `ozone s3 import --verify` compares it with that"
            } else if site.is_mirror() && snapshot.is_empty() {
                "has not finished its first round"
            } else {
                let read = om::ReadDigests { after, limit: digests::VERSIONS_MAX, snapshot, now_ms };
                return Ok((read_own(view, &site, &read)?, site.rules(view)?, site.remote(view)?.0, read, site));
            };
            Err(Error::new(ErrorCode::InvalidBucketState, format!("bucket `{address}` {reason}")).into())
        });
        let (before, rules, remote, read, site) = read.await?;
        // ORDER: the partner is read between two reads of this site. A key that neither has changed must be equal.
        let copies = self.partner_digests(&site, remote, read.clone()).await?;
        let mut found = digests::compare(&before.page, &copies, &read.after, &rules);
        let count = found.differences.len();
        if count != 0 && !site.is_mirror() {
            let after = read.after.clone();
            let id = site.id;
            let later = self.read_blocking(move |view| read_own(view, &Site::get(view, id)?, &read)).await?;
            let changed = digests::compare(&before.page, &later.page, &after, &rules).differences;
            found.differences.retain(|key, _| {
                !before.pending.contains(key) && !later.pending.contains(key) && !changed.contains_key(key)
            });
        }
        let pending_keys = (count - found.differences.len()) as u64;
        let differences = found.differences.into_iter();
        let differences = differences.map(|(key, kind)| om::KeyDifference { key, kind: kind.name().to_owned() });
        let (equal_keys, next) = (found.equal.len() as u64, found.next);
        let objects = match request.lists_objects {
            true => {
                self.read_blocking(move |view| digests::objects(view, &Site::get(view, site.id)?, found.equal)).await?
            }
            false => Vec::new(),
        };
        Ok(reply(Op::SiteVerified(om::SiteVerified {
            differences: differences.collect(),
            equal_keys,
            pending_keys,
            next,
            objects,
            ..Default::default()
        })))
    }
}
