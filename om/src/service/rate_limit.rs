//! Applies the request limits of the `limits` section to native clients and to the console's users. The other
//! gateways limit their own clients.

use ozone_common::Error;
use ozone_common::peer::PeerRole;
use ozone_common::telemetry::Protocol;

use super::AccessService;
use crate::prepare::identity::Identity;
use crate::prepare::operations::{Action, Kind, Resource};

impl<L> AccessService<L> {
    /// Counts a call against the limits of its user and bucket.
    ///
    /// # Errors
    /// `Overloaded` if the user or the bucket is over its limit. The client library retries until its deadline.
    pub(super) fn check_rate(&self, identity: &Identity, action: Action, resource: &Resource) -> Result<(), Error> {
        let is_renewal = action.kind() == Kind::Renewal;
        let is_console_user = identity.protocol == Protocol::Console && !identity.user.is_empty();
        if is_renewal || (identity.authenticated && identity.role != PeerRole::Client && !is_console_user) {
            return Ok(());
        }
        let bucket = match resource {
            Resource::Bucket(volume, bucket) | Resource::Key(volume, bucket, _) => Some((&**volume, &**bucket)),
            _ => None,
        };
        self.limiter.admit(&identity.user, bucket)
    }
}
