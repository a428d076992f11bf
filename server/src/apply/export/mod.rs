//! Writes the file that declares a cluster's current state.
//!
//! Sections are built as JSON values, in which `null` stands for a property that the file omits.

mod buckets;
mod documents;
mod identities;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::path::Path;

use ozone_client::CallContext;
use ozone_client::proto::om::v1 as om;
use ozone_common::{Error, Result};
use serde_json::{Value, json};

use super::file::FILE_MAX;
use super::{Declarations, Target};

const SCOPE: &str = "an export has no server settings, and nothing from inside a bucket, such as the ACLs of prefixes";

/// The declarations of a whole cluster.
#[derive(Default)]
pub struct Export {
    /// The file, in TOML.
    pub text: String,
    /// The facts that an admin needs in order to apply the file, such as the variables that it reads.
    pub notes: Vec<String>,
    /// The parts of the cluster's state that the file lacks, each with the reason.
    pub omissions: Vec<String>,
}

impl Export {
    /// Reads the cluster's state. The file has no secret unless `has_secrets` is set.
    ///
    /// # Errors
    /// The error of a request. The caller must be an admin.
    pub async fn read(target: Target<'_>, has_secrets: bool) -> Result<Self> {
        let export = Self { notes: vec![SCOPE.to_owned()], ..Self::default() };
        let mut exporter =
            Exporter { target, has_secrets, sections: BTreeMap::new(), variables: BTreeSet::new(), pair: None, export };
        // ORDER: only admins may list policies, whereas other users would get an incomplete list of volumes.
        exporter.policies().await?;
        exporter.find_pair().await?;
        let users = exporter.identities().await?;
        exporter.remotes().await?;
        exporter.volumes(&users).await?;
        for (name, om::RangerBinding { service, path, ignores_modes }) in super::bindings::read(target).await? {
            let properties = json!({ "service": service, "path": if_set(path), "ignore_modes": if_set(ignores_modes) });
            exporter.declare("ranger", &name, properties);
        }
        exporter.finish()
    }
}

/// Collects the sections. The sibling modules add its methods for each kind of declaration.
struct Exporter<'a> {
    target: Target<'a>,
    has_secrets: bool,
    sections: BTreeMap<&'static str, BTreeMap<String, Value>>,
    /// The environment variables that the file reads.
    variables: BTreeSet<String>,
    pair: Option<Pair>,
    export: Export,
}

/// The pair of clusters. `ozone site pair` creates its remote, its user, and the rules and roles of its buckets.
struct Pair {
    remote: String,
    /// The paths of the buckets whose partners are in the other cluster.
    buckets: BTreeSet<String>,
}

impl Exporter<'_> {
    fn context(&self) -> CallContext {
        (self.target.context)()
    }

    async fn find_pair(&mut self) -> Result<()> {
        let status = self.target.client.get_site_status(&self.context(), om::GetSiteStatus::default()).await?;
        let is_cluster = |site: &&om::BucketSite| site.bucket.as_ref().is_some_and(om::BucketAddress::is_cluster);
        let Some(pair) = status.buckets.iter().find(is_cluster) else { return Ok(()) };
        let cluster = |site: &om::BucketSite| site.partner.as_ref().map(|partner| partner.cluster.clone());
        let sites = status.buckets.iter().filter(|site| cluster(site) == cluster(pair));
        let buckets = sites.filter_map(|site| Some(site.bucket.as_ref()?.path())).collect();
        let remote = pair.remote.clone();
        self.export.notes.push(format!("the pair with `{remote}` is not declared; `ozone site pair` makes it again"));
        self.pair = Some(Pair { remote, buckets });
        Ok(())
    }

    fn is_pairs_remote(&self, name: &str) -> bool {
        self.pair.as_ref().is_some_and(|pair| pair.remote == name)
    }

    fn declare(&mut self, section: &'static str, name: &str, properties: Value) {
        self.sections.entry(section).or_default().insert(name.to_owned(), without_nulls(properties));
    }

    fn omit(&mut self, item: impl Display, reason: impl Display) {
        self.export.omissions.push(format!("{item}: {reason}"));
    }

    fn finish(mut self) -> Result<Export> {
        let text = toml::to_string(&self.sections);
        let text = text.map_err(|error| Error::internal(format!("failed to write the export as TOML: {error}")))?;
        // The OM accepts some names that a file cannot have. The admin must learn of it now, not during a recovery.
        if let Err(error) = Declarations::parse(Path::new("export"), &text, &|_| Some("placeholder".to_owned())) {
            self.omit("the file must be corrected before it can be applied", error.message);
        }
        if text.len() as u64 > FILE_MAX {
            self.omit("the file must be split before it can be applied", format_args!("it exceeds {FILE_MAX} bytes"));
        }
        Ok(Export { text, ..self.export })
    }
}

/// Returns the value unless it is its type's default, such as 0, `false` or an empty list.
fn if_set<T: Default + PartialEq>(value: T) -> Option<T> {
    (value != T::default()).then_some(value)
}

fn without_nulls(value: Value) -> Value {
    match value {
        Value::Array(items) => items.into_iter().map(without_nulls).collect(),
        Value::Object(fields) => {
            let fields = fields.into_iter().filter(|(_, field)| !field.is_null());
            Value::Object(fields.map(|(name, field)| (name, without_nulls(field))).collect())
        }
        other => other,
    }
}

/// Returns all items of a listing. `page` returns the items that follow a name, and whether there are more.
async fn list_all<T, F>(name: fn(&T) -> String, page: impl Fn(String) -> F) -> Result<Vec<T>>
where
    F: Future<Output = Result<(Vec<T>, bool)>>,
{
    let mut all = Vec::new();
    loop {
        let (items, is_truncated) = page(all.last().map(name).unwrap_or_default()).await?;
        all.extend(items);
        if !is_truncated {
            return Ok(all);
        }
    }
}
