//! Obtains the certificate of a new datanode from the SCM, with that of another datanode on the same host.

use ozone_client::CallContext;
use ozone_client::proto::scm::v1::RenewCertificate;
use ozone_client::scm::Scm;
use ozone_common::env::Env;
use ozone_common::{Error, Result};

use super::REQUEST_TIMEOUT;
use super::directory::Directory;
use super::identity::Identity;
use crate::known_managers::KnownManagers;
use crate::{Role, Settings, load_credentials};

/// Stores a certificate in `directory`, whose ID is that of `sponsor` followed by `suffix`.
pub(super) async fn enroll(
    directory: &Directory,
    sponsor: Role,
    suffix: &str,
    settings: &Settings,
    env: &Env,
) -> Result<()> {
    let settings = settings.for_role(sponsor);
    let credentials = load_credentials(sponsor, &settings, None, env).await;
    let credentials = credentials.map_err(|error| Error::invalid(error.to_string()))?;
    KnownManagers::load(sponsor, &settings, env).share(&credentials);
    let scm = Scm::connect(settings.scm_addresses(sponsor), &credentials, env.clone())?;
    let key = directory.join_key()?;
    let request = RenewCertificate { signing_request: key.signing_request()?.into(), sibling: suffix.to_owned() };
    let issued = scm.renew_certificate(&CallContext::new("new-disk", None, REQUEST_TIMEOUT), request).await?;
    let identity = Identity::new(&issued.chain, key)?;
    if !identity.subject.id.ends_with(suffix) {
        return Err(Error::invalid("the SCM is too old to admit a further datanode; upgrade it, or run `ozone join`"));
    }
    directory.finish_join(&issued.roots, &identity)
}
