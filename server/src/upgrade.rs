//! What `ozone admin upgrade` reads on a host: the stores of its managers, its settings, and the groups' layouts.

use std::path::{Path, PathBuf};

use ozone_client::proto::consensus::v1::{Group, GroupCommand};
use ozone_client::proto::om::v1::LookupSecret;
use ozone_client::{Authentication, CallContext, Client, Config, Credentials};
use ozone_common::env::Env;
use ozone_common::keyring::KeyRing;
use ozone_common::{Error, Result};
use ozone_consensus::group::inspect::store_directory;
use ozone_om::migrate::report;
pub use ozone_om::migrate::report::{ACCEPTED_LEVEL, Effect, Finding, Report, Section, open_acl_flags};
pub use ozone_om::tables::LAYOUT_FLOOR as OM_LAYOUT_FLOOR;
use ozone_rpc::tls::Tls;
pub use ozone_scm::tables::LAYOUT_FLOOR as SCM_LAYOUT_FLOOR;

use crate::ldb::Database;
use crate::{Role, Settings, as_owner};

/// Returns the access report for an OM's store, with at most `limit` findings per change. `is_secure` is what the
/// caller knows of the cluster beyond `settings`. Blocks on disk I/O.
///
/// # Errors
/// Fails if the store is not an OM's, or is unreadable.
pub fn access_report(om: &Database, settings: &Settings, is_secure: bool, limit: usize) -> Result<Report> {
    om.require_table(ozone_om::tables::bucket::TABLE.0)?;
    let is_secure = is_secure || settings.om.security_enabled;
    let settings = report::Settings {
        admins: settings.om.admins.clone(),
        is_secure,
        enforces_acls: settings.om.acl_enabled.unwrap_or(is_secure),
        has_metrics_token: settings.om.metrics_token_file.is_some(),
        has_directory: settings.om.ldap.is_set(),
        has_kms: !settings.s3.kms.is_empty(),
        lowers_uncommitted_max: settings.om.uncommitted_max < ozone_om::Config::default().uncommitted_max,
        names_volumes: targets_with_volumes(settings),
        providers: providers(settings),
    };
    report::build(&om.rows(), &settings, limit)
}

fn targets_with_volumes(settings: &Settings) -> Vec<String> {
    let webhooks = settings.om.webhooks.iter().map(|(name, webhook)| (name, &webhook.volumes));
    let topics = settings.om.kafka_topics.iter().map(|(name, topic)| (name, &topic.volumes));
    webhooks.chain(topics).filter(|(_, volumes)| volumes.is_some()).map(|(name, _)| name.clone()).collect()
}

/// Returns the sections of the OpenID Connect providers, each with whether its user names may be unverified addresses.
fn providers(settings: &Settings) -> Vec<(String, bool)> {
    let named = settings.s3.oidc_providers.iter().map(|(name, oidc)| (format!("s3.oidc_providers.{name}"), oidc));
    let providers = named.chain([("s3.oidc".to_owned(), &settings.s3.oidc)]).filter(|(_, oidc)| oidc.is_set());
    providers.map(|(section, oidc)| (section, oidc.user_claim != "sub" && !oidc.trust_email)).collect()
}

/// Returns what an admin must do if the previous release may reach the KMS only by repeating refused requests as itself.
///
/// # Errors
/// Fails if the settings of the KMS are invalid.
pub fn kms_step(settings: &Settings) -> Result<Option<String>> {
    let step = "Users lose the keys of `s3.kms` unless O3 may act for them there. Set \
                `hadoop.kms.proxyuser.ozone.users` and `.hosts` in kms-site.xml, and then \
                `s3.kms_impersonation = \"always\"`. With `never`, no key ACL applies.";
    Ok(settings.s3.kms_source()?.filter(|kms| kms.has_presumed_proxy_user()).map(|_| step.to_owned()))
}

/// Returns what an admin must do if this host's gateway, which still takes unverified addresses, would refuse logins.
pub fn provider_step(settings: &Settings) -> Option<String> {
    let sections = providers(settings).into_iter().filter(|(_, may_be_unverified)| *may_be_unverified);
    let sections = Vec::from_iter(sections.map(|(section, _)| format!("`{section}`")));
    (!sections.is_empty()).then(|| {
        format!(
            "Users of {} lose their logins if their name is an unverified e-mail address. Have the provider send \
             `email_verified`, or set its `trust_email`. Then run `ozone admin upgrade accept` on a manager.",
            sections.join(" and ")
        )
    })
}

impl Settings {
    /// Returns those data directories of this host's OMs or SCMs that have a store. `first` is the first of the kind.
    ///
    /// # Errors
    /// Fails if a directory cannot be listed.
    pub fn manager_directories(&self, first: Role, env: &Env) -> Result<Vec<PathBuf>> {
        let mut directories = Vec::new();
        for role in self.instances(first) {
            let own = self.for_role(role);
            let directory = if matches!(role, Role::Om(_)) { own.om.data } else { own.scm.data };
            if store_directory(env.disk.clone(), &directory)?.is_some() {
                directories.push(directory);
            }
        }
        Ok(directories)
    }

    /// Returns the role of this host whose certificate can describe the most groups, with the certificate's directory.
    pub fn describing_role(&self) -> Option<(Role, PathBuf)> {
        let mut roles = self.roles();
        roles.retain(|role| matches!(role, Role::S3g | Role::Httpfs | Role::Datanode(_)));
        roles.sort_by_key(|role| (matches!(role, Role::Datanode(_)), *role != Role::S3g));
        let with_directory = |role| Some((role, self.certificate_directory(role).filter(|it| it.is_dir())?));
        roles.into_iter().find_map(with_directory)
    }
}

/// What a role other than a manager can see of its cluster.
pub struct RoleView {
    /// The SCM group.
    pub scm: Group,
    /// The OM group, unless the role is a datanode.
    pub om: Option<Group>,
    /// Whether the role is an S3 gateway whose cluster admits an unverified e-mail address as a user's name.
    pub takes_unverified_addresses: bool,
}

/// Queries the managers with the certificate of `role` in `directory`.
///
/// # Errors
/// Fails if the certificate is unreadable, or a group does not respond.
pub async fn describe_as(role: Role, directory: &Path, config: Config, context: &CallContext) -> Result<RoleView> {
    let tls =
        as_owner(directory, || Tls::from_directory(directory)).map_err(|error| Error::invalid(error.to_string()))?;
    let credentials = Credentials::with_certificate(tls?, KeyRing::default())?;
    let client = Client::connect_with(config, Authentication::Role(credentials), Env::system())?;
    let view = async {
        let scm = client.scm()?.group(context, GroupCommand::DESCRIBE).await?;
        let om = match role {
            Role::Datanode(_) => None,
            _ => Some(client.om_group(context, GroupCommand::DESCRIBE).await?),
        };
        // A gateway learns the rules only with a user's account, and every federated name has one.
        let lookup = LookupSecret { federated: "oidc:upgrade-check".to_owned(), ..LookupSecret::default() };
        let takes_unverified_addresses = role == Role::S3g
            && om.as_ref().is_some_and(|om| om.layout == OM_LAYOUT_FLOOR)
            && !client.lookup_secret(context, lookup).await?.strict_access;
        Ok::<_, Error>(RoleView { scm, om, takes_unverified_addresses })
    };
    let view = view.await;
    client.shutdown().await;
    view
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_plain_kms_without_credentials_needs_a_choice() {
        for (kms, has_token, is_named) in [
            ("", false, false),
            ("https://kms:9600/kms", false, false),
            ("http://kms:9600/kms", true, false),
            ("http://kms:9600/kms", false, true),
            ("kms://http@kms:9600/kms", false, true),
            ("http://kms:9600/kms?doAs=o3", false, false),
        ] {
            let mut settings = Settings::default();
            (settings.s3.kms, settings.s3.kms_bearer_token_file) = (kms.into(), has_token.then(PathBuf::new));
            assert_eq!(kms_step(&settings).unwrap().is_some(), is_named, "{kms}");
            settings.s3.kms_impersonation = serde_json::from_value("never".into()).unwrap();
            assert_eq!(kms_step(&settings).unwrap(), None);
        }
    }
}
