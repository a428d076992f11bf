//! Entity tags (ETags). An ETag is the MD5 of an object's data, or the MD5 of its parts' MD5s followed by the number of
//! parts. If its writer computed no MD5, the ETag of a key is the generation of its data.

use ozone_proto::om::v1 as om;

/// A parsed entity tag.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ETag {
    /// The ETag of an object or part whose writer computed its MD5.
    Md5 {
        /// The MD5 of the data, or of the parts' MD5s.
        md5: [u8; 16],
        /// The number of parts, shown after a hyphen. 0 if the object was not a multipart upload.
        parts: u32,
    },
    /// The ETag of a key without an MD5. It is shown with the suffix `-0`, so that clients do not mistake it for an
    /// MD5.
    Generation(u64),
}

impl ETag {
    /// Returns the ETag of a key.
    pub fn from_key(info: &om::KeyInfo) -> Self {
        let meta = info.meta.as_ref();
        match meta.and_then(|meta| <[u8; 16]>::try_from(meta.etag_md5.as_ref()).ok()) {
            Some(md5) => Self::Md5 { md5, parts: meta.map_or(0, |meta| meta.etag_parts) },
            None if info.restored_from != 0 => Self::Generation(info.restored_from),
            None => Self::Generation(info.generation),
        }
    }

    /// Returns the ETag of a multipart object: the MD5 of the parts' MD5s.
    pub fn from_parts(parts: &[om::CompletedPart]) -> Self {
        let joined: Vec<u8> = parts.iter().flat_map(|part| part.md5.iter().copied()).collect();
        Self::Md5 { md5: ozone_md5::md5(&joined), parts: parts.len() as u32 }
    }

    /// Returns the ETag for a part's MD5 as stored by the OM, or `None` if `md5` is not 16 bytes long.
    pub fn from_part_md5(md5: &[u8]) -> Option<Self> {
        md5.try_into().ok().map(|md5| Self::Md5 { md5, parts: 0 })
    }

    /// Parses an ETag that a client sent, with or without quotes.
    pub fn parse(text: &str) -> Option<Self> {
        let text = text.trim();
        let text = match text.strip_prefix('"') {
            Some(rest) => rest.strip_suffix('"')?,
            None => text,
        };
        let (digits, parts) = match text.split_once('-') {
            Some((digits, parts)) => (digits, Some(parse_count(parts)?)),
            None => (text, None),
        };
        if digits.len() == 16 && parts == Some(0) {
            let mut bytes = [0; 8];
            hex::decode_to_slice(digits, &mut bytes).ok()?;
            return Some(Self::Generation(u64::from_be_bytes(bytes)));
        }
        let mut md5 = [0; 16];
        hex::decode_to_slice(digits, &mut md5).ok()?;
        match parts {
            Some(0) => None,
            parts => Some(Self::Md5 { md5, parts: parts.unwrap_or(0) }),
        }
    }

    /// Returns the ETag in double quotes, as it appears in headers and documents.
    pub fn quoted(&self) -> String {
        format!("\"{self}\"")
    }

    /// Returns the write condition that a key has this ETag.
    pub fn must_match(&self) -> om::Conditions {
        match self {
            Self::Md5 { md5, parts } => om::Conditions {
                if_match_md5: bytes::Bytes::copy_from_slice(md5),
                if_match_parts: *parts,
                ..Default::default()
            },
            Self::Generation(generation) => om::Conditions { if_generation: *generation, ..Default::default() },
        }
    }
}

impl std::fmt::Display for ETag {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Md5 { md5, parts } => {
                let mut digits = [0; 32];
                hex::encode_to_slice(md5, &mut digits).map_err(|_| std::fmt::Error)?;
                f.write_str(std::str::from_utf8(&digits).map_err(|_| std::fmt::Error)?)?;
                if *parts == 0 { Ok(()) } else { write!(f, "-{parts}") }
            }
            Self::Generation(generation) => write!(f, "{generation:016x}-0"),
        }
    }
}

fn parse_count(text: &str) -> Option<u32> {
    let canonical =
        !text.is_empty() && text.bytes().all(|b| b.is_ascii_digit()) && (text == "0" || !text.starts_with('0'));
    if canonical { text.parse().ok() } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_form_round_trips() {
        let md5 = [0xab; 16];
        for tag in [
            ETag::Md5 { md5, parts: 0 },
            ETag::Md5 { md5, parts: 1 },
            ETag::Md5 { md5, parts: 10_000 },
            ETag::Generation(0),
            ETag::Generation(u64::MAX),
        ] {
            assert_eq!(ETag::parse(&tag.quoted()), Some(tag));
            assert_eq!(ETag::parse(&tag.to_string()), Some(tag));
        }
        assert_eq!(ETag::Md5 { md5, parts: 2 }.quoted(), format!("\"{}-2\"", "ab".repeat(16)));
        for bad in [
            "",
            "\"",
            "\"\"",
            "abc",
            "\"abab",
            &"ab".repeat(15),
            &format!("{}-", "ab".repeat(16)),
            &format!("{}-01", "ab".repeat(16)),
            &format!("{}-0", "ab".repeat(16)),
        ] {
            assert_eq!(ETag::parse(bad), None, "{bad}");
        }
    }

    #[test]
    fn uses_generation_for_keys_without_md5() {
        let key = om::KeyInfo { generation: 7, ..Default::default() };
        assert_eq!(ETag::from_key(&key).quoted(), "\"0000000000000007-0\"");
        assert_eq!(ETag::from_key(&key).must_match().if_generation, 7);
        assert_eq!(ETag::from_key(&om::KeyInfo { restored_from: 5, ..key.clone() }), ETag::Generation(5));
        let meta = om::ObjectMeta { etag_md5: vec![1; 16].into(), etag_parts: 3, ..Default::default() };
        let key = om::KeyInfo { meta: Some(meta), ..key };
        assert_eq!(ETag::from_key(&key), ETag::Md5 { md5: [1; 16], parts: 3 });
        assert_eq!(ETag::from_key(&key).must_match().if_match_parts, 3);
    }
}
