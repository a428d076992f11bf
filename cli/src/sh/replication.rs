//! The replication options of buckets and keys, and the JSON output for a replication.

use anyhow::{Result, bail};
use clap::Args;
use ozone_common::replication::Replication;
use ozone_common::telemetry::print_stderr;
use serde::Serialize;

use crate::connect::Connection;
use crate::exit::Usage;

/// The replication options, with Apache Ozone's flag names.
#[derive(Args, Clone, Copy, Debug)]
pub struct ReplicationArgs {
    /// Replication type: RATIS (full replicas) or EC (erasure coding) [default: inferred from `--replication`]
    #[arg(short = 't', long = "type", alias = "replication-type", value_name = "TYPE",
          value_parser = parse_replication_type)]
    kind: Option<&'static str>,
    /// Replication: ONE, TWO, THREE or an erasure code such as rs-6-3-1024k
    ///
    /// Append @SSD or @HDD to prefer that disk type, as in THREE@SSD.
    ///
    /// A new bucket defaults to the `om.replication` setting, normally THREE, and a key to its bucket's replication.
    #[arg(short, long, alias = "factor", value_name = "CONFIG")]
    replication: Option<Replication>,
}

impl ReplicationArgs {
    /// Returns the requested replication, or `None` if `--replication` was not given.
    ///
    /// # Errors
    /// Fails if `--type` and `--replication` are inconsistent.
    pub fn get(&self) -> Result<Option<Replication>> {
        match (self.kind, self.replication) {
            (Some("EC"), None) => Err(Usage("--type EC needs --replication, such as rs-6-3-1024k".into()).into()),
            (Some(kind), Some(config)) if (kind == "EC") != config.scheme().is_some() => {
                Err(Usage(format!("--type {kind} conflicts with --replication {config}")).into())
            }
            (_, config) => Ok(config),
        }
    }

    /// Like [`Self::get`], for data in a bucket whose replication is `current`. `--type RATIS` alone selects THREE if
    /// the bucket is erasure-coded.
    ///
    /// # Errors
    /// The same as [`Self::get`].
    pub fn in_bucket(&self, current: Replication) -> Result<Option<Replication>> {
        let replicated = Replication { media: current.media, ..Replication::THREE };
        Ok(self.get()?.or((self.kind.is_some() && current.scheme().is_some()).then_some(replicated)))
    }

    /// Like [`Self::get`], but one of the options is required. `--type RATIS` alone selects THREE.
    ///
    /// # Errors
    /// Also fails if neither option was given.
    pub fn require(&self) -> Result<Replication> {
        let requested = self.get()?.or(self.kind.map(|_| Replication::THREE));
        requested.ok_or_else(|| Usage("--replication is required, such as THREE or rs-6-3-1024k".into()).into())
    }
}

/// Prints what the cluster lacks for the replication that a bucket has just been given.
pub async fn warn(connection: &Connection, replication: &str) {
    for warning in connection.client.replication_warnings(&connection.context(), replication).await {
        print_stderr(format_args!("warning: {warning}"));
    }
}

/// Parses a replication type. `STAND_ALONE` and `STANDALONE` are Apache Ozone's old names for full replicas.
fn parse_replication_type(text: &str) -> Result<&'static str> {
    match text.to_ascii_uppercase().as_str() {
        "RATIS" | "STANDALONE" | "STAND_ALONE" => Ok("RATIS"),
        "EC" => Ok("EC"),
        _ => bail!("no such replication type; expected RATIS or EC"),
    }
}

/// The JSON output for a replication such as `RATIS/THREE` or `EC/rs-6-3-1024k`, in Apache Ozone's format.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub struct ReplicationConfig {
    replication_type: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    replication_factor: Option<String>,
    #[serde(flatten, skip_serializing_if = "Option::is_none")]
    code: Option<CodeJson>,
    required_nodes: usize,
    /// The number of replicas or shards that a read needs.
    minimum_nodes: usize,
    #[serde(skip_serializing_if = "Option::is_none")]
    media: Option<String>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct CodeJson {
    codec: String,
    data: usize,
    parity: usize,
    ec_chunk_size: usize,
}

impl ReplicationConfig {
    /// Converts the protocol's text form of a replication. An unknown replication is passed through unchanged.
    pub fn from_text(text: &str) -> Self {
        let (config, media) = text.split_once('@').unwrap_or((text, ""));
        let (kind, factor) = config.split_once('/').unwrap_or((config, ""));
        let parsed = text.parse::<Replication>().ok();
        let code = parsed.and_then(Replication::scheme).map(|scheme| CodeJson {
            codec: crate::apache::json::codec(scheme.to_string().split('-').next().unwrap_or_default()),
            data: scheme.code().data(),
            parity: scheme.code().parity(),
            ec_chunk_size: scheme.cell_size(),
        });
        Self {
            replication_type: kind.to_owned(),
            replication_factor: code.is_none().then(|| factor.to_owned()),
            minimum_nodes: code.as_ref().map_or(1, |code| code.data),
            code,
            required_nodes: parsed.map_or(0, Replication::replicas),
            media: (!media.is_empty()).then(|| media.to_owned()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_ozone_replication_type_names() {
        assert_eq!((parse_replication_type("ratis").unwrap(), parse_replication_type("ec").unwrap()), ("RATIS", "EC"));
        assert!(parse_replication_type("x").is_err());
    }

    #[test]
    fn type_ratis_alone_never_selects_an_erasure_code() {
        let ratis = ReplicationArgs { kind: Some("RATIS"), replication: None };
        let in_bucket = |current: &str| ratis.in_bucket(current.parse().unwrap()).unwrap().map(|one| one.to_string());
        assert_eq!((in_bucket("ONE"), in_bucket("rs-3-2-1024k@HDD")), (None, Some("RATIS/THREE@HDD".into())));
        assert_eq!(ratis.require().unwrap(), Replication::THREE);
        assert!(ReplicationArgs { kind: None, replication: None }.require().is_err());
    }

    #[test]
    fn type_must_match_replication() {
        let get = |kind, config: Option<&str>| {
            ReplicationArgs { kind, replication: config.map(|config| config.parse().unwrap()) }.get()
        };
        assert_eq!(get(Some("RATIS"), None).unwrap(), None);
        assert_eq!(get(Some("EC"), Some("rs-3-2-1024k")).unwrap().unwrap().replicas(), 5);
        for (kind, config) in [("EC", None), ("EC", Some("THREE")), ("RATIS", Some("rs-3-2-1024k"))] {
            assert!(get(Some(kind), config).is_err(), "{kind} {config:?}");
        }
        let json = serde_json::to_value(ReplicationConfig::from_text("EC/rs-6-3-1024k")).unwrap();
        let expected = serde_json::json!({
            "replicationType": "EC", "codec": "rs", "data": 6, "parity": 3, "ecChunkSize": 1 << 20, "requiredNodes": 9,
            "minimumNodes": 6,
        });
        assert_eq!(json, expected);
        let json = serde_json::to_value(ReplicationConfig::from_text("RATIS/THREE@SSD")).unwrap();
        assert_eq!((&json["replicationFactor"], &json["media"]), (&"THREE".into(), &"SSD".into()));
    }
}
