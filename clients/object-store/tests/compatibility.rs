//! Names every public item of each release with its type, so that this file compiles only while they all exist.
//!
//! Do not update the names here. If you rename an item, keep the old name as a deprecated alias.

#![allow(deprecated, dead_code, reason = "the old names only have to compile")]

use object_store::ObjectStore;
use ozone_client::Client;
use ozone_object_store::Bucket;

fn bucket(client: Client, volume: impl Into<String>, bucket: impl Into<String>) -> impl ObjectStore + Clone {
    Bucket::new(client, volume, bucket)
}

#[allow(unused_imports, clippy::all, reason = "the list is generated and only has to compile")]
mod release_c9a61cb1 {
    include!("../../../cli/testdata/c9a61cb1/items-object-store.txt");
}

#[allow(unused_imports, clippy::all, reason = "the list is generated and only has to compile")]
mod release_7a78f328 {
    include!("../../../cli/testdata/7a78f328/items-object-store.txt");
}
