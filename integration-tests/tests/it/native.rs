//! Connects the Rust client to a test cluster.

use std::path::Path;

use ozone_client::tls::{Tls, read_certificates};
use ozone_client::{Authentication, Client, Config, Identity, UserCredential, UserMethod};
use ozone_common::env::Env;
use ozone_integration_tests::Cluster;

/// Returns a client that authenticates with the access key in `cluster.env`. Requires a Tokio runtime.
pub fn connect(cluster: &Cluster) -> Client {
    let tls = Tls::client(read_certificates(Path::new(cluster.variable("OZONE_CA_FILE"))).unwrap()).unwrap();
    let [id, secret] =
        ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"].map(|name| cluster.variable(name).to_owned().into());
    let credential = UserCredential { method: UserMethod::AccessKey, id, secret };
    let config = Config::new(vec![cluster.variable("OZONE_OM_ADDRESS").to_owned()], Identity::User(String::new()));
    Client::connect_with(config, Authentication::User { tls, credential }, Env::system()).unwrap()
}
