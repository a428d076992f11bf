//! Compares listings with a sorted set of keys, using unusual keys, various delimiters and very small pages.

use std::collections::BTreeSet;

use ozone_consensus::overlay::View;
use ozone_proto::om::v1 as om;
use proptest::prelude::*;

use super::list;
use crate::core::NamespaceView;
use crate::core::command::*;
use crate::core::test_support::{CoreFixture, address, bucket, name, put};

/// Returns the expected page for a sorted set of keys, and whether it is truncated. Each entry has a flag that is set
/// for a common prefix.
pub(crate) fn model_page(
    keys: &BTreeSet<Vec<u8>>,
    prefix: &[u8],
    delimiter: &[u8],
    after: &[u8],
    limit: usize,
) -> (Vec<(bool, Vec<u8>)>, bool) {
    let mut entries: Vec<(bool, Vec<u8>)> = Vec::new();
    for key in keys.iter().filter(|key| key.starts_with(prefix)) {
        let rest = &key[prefix.len()..];
        let delimiter_index =
            (!delimiter.is_empty()).then(|| (0..rest.len()).find(|at| rest[*at..].starts_with(delimiter))).flatten();
        let entry = match delimiter_index {
            Some(index) => (true, key[..prefix.len() + index + delimiter.len()].to_vec()),
            None => (false, key.clone()),
        };
        if entry.1.as_slice() > after && entries.last() != Some(&entry) {
            entries.push(entry);
        }
    }
    let truncated = entries.len() > limit;
    entries.truncate(limit);
    (entries, truncated)
}

fn unusual_key() -> impl Strategy<Value = Vec<u8>> {
    let byte = prop_oneof![Just(b'a'), Just(b'/'), Just(b'.'), Just(0u8), Just(0xff), Just(b'\n'), Just(b'b')];
    proptest::collection::vec(byte, 1..5)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(150))]
    #[test]
    fn listings_match_the_model(
        keys in proptest::collection::btree_set(unusual_key(), 0..25),
        prefix in prop_oneof![Just(Vec::new()), unusual_key()],
        delimiter in prop_oneof![Just(Vec::new()), Just(b"/".to_vec()), Just(b"a/".to_vec()), Just(vec![0]), Just(vec![0xff])],
        after in prop_oneof![Just(Vec::new()), unusual_key()],
        limit in 1..4usize,
    ) {
        let mut fixture = CoreFixture::new(1);
        let path = ("vol".to_owned(), "buc".to_owned());
        fixture.run(Command::CreateBucket(bucket(address(&path), "o", Layout::ObjectStore))).unwrap();
        for key in &keys {
            fixture.run(Command::CommitKey(put(address(&path), key, "o", ""))).unwrap();
            fixture.run(Command::InitiateUpload(InitiateUpload {
                address: address(&path), key: name(key), owner: "o".into(), metadata: ObjectMetadata::default(), random: 1,
            })).unwrap();
        }
        let view = View::new(&fixture.store, &fixture.overlay);
        let mut start = after;
        for _ in 0..40 {
            let (expected, truncated) = model_page(&keys, &prefix, &delimiter, &start, limit);
            let request = om::ListKeys {
                prefix: prefix.clone().into(), delimiter: delimiter.clone().into(), start_after: start.clone().into(),
                limit: limit as u32, bucket: None, brief: false, only_way: false,
            };
            let page = list::keys(&NamespaceView::uncached(&view), &address(&path), &request).unwrap();
            let mut actual: Vec<(bool, Vec<u8>)> = page.keys.iter().map(|info| (false, info.key.to_vec()))
                .chain(page.common_prefixes.iter().map(|common| (true, common.to_vec()))).collect();
            actual.sort_by(|a, b| a.1.cmp(&b.1));
            prop_assert_eq!(&actual, &expected);
            prop_assert_eq!(page.truncated, truncated);
            let uploads = list::uploads(&NamespaceView::uncached(&view), &address(&path), &om::ListUploads {
                prefix: prefix.clone().into(), delimiter: delimiter.clone().into(), key_marker: start.clone().into(),
                upload_marker: String::new(), limit: limit as u32, bucket: None,
            }, None).unwrap();
            prop_assert_eq!(uploads.uploads.len(), page.keys.len());
            prop_assert_eq!(uploads.uploads.iter().map(|u| &u.key).collect::<Vec<_>>(), page.keys.iter().map(|k| &k.key).collect::<Vec<_>>());
            prop_assert_eq!(&uploads.common_prefixes, &page.common_prefixes);
            prop_assert_eq!(uploads.truncated, truncated);
            if !truncated {
                break;
            }
            prop_assert_eq!(page.last.as_ref(), expected.last().unwrap().1.as_slice());
            start = page.last.to_vec();
        }
    }
}
