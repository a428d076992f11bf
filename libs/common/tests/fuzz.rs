//! Fuzzes the parsers of user input and settings files. Every input must either parse or fail with a message, and
//! parsed values must survive formatting and parsing again.

use std::path::Path;
use std::str::FromStr;

use ozone_common::config::{ByteSize, TimeSpan, parse};
use ozone_common::id::{ClusterId, DatanodeId};
use ozone_common::name::{BucketName, KeyName, VolumeName};
use ozone_common::replication::Replication;
use serde::Deserialize;

/// Returns whether `text` parses as a `T`. If it does, asserts that the formatted value parses to the same value.
fn parses_and_round_trips<T: FromStr + ToString + PartialEq + std::fmt::Debug>(text: &str) -> bool
where
    T::Err: ToString,
{
    match text.parse::<T>() {
        Ok(value) => {
            assert_eq!(value.to_string().parse::<T>().ok().as_ref(), Some(&value), "{text:?} is {}", value.to_string());
            true
        }
        Err(error) => {
            assert!(!error.to_string().is_empty());
            false
        }
    }
}

#[test]
fn arbitrary_text_parses_or_fails_with_a_message() {
    let corpus = concat!(env!("CARGO_MANIFEST_DIR"), "/corpus/text");
    let words: [&[u8]; 6] = [b"MiB", b"ms", b"18446744073709551615", b"RATIS/", b"EC/xor-2-1-", b"--"];
    ozone_fuzz::fuzz(corpus, &words, |bytes| {
        let key = KeyName::new(bytes.to_vec()).map(|key| assert_eq!(key.as_bytes(), bytes)).is_ok();
        let text = std::str::from_utf8(bytes).ok()?;
        let volume = VolumeName::new(text).map(|name| assert_eq!(name.as_str(), text)).is_ok();
        let bucket = BucketName::new(text).map(|name| assert_eq!(name.as_str(), text)).is_ok();
        assert!(!(volume || bucket) || text.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'/'), "{text:?}");
        Some([
            key,
            volume,
            bucket,
            parses_and_round_trips::<ByteSize>(text),
            parses_and_round_trips::<TimeSpan>(text),
            parses_and_round_trips::<Replication>(text),
            parses_and_round_trips::<ClusterId>(text),
            parses_and_round_trips::<DatanodeId>(text),
        ])
    });
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Settings {
    name: String,
    om: Section,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Section {
    bind: String,
    cache: Option<ByteSize>,
    timeout: Option<TimeSpan>,
    peers: Vec<String>,
    enabled: bool,
}

#[test]
fn arbitrary_settings_file_parses_or_fails_with_a_message() {
    let corpus = concat!(env!("CARGO_MANIFEST_DIR"), "/corpus/settings");
    let words: [&[u8]; 5] = [b"[om]\n", b"cache = ", b"\"\"\"", b"[[om]]", b"\n"];
    ozone_fuzz::fuzz(corpus, &words, |bytes| {
        let text = std::str::from_utf8(bytes).ok()?;
        match parse::<Settings>(Path::new("ozone.toml"), text) {
            Ok(_) => Some(String::new()),
            // The first few words identify the kind of error; the rest depends on the input.
            Err(error) => Some(error.to_string().split_whitespace().skip(3).take(3).collect()),
        }
    });
}
