//! A bucket of the workload, with its model and the names of its keys.

use ozone_client::proto::om::v1 as om;
use ozone_client::{CallContext, Client};
use ozone_common::Error;
use parking_lot::{Mutex, MutexGuard};
use prost::Message;

use super::content::Content;
use super::lifecycle::Rules;
use super::model::{Model, Versioning};
use super::plan::BucketPlan;
use crate::random::Random;

/// The volume of all buckets.
pub const VOLUME: &str = "objects";

/// A bucket that all clients share. No key's name is a prefix of another's.
pub struct Bucket {
    pub name: String,
    pub plan: BucketPlan,
    pub rules: Option<Rules>,
    /// The properties that writers use, as of the last refresh.
    pub info: Mutex<om::BucketInfo>,
    model: Mutex<Model>,
}

/// Returns the setting with which a bucket encrypts all new data.
pub fn default_encryption() -> om::Setting {
    let document = om::DefaultEncryption { algorithm: "AES256".into(), ..Default::default() }.encode_to_vec();
    om::Setting { kind: om::SettingKind::Encryption as i32, document: Some(document.into()) }
}

impl Bucket {
    /// Creates the bucket in the cluster.
    pub async fn create(client: &Client, ctx: &CallContext, name: String, plan: BucketPlan) -> Result<Self, Error> {
        let rules = plan.has_lifecycle.then(Rules::starting_now);
        let model = Mutex::new(Model::new(&name, plan.versioning, rules));
        let bucket = Self { name, plan, rules, info: Mutex::default(), model };
        let encryption = bucket.plan.is_encrypted.then(default_encryption);
        let request = om::CreateBucket {
            address: bucket.address(),
            replication: bucket.plan.replication.into(),
            create_volume: true,
            settings: rules.map(|rules| rules.setting(0)).into_iter().chain(encryption).collect(),
            lock: bucket.plan.has_lock.then(om::BucketLock::default),
            ..Default::default()
        };
        let info = client.create_bucket(ctx, request).await?;
        *bucket.info.lock() = info;
        if bucket.plan.versioning != Versioning::Off {
            client.update_bucket(ctx, bucket.set_versioning(om::Versioning::Enabled)).await?;
        }
        Ok(bucket)
    }

    /// Locks the model. The guard must not live across an `await`, because its holder may be killed.
    pub fn model(&self) -> MutexGuard<'_, Model> {
        self.model.lock()
    }

    /// Returns the address, as requests contain it.
    pub fn address(&self) -> Option<om::BucketAddress> {
        Some(om::BucketAddress { volume: VOLUME.into(), bucket: self.name.clone() })
    }

    /// Returns the request that changes the versioning state.
    pub fn set_versioning(&self, versioning: om::Versioning) -> om::UpdateBucket {
        om::UpdateBucket { address: self.address(), versioning: Some(versioning as i32), ..Default::default() }
    }

    /// Returns the present name of one of the keys on which clients collide.
    pub fn hot_key(&self, slot: u64) -> String {
        let model = self.model();
        let mut names = (0_u32..).map(|generation| format!("hot/{}-{generation:04}", slot % self.plan.hot_keys));
        names.find(|name| !model.is_retired(name)).expect("only names in use are retired")
    }

    /// Returns new data for this bucket.
    pub fn new_content(&self, random: &Random, length: u64) -> Content {
        let content = Content { seed: random.next_u64(), length };
        if self.plan.is_encrypted { content.secret() } else { content }
    }

    /// Returns a name that has never been used.
    pub fn new_key(&self, prefix: &str) -> String {
        format!("{prefix}{:07}", self.model().next_number())
    }

    /// Returns any name that has been used, or the name of a hot key if there is none.
    pub fn any_key(&self, random: &Random) -> String {
        let count = self.model().names().count();
        let name = self.model().names().nth(random.index(count.max(1))).cloned();
        name.unwrap_or_else(|| self.hot_key(0))
    }
}
