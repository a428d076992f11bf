//! Remotes, and the rules that replicate buckets to them.

use std::path::{Path, PathBuf};

use ozone_client::proto::om::v1::{self as om, SettingKind, Versioning};
use ozone_common::config::{ByteSize, TimeSpan};
use ozone_common::{Error, Result};
use prost::Message;
use serde::Deserialize;

use super::Declarations;
use super::documents::Declared;
use super::file::{Bucket, FILE_SYSTEM_OPTIMIZED, Variables, read, resolve_secret};
use super::plan::{Planner, Request, Subject};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RemoteEntry {
    endpoint: String,
    region: Option<String>,
    access_key: String,
    /// A secret that lacks its quotes must not appear in a parse error.
    secret: Option<toml::Value>,
    secret_file: Option<PathBuf>,
    secret_env: Option<String>,
    ca: Option<String>,
    ca_file: Option<PathBuf>,
    #[serde(default)]
    allow: Vec<String>,
    bandwidth: Option<ByteSize>,
    kms_key: Option<String>,
    proxy: Option<String>,
    #[serde(default)]
    virtual_host: bool,
}

impl RemoteEntry {
    pub fn resolve(self, name: &str, directory: &Path, variables: Variables<'_>) -> Result<om::Remote> {
        let text =
            |it: toml::Value| it.as_str().map(str::to_owned).ok_or_else(|| Error::invalid("`secret` needs quotes"));
        let secret = (self.secret.map(text).transpose()?, self.secret_file, self.secret_env);
        let ca_pem = match (self.ca, self.ca_file) {
            (Some(_), Some(_)) => return Err(Error::invalid("set only one of `ca` and `ca_file`")),
            (None, Some(file)) => read(&directory.join(file))?,
            (text, None) => text.unwrap_or_default(),
        };
        Ok(om::Remote {
            name: name.to_owned(),
            endpoint: self.endpoint,
            region: self.region.unwrap_or_else(|| "us-east-1".to_owned()),
            access_key: self.access_key,
            secret_key: resolve_secret(secret, directory, variables)?,
            ca_pem,
            allowed: self.allow,
            bandwidth: self.bandwidth.unwrap_or_default().get(),
            kms_key: self.kms_key.unwrap_or_default(),
            proxy: self.proxy.unwrap_or_default(),
            is_virtual_hosted: self.virtual_host,
        })
    }
}

/// How a bucket is declared to be replicated.
pub(super) enum Rules {
    /// As by `ozone site replicate`, with a destination and a schedule.
    Whole {
        to: String,
        every: Option<TimeSpan>,
        sends_deletes: bool,
    },
    Document(om::SiteRules),
}

impl Rules {
    pub fn of(
        to: Option<String>,
        every: Option<TimeSpan>,
        deletes: Option<bool>,
        document: Declared<om::SiteRules>,
    ) -> Result<Declared<Self>> {
        match (to, every, deletes, document) {
            (None, None, None, document) => Ok(document.map(|rules| rules.map(Self::Document))),
            (Some(to), _, _, None) => {
                let sends_deletes = deletes == Some(true);
                Ok(Some((!to.is_empty()).then_some(Self::Whole { to, every, sends_deletes })))
            }
            _ => Err(Error::invalid(
                "set either `replicate_to`, with an optional `mirror_every` or `replicate_deletes`, or `site_rules`",
            )),
        }
    }

    /// Returns the rules in their stored form.
    pub fn resolve(&self, source: &om::BucketAddress, is_mirror: bool) -> om::SiteRules {
        match self {
            Self::Whole { to, every, sends_deletes } => {
                let mut rules = om::SiteRules::for_destination(to, source, is_mirror, every.map(TimeSpan::as_millis));
                rules.rules.iter_mut().for_each(|rule| rule.sends_deletes = *sends_deletes);
                rules
            }
            Self::Document(rules) => rules.clone(),
        }
    }
}

impl Planner<'_> {
    pub(super) async fn remotes(&mut self, declarations: &Declarations) -> Result<()> {
        for remote in &declarations.remotes {
            let request = |dry_run| om::PutRemote { remote: Some(remote.clone()), dry_run };
            let change = self.target.client.put_remote(&self.context(), request(true)).await?;
            let plan = if change.is_new { Self::create } else { Self::update };
            if change.is_changed {
                plan(self, ("remote", &remote.name), remote.endpoint.clone(), Request::PutRemote(request(false)));
            }
        }
        Ok(())
    }

    /// Plans the rules of a bucket. Their destination is checked only when they are set.
    pub(super) async fn site_rules(
        &mut self,
        subject: Subject<'_>,
        bucket: &Bucket,
        current: Option<&om::BucketInfo>,
        remotes: &[om::Remote],
    ) -> Result<()> {
        let Some(declared) = &bucket.site_rules else { return Ok(()) };
        let is_mirror = current.map_or(bucket.new_layout(), |info| &info.layout) == FILE_SYSTEM_OPTIMIZED;
        let rules = declared.as_ref().map(|rules| rules.resolve(&bucket.address, is_mirror));
        let document = rules.as_ref().map(Message::encode_to_vec);
        let is_read_only = current.and_then(|info| info.site).is_some_and(|role| role.is_read_only());
        if document == if current.is_some() { self.setting(bucket, SettingKind::SiteRules).await? } else { None } {
            let Some(rules) = document.filter(|_| !is_read_only) else { return Ok(()) };
            return self.take_over(subject, bucket, (SettingKind::SiteRules, "replication rules"), rules).await;
        }
        let mut detail = "stop site replication".to_owned();
        if let Some(rules) = rules {
            let known = self.target.client.list_remotes(&self.context(), om::ListRemotes {}).await?.remotes;
            let has_lock = bucket.documents.object_lock.flatten().is_some();
            let versioning = bucket.versioning.or(current.map(om::BucketInfo::versioning));
            if !known.iter().chain(remotes).any(|remote| remote.name == rules.remote()) {
                self.refuse(subject, format!("its remote does not exist; declare `[remotes.{}]`", rules.remote()));
            } else if is_mirror == (rules.interval_ms == 0) {
                self.refuse(
                    subject,
                    "`mirror_every` is only for buckets with directories, and `site_rules` for others",
                );
            } else if !is_mirror && !has_lock && versioning != Some(Versioning::Enabled) {
                self.refuse(subject, "site replication needs `versioning = \"enabled\"`");
            } else if is_read_only {
                self.refuse(subject, "its rules cannot change while the other site is its primary");
            } else if let Err(error) = ozone_om::check_site_rules(&rules) {
                self.refuse(subject, error.message);
            }
            detail = format!("replicate to {}/{}", rules.remote(), rules.destination);
        }
        let address = Some(bucket.address.clone());
        let kind = SettingKind::SiteRules as i32;
        self.update(
            subject,
            detail,
            Request::PutSetting(om::PutSetting { address, kind, document: document.map(Into::into) }),
        );
        Ok(())
    }
}
