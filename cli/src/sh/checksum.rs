//! `ozone sh key checksum`: prints a key's checksum in the formats of Hadoop.

use anyhow::Result;
use clap::{Args, ValueEnum};
use ozone_client::copy::read_crc32c;
use ozone_client::fs::checksum::FileChecksum;
use ozone_client::write::stored_crc32c;
use serde::Serialize;

use super::get::lookup_request;
use super::with_om;
use crate::address::{self, Address};
use crate::connect::ClusterArgs;
use crate::render::{self, Output};

/// The arguments of `ozone sh key checksum`.
#[derive(Args, Debug)]
pub struct ChecksumArgs {
    /// Address of the key, as /VOLUME/BUCKET/KEY
    #[arg(value_parser = address::parser())]
    key: Address,
    /// How to combine the checksums of the key's chunks
    #[arg(short, long, value_enum, ignore_case = true, value_name = "MODE", default_value = "COMPOSITE_CRC")]
    combine_mode: CombineMode,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum CombineMode {
    /// The CRC32C of all data, which is known without reading the key
    #[value(name = "COMPOSITE_CRC")]
    CompositeCrc,
    /// The default checksum of HDFS, which requires reading the key
    #[value(name = "MD5MD5CRC")]
    Md5Md5Crc,
}

/// The JSON output. The field names are Apache Ozone's.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct ChecksumJson<'a> {
    volume_name: &'a str,
    bucket_name: &'a str,
    name: std::borrow::Cow<'a, str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    name_hex: Option<String>,
    data_size: u64,
    algorithm: String,
    checksum: String,
}

impl ChecksumArgs {
    /// Runs the command.
    pub fn run(self, cluster: &ClusterArgs, output: Output) -> Result<()> {
        let (bucket, key) = self.key.require_key()?;
        with_om(cluster, &self.key, async |connection| {
            let found = connection.client.lookup_key(&connection.context(), lookup_request(&bucket, key, true)).await?;
            let info = found.info.clone().unwrap_or_default();
            let is_encrypted = info.meta.as_ref().is_some_and(|meta| meta.encryption.is_some());
            let data_size = info.length;
            let reader = || connection.client.reader(&connection.context(), &bucket, &found, 0..data_size);
            let FileChecksum { algorithm, bytes } = match self.combine_mode {
                CombineMode::CompositeCrc => {
                    // The stored checksums of an encrypted key are those of its ciphertext.
                    let crc = if is_encrypted { read_crc32c(reader()?).await? } else { stored_crc32c(&found) };
                    FileChecksum { algorithm: "COMPOSITE-CRC32C".into(), bytes: crc.to_be_bytes().into() }
                }
                CombineMode::Md5Md5Crc => FileChecksum::read(&info.into(), Some(reader()?)).await?,
            };
            let (name, name_hex) = render::json_name(key.as_bytes());
            let volume_name = &*bucket.volume;
            let bucket_name = &*bucket.bucket;
            let checksum = hex::encode_upper(bytes);
            let json = ChecksumJson { volume_name, bucket_name, name, name_hex, data_size, algorithm, checksum };
            let path = render::name(self.key.to_string().as_bytes());
            Ok(output.show(&json, || format!("{path}\t{}\t{}", json.algorithm, json.checksum))?)
        })
    }
}
