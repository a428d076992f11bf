//! Converts the fields of rows to JSON.

use std::collections::BTreeMap;

use bytes::Bytes;
use ozone_common::id::{ContainerId, DatanodeId};
use serde_json::Value;

/// A decoded value, `None` if its format is unknown or it is hidden, or the error of decoding it.
pub(super) type Decoded = Result<Option<Value>, String>;

/// A field of a row.
pub(super) trait ToJson {
    fn to_json(&self) -> Value;
}

macro_rules! convert {
    ($($type:ty: $convert:expr;)*) => {$(
        impl ToJson for $type {
            fn to_json(&self) -> Value {
                Value::from(($convert)(self))
            }
        }
    )*};
}

convert! {
    bool: Clone::clone;
    u16: Clone::clone;
    i32: Clone::clone;
    i64: Clone::clone;
    u32: Clone::clone;
    u64: Clone::clone;
    f64: Clone::clone;
    String: Clone::clone;
    Bytes: hex::encode;
    ContainerId: |id: &ContainerId| id.get();
    DatanodeId: ToString::to_string;
}

impl<T: ToJson> ToJson for Option<T> {
    fn to_json(&self) -> Value {
        self.as_ref().map_or(Value::Null, T::to_json)
    }
}

impl<T: ToJson> ToJson for Box<T> {
    fn to_json(&self) -> Value {
        T::to_json(self)
    }
}

impl<T: ToJson> ToJson for Vec<T> {
    fn to_json(&self) -> Value {
        self.iter().map(T::to_json).collect()
    }
}

impl<T: ToJson> ToJson for BTreeMap<u64, T> {
    fn to_json(&self) -> Value {
        self.iter().map(|(key, value)| (key.to_string(), value.to_json())).collect()
    }
}

/// Implements [`ToJson`] for rows. After the plain fields come those with bytes that are shown as text, and those of
/// which only the presence is shown. Absent fields and empty lists are left out.
macro_rules! rows {
    ($($type:ty { $($field:ident)* $(; text $($text:ident)*)? $(, secret $($secret:ident)*)? })*) => {$(
        impl super::json::ToJson for $type {
            fn to_json(&self) -> serde_json::Value {
                super::json::object(vec![
                    $((stringify!($field), super::json::ToJson::to_json(&self.$field)),)*
                    $($((stringify!($text), super::json::text(&self.$text).into()),)*)?
                    $($((stringify!($secret), (!self.$secret.is_empty()).then_some("REDACTED").into()),)*)?
                ])
            }
        }
    )*};
}
pub(super) use rows;

/// Returns an object with the names in camel case, like all JSON output.
pub(super) fn object(fields: Vec<(&str, Value)>) -> Value {
    let is_present = |value: &Value| !value.is_null() && value.as_array().is_none_or(|items| !items.is_empty());
    let camel_case = |name: &str| {
        let capitalized = |word: &str| word[..1].to_uppercase() + &word[1..];
        let words = name.split('_').enumerate();
        words.map(|(index, word)| if index == 0 { word.to_owned() } else { capitalized(word) }).collect::<String>()
    };
    fields.into_iter().filter(|(_, value)| is_present(value)).map(|(name, value)| (camel_case(name), value)).collect()
}

/// Returns a big-endian `u64`, which is the format of counters.
pub(super) fn number(value: &[u8]) -> Option<Value> {
    value.try_into().ok().map(|bytes| u64::from_be_bytes(bytes).into())
}

/// Formats bytes as ASCII text in which `\xNN` stands for any other byte and for the backslash.
pub(super) fn text(bytes: &[u8]) -> String {
    let escape = |byte: &u8| match byte {
        b' '..=b'~' if *byte != b'\\' => char::from(*byte).to_string(),
        _ => format!("\\x{byte:02x}"),
    };
    bytes.iter().map(escape).collect()
}

/// Parses a row key, in which `\xNN` stands for the byte with that hexadecimal value.
///
/// # Errors
/// Fails if a backslash starts anything else.
pub fn parse_key(text: &str) -> Result<Bytes, String> {
    let mut parts = text.split('\\');
    let mut key = parts.next().unwrap_or_default().as_bytes().to_vec();
    for part in parts {
        let escape = part.strip_prefix('x').and_then(|part| part.split_at_checked(2));
        let escape = escape.and_then(|(digits, rest)| Some((hex::decode(digits).ok()?, rest)));
        let (byte, rest) = escape.ok_or("expected `x` and two hexadecimal digits after each backslash")?;
        key.extend(byte.into_iter().chain(rest.bytes()));
    }
    Ok(key.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_printed_key_can_be_parsed() {
        let key: Vec<u8> = (0..=255).collect();
        assert_eq!(parse_key(&text(&key)).unwrap(), key);
        assert_eq!(text(b"\0a/\\"), r"\x00a/\x5c");
        for invalid in ["\\", r"\x1", r"\xzz", r"\n", r"\xé"] {
            assert!(parse_key(invalid).is_err(), "{invalid}");
        }
    }
}
