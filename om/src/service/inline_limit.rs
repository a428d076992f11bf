//! Bounds the total size of inline values, which every member of the group stores.
//!
//! At `om.inline_total_max`, buckets with the policy `auto` report an inline limit of 0, so that writers use datanodes.
//! The core still accepts inline values, because a writer may have cached the earlier limit.

use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use ozone_common::Error;
use ozone_proto::om::v1::{self as om, om_response::Op};

use super::{decode_reply, reply};

/// Whether the inline values have reached their limit.
#[derive(Default)]
pub(crate) struct InlineLimit {
    is_reached: AtomicBool,
}

impl InlineLimit {
    /// Compares the space of the inline values with its maximum. Once it is reached, the space must fall by a tenth,
    /// because compactions make it fluctuate.
    pub fn update(&self, bytes: u64, bytes_max: u64) {
        let was_reached = self.is_reached.load(Ordering::Relaxed);
        let is_reached = bytes >= if was_reached { bytes_max - bytes_max / 10 } else { bytes_max };
        self.is_reached.store(is_reached, Ordering::Relaxed);
        match (was_reached, is_reached) {
            (false, true) => tracing::info!(bytes, "reached `om.inline_total_max`; small objects now go to datanodes"),
            (true, false) => {
                tracing::info!(bytes, "below `om.inline_total_max` again; small objects are stored inline")
            }
            _ => {}
        }
    }

    /// Sets the inline limit of a bucket with the policy `auto` to 0 if the total limit is reached.
    pub(super) fn apply(&self, info: &mut om::BucketInfo) {
        if self.is_reached.load(Ordering::Relaxed) && info.inline() == om::InlinePolicy::Auto {
            info.inline_max = 0;
        }
    }

    /// Like [`Self::apply`], for the encoded reply of a command.
    pub(super) fn apply_to_reply(&self, encoded: Bytes) -> Result<Bytes, Error> {
        let Op::Bucket(mut info) = decode_reply(encoded.clone())? else { return Ok(encoded) };
        self.apply(&mut info);
        Ok(reply(Op::Bucket(info)))
    }
}

#[cfg(test)]
mod tests {
    use ozone_common::config::ByteSize;
    use ozone_proto::om::v1::{OmRequest, om_request::Op as Request};

    use super::*;
    use crate::background::inline_size;
    use crate::service::service_test::{ServiceFixture, address, gateway, setup};

    /// Measures the inline values, and returns the bucket's inline limit, on which all operations must agree.
    async fn reported_limit(fixture: &ServiceFixture) -> u32 {
        inline_size::step(&fixture.om.buckets).await.unwrap();
        let lookup = Request::LookupBucket(om::LookupBucket { address: address(), known_settings: 0 });
        let lookup = OmRequest { op: Some(lookup), ..Default::default() };
        let Ok(Op::BucketFound(found)) = fixture.call_as(gateway(), 0, "", lookup).await else { panic!() };
        let limit = found.info.unwrap().inline_max;
        for request in [
            Request::InfoBucket(om::InfoBucket { address: address() }),
            Request::ListBuckets(om::ListBuckets {
                volume: "s3v".into(),
                prefix: "photos".into(),
                ..Default::default()
            }),
            Request::SetBucketReplication(om::SetBucketReplication { address: address(), ..Default::default() }),
        ] {
            match fixture.call(request).await.unwrap() {
                Op::Bucket(info) => assert_eq!(info.inline_max, limit),
                Op::Buckets(page) => assert_eq!(page.buckets[0].inline_max, limit),
                other => panic!("{other:?}"),
            }
        }
        limit
    }

    #[tokio::test]
    async fn auto_buckets_report_no_inline_limit_while_the_total_is_reached() {
        let fixture = setup(1000, |config| config.inline_total_max = ByteSize(4000));
        fixture.om.shared.log.members.store(3, Ordering::SeqCst);
        assert_eq!(fixture.create_bucket().await.inline_max, 4096);
        // Each commit replaces the only value. The third is that of a writer that has cached the earlier limit.
        for (length, expected) in [(3900, 4096), (4000, 0), (3700, 0), (3500, 4096), (4000, 0)] {
            let (key, inline) = ("k".into(), vec![7; length as usize].into());
            let commit =
                om::CommitKey { bucket: address(), key, length, inline, is_inline: true, ..Default::default() };
            fixture.call(Request::CommitKey(commit)).await.unwrap();
            assert_eq!(reported_limit(&fixture).await, expected, "{length}");
        }
        for (name, policy, expected) in
            [("auto", om::InlinePolicy::Auto, 0), ("always", om::InlinePolicy::Always, 4096)]
        {
            let address = Some(om::BucketAddress { volume: "s3v".into(), bucket: name.into() });
            let create = om::CreateBucket { address, inline: policy as i32, ..Default::default() };
            let Ok(Op::Bucket(info)) = fixture.call(Request::CreateBucket(create)).await else { panic!() };
            assert_eq!(info.inline_max, expected, "{name}");
        }
    }
}
