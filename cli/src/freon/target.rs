//! The bucket of a load generator: its options and its creation.

use anyhow::Result;
use clap::Args;
use ozone_bench::KeySpace;
use ozone_bench::workload::Workload;
use ozone_client::proto::om::v1 as om;
use ozone_common::name::{BucketName, S3_VOLUME, VolumeName};
use ozone_common::{Error, ErrorCode};

use crate::connect::{ClusterArgs, Connection};
use crate::exit::Usage;
use crate::sh::replication::ReplicationArgs;
use crate::sh::{DurabilityArg, InlineArg};
use crate::{apache, fs};

/// The bucket that a load generator uses.
#[derive(Args, Debug)]
pub struct BucketArgs {
    /// Name of the volume that contains the bucket
    #[arg(short, long, default_value = "vol1", value_parser = |text: &str| VolumeName::new(text))]
    pub volume: VolumeName,
    /// Name of the bucket to use
    #[arg(short, long, default_value = "bucket1", value_parser = |text: &str| BucketName::new(text))]
    pub bucket: BucketName,
}

/// The directory that a generator of files uses.
#[derive(Args, Debug)]
pub struct PathArgs {
    /// Directory of the files, as /VOLUME/BUCKET/PATH or an ofs:// or o3fs:// URI
    #[arg(short = 'r', long, alias = "rpath", default_value = "/vol1/bucket1")]
    pub path: String,
}

const REPLICATION_HELP: &str = "Replication of a new bucket: ONE, TWO, THREE or an erasure code such as rs-3-2-1024k \
                                [default: the `om.replication` setting, normally THREE]";

/// The settings for the bucket if the load generator has to create it.
#[derive(Args, Debug)]
#[command(mut_arg("kind", |arg| arg.short(None)))]
#[command(mut_arg("replication", |arg| arg.short_alias('F').help(REPLICATION_HELP).long_help(None)))]
pub struct NewBucketArgs {
    #[command(flatten)]
    replication: ReplicationArgs,
    /// When a write to a new bucket is acknowledged
    #[arg(long, value_enum, default_value = "disk")]
    durability: DurabilityArg,
    /// When a new bucket stores the data of small keys in the OM instead of on datanodes
    #[arg(long, value_enum, default_value = "auto")]
    inline: InlineArg,
}

impl NewBucketArgs {
    fn request(&self) -> Result<om::CreateBucket> {
        Ok(om::CreateBucket {
            replication: self.replication.get()?.map(|replication| replication.to_string()).unwrap_or_default(),
            durability: self.durability.to_proto() as i32,
            inline: self.inline.to_proto() as i32,
            ..Default::default()
        })
    }
}

impl BucketArgs {
    /// Splits the value of `--path` into the bucket and a directory, which is empty or ends in a slash.
    pub fn from_path(cluster: &ClusterArgs, text: &str) -> Result<(Self, String)> {
        cluster.service_ids()?.check_authority(fs::address::authority(text))?;
        let path = fs::address::resolve(text)?;
        let mut names = path.split('/').filter(|name| !name.is_empty());
        let (Some(volume), Some(bucket)) = (names.next(), names.next()) else {
            return Err(Usage(format!("invalid --path `{text}`: it must include a volume and a bucket")).into());
        };
        let place = Self { volume: VolumeName::new(volume)?, bucket: BucketName::new(bucket)? };
        Ok((place, names.flat_map(|name| [name, "/"]).collect()))
    }

    /// Returns the bucket's address.
    pub fn address(&self) -> om::BucketAddress {
        om::BucketAddress { volume: self.volume.to_string(), bucket: self.bucket.to_string() }
    }

    /// Returns the bucket's info, after creating the bucket and its volume if they do not exist.
    pub async fn get_or_create(&self, connection: &Connection, options: &NewBucketArgs) -> Result<om::BucketInfo> {
        self.ensure(connection, options.request()?).await
    }

    /// Like [`Self::get_or_create`], with real directories and otherwise default settings.
    pub async fn get_or_create_fso(&self, connection: &Connection) -> Result<om::BucketInfo> {
        self.ensure(connection, self.with_directories(om::CreateBucket::default())).await
    }

    /// Returns a workload that can write `keys`. In Apache Ozone the replication applies to the keys instead of the
    /// bucket, and a new bucket has real directories.
    pub async fn workload(&self, connection: &Connection, new: &NewBucketArgs, keys: &KeySpace) -> Result<Workload> {
        let workload = |bucket| Workload::new(&connection.client, bucket, keys, super::naming());
        if !apache::is_selected() {
            return Ok(workload(self.get_or_create(connection, new).await?));
        }
        let request = om::CreateBucket { replication: String::new(), ..new.request()? };
        let bucket = self.ensure(connection, self.with_directories(request)).await?;
        let replication = new.replication.in_bucket(bucket.replication.parse()?)?;
        Ok(workload(bucket).with_replication(replication))
    }

    /// Selects the layout that `ozone sh bucket create` has by default.
    fn with_directories(&self, request: om::CreateBucket) -> om::CreateBucket {
        let layout = if self.volume.as_str() == S3_VOLUME { "OBJECT_STORE" } else { "FILE_SYSTEM_OPTIMIZED" };
        om::CreateBucket { layout: layout.into(), ..request }
    }

    async fn ensure(&self, connection: &Connection, settings: om::CreateBucket) -> Result<om::BucketInfo> {
        let request = om::CreateBucket { address: Some(self.address()), create_volume: true, ..settings };
        match connection.client.create_bucket(&connection.context(), request).await {
            Err(Error { code: ErrorCode::BucketAlreadyExists, .. }) => {}
            created => return Ok(created?),
        }
        let request = om::InfoBucket { address: Some(self.address()) };
        Ok(connection.client.info_bucket(&connection.context(), request).await?)
    }
}
