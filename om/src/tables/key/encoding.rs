//! The stored form of a [`KeyRow`]: one flat Protobuf message, with the fields of all groups in tag order.

use bytes::{Buf, BufMut};
use prost::encoding::{self, DecodeContext, WireType};
use prost::{DecodeError, Message};

use super::KeyRow;

/// Returns the values of a field that are stored. A plain field is omitted if it has its default.
macro_rules! stored {
    (plain $field:expr) => {
        Some(&$field).filter(|value| !is_default(*value)).into_iter()
    };
    ($optional_or_repeated:ident $field:expr) => {
        $field.iter()
    };
}

/// Decodes one value into a field.
macro_rules! merge {
    (plain $kind:ident, $field:expr, $wire_type:expr, $buf:expr, $context:expr) => {
        encoding::$kind::merge($wire_type, &mut $field, $buf, $context)
    };
    (optional $kind:ident, $field:expr, $wire_type:expr, $buf:expr, $context:expr) => {
        encoding::$kind::merge($wire_type, $field.get_or_insert_default(), $buf, $context)
    };
    (repeated $kind:ident, $field:expr, $wire_type:expr, $buf:expr, $context:expr) => {
        encoding::$kind::merge_repeated($wire_type, &mut $field, $buf, $context)
    };
}

/// Implements [`Message`] as prost's derive would for a struct without groups.
macro_rules! fields {
    ($($tag:literal $group:ident.$field:ident: $label:ident $kind:ident;)*) => {
        impl Message for KeyRow {
            fn encode_raw(&self, buf: &mut impl BufMut) {
                $(for value in stored!($label self.$group.$field) {
                    encoding::$kind::encode($tag, value, buf);
                })*
            }

            fn merge_field(
                &mut self,
                tag: u32,
                wire_type: WireType,
                buf: &mut impl Buf,
                context: DecodeContext,
            ) -> Result<(), DecodeError> {
                match tag {
                    $($tag => merge!($label $kind, self.$group.$field, wire_type, buf, context).map_err(|mut error| {
                        error.push("KeyRow", stringify!($field));
                        error
                    }),)*
                    _ => encoding::skip_field(wire_type, tag, buf, context),
                }
            }

            fn encoded_len(&self) -> usize {
                let mut length = 0;
                $(for value in stored!($label self.$group.$field) {
                    length += encoding::$kind::encoded_len($tag, value);
                })*
                length
            }

            fn clear(&mut self) {
                *self = Self::default();
            }
        }
    };
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

// Tags 1–29, 32–35 and 40–62 in use. Tag 59 is retired.
fields! {
    1 identity.generation: plain uint64;
    2 metadata.modified_ms: plain uint64;
    3 content.length: plain uint64;
    4 content.etag_md5: plain bytes;
    5 content.etag_parts: plain uint32;
    6 content.slices: repeated message;
    7 metadata.content_type: plain uint32;
    8 metadata.meta: optional message;
    9 content.checksum: optional message;
    10 content.inline_replicas: plain uint32;
    11 content.upload: plain bytes;
    12 metadata.owner: plain string;
    13 content.replication: plain uint32;
    14 identity.directory: plain uint64;
    15 identity.implicit: plain bool;
    16 identity.since: plain uint64;
    17 identity.versioned: plain bool;
    18 identity.null_version: plain uint64;
    19 metadata.acl: repeated message;
    20 metadata.attributes: optional message;
    21 identity.lease: plain uint64;
    22 content.appended: plain uint64;
    23 content.snapshot_slice_bound: plain uint32;
    24 identity.renamed_by: plain fixed64;
    25 identity.last_lease: plain uint64;
    26 content.last_concat: plain fixed64;
    27 content.inline_crc32c: optional fixed32;
    28 identity.skip_to: optional bytes;
    29 identity.expiry_day: plain uint32;
    32 identity.assigned_id: optional message;
    33 identity.current_from_ms: plain uint64;
    34 identity.current_until_ms: plain uint64;
    35 content.has_unverified_data: plain bool;
    40 identity.inode: plain uint64;
    41 metadata.entries_changed_ms: plain uint64;
    42 content.spilled_slices: plain uint32;
    43 content.has_fallback: plain bool;
    44 metadata.child_count: optional uint64;
    45 content.target_replication: plain uint32;
    46 origin.foreign_id: plain string;
    47 content.rewritten: plain uint64;
    48 origin.is_replica: plain bool;
    49 origin.mirrored: plain fixed64;
    50 metadata.backdated_from_ms: plain uint64;
    51 origin.copied_ms: plain uint64;
    52 origin.hidden_ms: plain uint64;
    53 origin.has_default_retention: plain bool;
    54 origin.access_changed_ms: plain uint64;
    55 origin.has_imported_original: plain bool;
    56 origin.access_changed_epoch: plain uint64;
    57 content.restored_from: plain uint64;
    58 content.replaced_by_user: plain uint64;
    60 origin.copied_key_crc32c: optional fixed32;
    61 metadata.deletion: optional message;
    62 metadata.properties: optional message;
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::tables::acl::AclRow;
    use crate::tables::key::{AttributesRow, ChecksumRow, Content, Identity, MetaRow, Metadata, Origin, Slice};
    use crate::tables::test_support::{check_example, hex};
    use crate::tables::version::AssignedId;

    fn small() -> KeyRow {
        KeyRow {
            identity: Identity { generation: 1_000_000, ..Identity::default() },
            content: Content {
                length: 4096,
                etag_md5: vec![0xcd; 16].into(),
                slices: vec![Slice { block: 7 << 24 | 10, epoch: 1, crc32c: 0x0102_0304, ..Slice::default() }],
                ..Content::default()
            },
            metadata: Metadata { modified_ms: 1_790_000_000_000, content_type: 2, ..Metadata::default() },
            ..KeyRow::default()
        }
    }

    #[test]
    fn small_file_matches_documented_example_and_size_budget() {
        check_example(&small(), "key");
        // The row key has 8 bytes of bucket id and a name of 40 bytes. RocksDB adds 8 bytes.
        let total = 8 + 40 + 8 + small().encoded_len();
        assert!(total <= 115, "{total} bytes before compression; the budget is 130 bytes on disk");
    }

    /// The literal names every field, so that a new one cannot be left out of the stored form.
    #[test]
    fn every_field_is_stored_under_its_tag() {
        let row = KeyRow {
            identity: Identity {
                generation: 1,
                since: 16,
                directory: 14,
                implicit: true,
                inode: 40,
                versioned: true,
                null_version: 18,
                assigned_id: Some(AssignedId::default()),
                current_from_ms: 33,
                current_until_ms: 34,
                lease: 21,
                last_lease: 25,
                renamed_by: 24,
                skip_to: Some(Bytes::new()),
                expiry_day: 29,
            },
            content: Content {
                length: 3,
                slices: vec![Slice::default(); 2],
                upload: "11".into(),
                spilled_slices: 42,
                snapshot_slice_bound: 23,
                inline_replicas: 10,
                inline_crc32c: Some(0),
                replication: 13,
                target_replication: 45,
                has_fallback: true,
                etag_md5: "4".into(),
                etag_parts: 5,
                checksum: Some(ChecksumRow::default()),
                appended: 22,
                last_concat: 26,
                restored_from: 57,
                rewritten: 47,
                replaced_by_user: 58,
                has_unverified_data: true,
            },
            metadata: Metadata {
                modified_ms: 2,
                backdated_from_ms: 50,
                content_type: 7,
                meta: Some(MetaRow::default()),
                owner: "12".into(),
                acl: vec![AclRow::default(); 2],
                attributes: Some(AttributesRow::default()),
                deletion: Some(Box::default()),
                entries_changed_ms: 41,
                child_count: Some(0),
                properties: Some(Box::default()),
            },
            origin: Origin {
                foreign_id: "46".into(),
                is_replica: true,
                mirrored: 49,
                copied_ms: 51,
                copied_key_crc32c: Some(0),
                hidden_ms: 52,
                has_default_retention: true,
                has_imported_original: true,
                access_changed_ms: 54,
                access_changed_epoch: 56,
            },
        };
        let bytes = row.encode_to_vec();
        let expected = "\
            08 01 10 02 18 03 22 01 34 28 05 32 00 32 00 38 07 42 00 4a 00 50 0a 5a 02 31 31 62 02 31 32 68 0d 70 0e \
            78 01 80 01 10 88 01 01 90 01 12 9a 01 00 9a 01 00 a2 01 00 a8 01 15 b0 01 16 b8 01 17 c1 01 18 00 00 00 \
            00 00 00 00 c8 01 19 d1 01 1a 00 00 00 00 00 00 00 dd 01 00 00 00 00 e2 01 00 e8 01 1d 82 02 00 88 02 21 \
            90 02 22 98 02 01 c0 02 28 c8 02 29 d0 02 2a d8 02 01 e0 02 00 e8 02 2d f2 02 02 34 36 f8 02 2f 80 03 01 \
            89 03 31 00 00 00 00 00 00 00 90 03 32 98 03 33 a0 03 34 a8 03 01 b0 03 36 b8 03 01 c0 03 38 c8 03 39 d0 \
            03 3a e5 03 00 00 00 00 ea 03 00 f2 03 00";
        assert_eq!(hex(&bytes), expected);
        assert_eq!(row.encoded_len(), bytes.len());
        assert_eq!(KeyRow::decode(&bytes[..]).unwrap(), row);

        let retired_tag = [0xd8, 0x03, 0x01];
        assert_eq!(KeyRow::decode(&[&retired_tag, &bytes[..]].concat()[..]).unwrap(), row);
    }
}
