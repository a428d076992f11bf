//! A bucket's encryption key. Apache Ozone's bucket key corresponds to S3's default encryption with SSE-KMS.

use anyhow::{Context, Result};
use ozone_client::proto::om::v1::{self as om, SettingKind};
use prost::Message;

use crate::connect::Connection;

const KMS_ALGORITHM: &str = "aws:kms";

/// Parses the name of a KMS key, which the S3 gateway must be able to send in a header.
pub fn parse_key_name(text: &str) -> Result<String, &'static str> {
    match !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_graphic()) {
        true => Ok(text.to_owned()),
        false => Err("expected the name of a KMS key, in visible ASCII characters"),
    }
}

/// Returns the bucket setting that encrypts new objects with a KMS key, and otherwise equals `current`.
pub fn setting(key: String, current: Option<om::DefaultEncryption>) -> om::Setting {
    let default = om::DefaultEncryption { algorithm: KMS_ALGORITHM.to_owned(), key, ..current.unwrap_or_default() };
    om::Setting { kind: SettingKind::Encryption as i32, document: Some(default.encode_to_vec().into()) }
}

/// Returns a bucket's default encryption, if it has one.
pub async fn fetch(connection: &Connection, bucket: &om::BucketInfo) -> Result<Option<om::DefaultEncryption>> {
    if bucket.settings == 0 {
        return Ok(None);
    }
    let request = om::GetSetting { address: bucket.address.clone(), kind: SettingKind::Encryption as i32 };
    let document = connection.client.get_setting(&connection.context(), request).await?.document;
    document.map(om::DefaultEncryption::decode).transpose().context("the bucket's default encryption is malformed")
}
