//! Names every public item of release d36e603 with its type, so that this file compiles only while they all exist.
//!
//! Do not update the names here. If you rename an item, keep the old name as a deprecated alias.

#![allow(deprecated, dead_code, reason = "the old names only have to compile")]

use object_store::ObjectStore;
use ozone_client::Client;
use ozone_object_store::Bucket;

fn bucket(client: Client, volume: impl Into<String>, bucket: impl Into<String>) -> impl ObjectStore + Clone {
    Bucket::new(client, volume, bucket)
}
