//! Creates the target bucket and copies its settings. They travel as documents, so the target validates them.

use std::collections::BTreeSet;

use http::Method;
use ozone_s3::replica::{MISSING_GRANT, OBJECT_COUNT, SUPPORTED};
use quick_xml::Reader;
use quick_xml::escape::{escape, unescape};
use quick_xml::events::Event;
use serde_json::Value;

use crate::copier::Copier;
use crate::error::{Error, Result};
use crate::grant;
use crate::listing::{Kind, Listing};
use crate::report::Outcome;
use crate::store::{Bucket, text};

/// LIMIT: bytes in a setting. Its comparison takes more memory the deeper it is nested.
const DOCUMENT_MAX: usize = 1 << 20;
const DEPTH_MAX: usize = 16;

/// What happens if both buckets have a setting, and the two differ.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Precedence {
    Source,
    /// An admin may have adapted the setting, and replacing it could expose or delete data.
    Target,
}

/// These precede the objects, so that they apply to them. An encrypted object requests its encryption itself.
const BEFORE_OBJECTS: [(&str, Precedence); 3] = [
    ("publicAccessBlock", Precedence::Target),
    ("ownershipControls", Precedence::Target),
    ("encryption", Precedence::Target),
];
/// These follow the objects, because a policy may deny the import's own requests.
const AFTER_OBJECTS: [(&str, Precedence); 5] = [
    ("tagging", Precedence::Source),
    ("cors", Precedence::Source),
    ("website", Precedence::Source),
    ("lifecycle", Precedence::Target),
    ("policy", Precedence::Target),
];
/// These name queues, roles and buckets of the source.
const NOT_PORTABLE: [&str; 3] = ["notification", "replication", "logging"];

/// A setting in XML or JSON.
#[derive(Default)]
pub(crate) struct Document {
    text: String,
    /// The path and the text of each value. Stores differ in order, spacing and empty elements.
    values: BTreeSet<(String, String)>,
}

impl Document {
    fn parse(text: String) -> Result<Self> {
        let mut values = BTreeSet::new();
        if text.len() > DOCUMENT_MAX {
            return Err(Error::invalid(format_args!("the setting exceeds {DOCUMENT_MAX} bytes")));
        } else if text.trim_start().starts_with('{') {
            add_json(&mut values, "", &serde_json::from_str(&text).map_err(Error::invalid)?);
        } else {
            add_xml(&mut values, &text)?;
        }
        Ok(Self { text, values })
    }

    /// Returns an empty document if the bucket lacks the setting, or its store the feature.
    pub async fn read(bucket: &Bucket, resource: &'static str) -> Result<Self> {
        let body = match bucket.request(Method::GET).query(resource, "").fetch().await {
            Err(error) if matches!(error.status(), 404 | 405 | 501) && error.code() != "NoSuchBucket" => {
                return Ok(Self::default());
            }
            found => found?.into_body(),
        };
        let text = String::from_utf8(body.into()).map_err(Error::invalid)?;
        // A store that does not know the parameter lists the bucket.
        if text.contains("<ListBucketResult") { Ok(Self::default()) } else { Self::parse(text) }
    }

    /// Returns the texts of the elements whose paths end with `suffix`.
    pub fn texts<'a>(&'a self, suffix: &'a str) -> impl Iterator<Item = &'a str> {
        self.values.iter().filter(move |(path, _)| path.ends_with(suffix)).map(|(_, text)| text.as_str())
    }
}

fn add_json(values: &mut BTreeSet<(String, String)>, path: &str, json: &Value) {
    match json {
        Value::Array(items) => items.iter().for_each(|item| add_json(values, path, item)),
        Value::Object(fields) => fields.iter().for_each(|(name, it)| add_json(values, &format!("{path}/{name}"), it)),
        other => drop(values.insert((path.to_owned(), other.to_string()))),
    }
}

fn add_xml(values: &mut BTreeSet<(String, String)>, text: &str) -> Result<()> {
    // The name and the text of each open element. The text of a child is added to its parent's, so that a tag's value
    // stays with its key.
    let mut reader = Reader::from_str(text);
    let mut open = Vec::<(String, String, BTreeSet<String>)>::new();
    loop {
        match (reader.read_event().map_err(Error::invalid)?, open.last_mut()) {
            (Event::Start(tag), _) => open.push((tag.local_name().as_ref().to_owned(), String::new(), BTreeSet::new())),
            (Event::Text(part), Some((_, text, _))) => *text += &part,
            (Event::CData(part), Some((_, text, _))) => *text += &part,
            (Event::GeneralRef(name), Some((_, text, _))) => {
                *text += &unescape(&format!("&{};", &*name)).map_err(Error::invalid)?;
            }
            (Event::End(_), _) => {
                let path: String = open.iter().skip(1).map(|(name, ..)| format!("/{name}")).collect();
                let (name, text, children) = open.pop().unwrap_or_default();
                let text = if children.is_empty() { text.trim().to_owned() } else { String::from_iter(children) };
                if let Some((.., siblings)) = open.last_mut().filter(|_| !matches!(&*text, "" | "false")) {
                    siblings.insert(format!("{name}({text})"));
                    values.insert((path, text));
                }
            }
            (Event::Eof, _) => return Ok(()),
            _ => {}
        }
        if open.len() > DEPTH_MAX {
            return Err(Error::invalid(format_args!("the setting has more than {DEPTH_MAX} levels")));
        }
    }
}

impl Copier {
    /// Creates the target bucket, and gives it what the source's versions need.
    pub async fn prepare(&mut self) -> Result<()> {
        let versioning = match Document::read(&self.source, "versioning").await {
            Err(error) if error.status() == 403 && self.source.store.is_anonymous() => {
                self.record(Outcome::Warning, "without keys, only the current versions are copied");
                Document::default()
            }
            found => found?,
        };
        self.get_has_metadata = self.is_known_source().await?.into();
        let mut status = versioning.texts("/Status").next();
        if self.options.as_files && status.take().is_some() {
            self.record(Outcome::Warning, "with --as-files, only the current versions are copied");
        }
        self.source_kind = if status.is_some() { Kind::ForeignVersions } else { Kind::Objects };
        let is_new = self.create_target().await?;
        if let Some(status) = status {
            // Suspending it would let clients overwrite what the target's admin has chosen to keep.
            let precedence = if status == "Enabled" { Precedence::Source } else { Precedence::Target };
            let text =
                format!("<VersioningConfiguration><Status>{}</Status></VersioningConfiguration>", escape(status));
            let written = self.write_setting("versioning", &Document::parse(text)?, precedence).await;
            written.map_err(|error| match error.status() {
                501 => Error::invalid(format_args!("{error}; to copy only the current versions, pass --as-files")),
                _ => error,
            })?;
            let lock = Document::read(&self.source, "object-lock").await?;
            self.has_lock = !lock.values.is_empty();
            let has_rule = self.target_setting("object-lock").await?.texts("/Rule").next().is_some();
            self.write_setting("object-lock", &lock, if has_rule { Precedence::Target } else { Precedence::Source })
                .await?;
        }
        if self.target_setting("lifecycle").await?.texts("/Status").any(|status| status == "Enabled") {
            self.record(Outcome::Warning, "the target's lifecycle rules count from the times in the source");
        }
        // A new bucket has only defaults.
        self.copy_settings(&BEFORE_OBJECTS.map(|(name, own)| (name, if is_new { Precedence::Source } else { own })))
            .await;
        Ok(())
    }

    /// Returns whether the source is O3, MinIO or Amazon's.
    async fn is_known_source(&self) -> Result<bool> {
        let headers = match self.source.request(Method::HEAD).fetch().await {
            Err(error) if error.is_transient() => return Err(error),
            // The next requests get the reason for a refusal.
            found => found.map(|response| response.into_parts().0.headers).unwrap_or_default(),
        };
        Ok(headers.contains_key(OBJECT_COUNT) || matches!(text(&headers, "server"), Some("MinIO" | "AmazonS3")))
    }

    /// Returns whether the bucket was missing.
    async fn create_target(&mut self) -> Result<bool> {
        // Unlike a HEAD, this request gets the reason for a refusal.
        let is_missing = match Document::read(&self.target, "versioning").await {
            Err(error) if error.code() == "NoSuchBucket" => true,
            found => found.map(|_| false)?,
        };
        if is_missing {
            if self.may_write() {
                self.target.request(Method::PUT).fetch().await?;
            }
            self.record(Outcome::Copied, "bucket");
        }
        if !is_missing || self.may_write() {
            let headers = self.target.request(Method::HEAD).fetch().await?.into_parts().0.headers;
            if !headers.contains_key(SUPPORTED) {
                return Err(Error::Unsupported);
            }
            self.target_kind = Kind::Versions;
            if let Some(missing) = text(&headers, MISSING_GRANT).filter(|_| self.may_write()) {
                match self.grant_if_empty(missing).await {
                    // The user may have a narrower grant. If not, the error of each write names the missing one.
                    Err(error) if error.status() == 403 => {}
                    granted => granted?,
                }
            }
        }
        Ok(is_missing)
    }

    /// Allows the user's replica writes in a bucket that has no versions yet, and so no history to forge.
    async fn grant_if_empty(&self, missing: &str) -> Result<()> {
        if Listing::new(&self.target, self.target_kind, b"").next().await?.is_some() {
            return Ok(());
        }
        let policy = grant::add(&self.target_setting("policy").await?.text, vec![grant::decode(missing)?])?;
        self.target.request(Method::PUT).query("policy", "").submit(&policy).await.map(drop)
    }

    /// Copies the remaining settings, and reports those that cannot be copied.
    pub async fn finish(&self) {
        self.copy_settings(&AFTER_OBJECTS).await;
        if self.options.skips_settings {
            return;
        }
        for resource in NOT_PORTABLE.into_iter().chain(["acl"]) {
            let reason = match Document::read(&self.source, resource).await {
                // The only grant of a private bucket is its owner's.
                Ok(acl) if resource == "acl" && acl.texts("/Grant").count() <= 1 => continue,
                Ok(document) if document.values.is_empty() => continue,
                Ok(_) => {
                    "it refers to accounts or services of the source; create it in O3, and then use --skip-settings"
                        .to_owned()
                }
                Err(error) => error.to_string(),
            };
            self.record(Outcome::Failed, &format!("{resource}: {reason}"));
        }
    }

    async fn copy_settings(&self, settings: &[(&'static str, Precedence)]) {
        if self.options.skips_settings {
            return;
        }
        for &(resource, precedence) in settings {
            let copied = async {
                let document = self.adapt(resource, Document::read(&self.source, resource).await?)?;
                self.write_setting(resource, &document, precedence).await
            };
            if let Err(error) = copied.await {
                self.record(Outcome::Failed, &format!("{resource}: {error}"));
            }
        }
    }

    fn adapt(&self, resource: &str, document: Document) -> Result<Document> {
        let mut text = document.text.clone();
        match (resource, &self.options.kms_key, document.texts("/KMSMasterKeyID").next()) {
            // The copies have their old times, so a rule could delete them before anyone has checked it.
            ("lifecycle", ..) => text = text.replace("<Status>Enabled</Status>", "<Status>Disabled</Status>"),
            ("encryption", Some(new), Some(old)) => {
                text = text.replace(&format!(">{}<", escape(old)), &format!(">{}<", escape(new)));
            }
            ("policy", ..) => {
                text = grant::split(&text)?.0;
                for end in ['"', '/', '\\'] {
                    let arn = |bucket: &Bucket| format!("\"arn:aws:s3:::{}{end}", bucket.name);
                    text = text.replace(&arn(&self.source), &arn(&self.target));
                }
            }
            _ => {}
        }
        let adapted = Document::parse(text)?;
        if resource == "lifecycle" && adapted.texts("/Status").any(|status| status != "Disabled") {
            return Err(Error::invalid("failed to disable its rules"));
        }
        Ok(adapted)
    }

    async fn target_setting(&self, resource: &'static str) -> Result<Document> {
        if self.target_kind == Kind::Absent {
            Ok(Document::default())
        } else {
            Document::read(&self.target, resource).await
        }
    }

    async fn write_setting(&self, resource: &'static str, document: &Document, precedence: Precedence) -> Result<()> {
        // SeaweedFS sends a document without values for a setting that was never made. Only a public access block
        // says something by that.
        if document.text.trim().is_empty() || document.values.is_empty() && resource != "publicAccessBlock" {
            return Ok(());
        }
        let (existing, grants) = match self.target_setting(resource).await? {
            policy if resource == "policy" => {
                let (rest, grants) = grant::split(&policy.text)?;
                (Document::parse(rest)?.values, grants)
            }
            other => (other.values, Vec::new()),
        };
        if existing == document.values {
            return Ok(());
        }
        if !existing.is_empty() && precedence == Precedence::Target {
            self.record(Outcome::Kept, &format!("{resource}: the target has its own"));
            return Ok(());
        }
        if self.may_write() {
            self.target.request(Method::PUT).query(resource, "").submit(&grant::add(&document.text, grants)?).await?;
        }
        self.record(if existing.is_empty() { Outcome::Copied } else { Outcome::Updated }, resource);
        if resource == "lifecycle" {
            self.record(Outcome::Warning, "lifecycle: the rules are copied disabled; enable them after the migration");
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn documents_are_equal_despite_order_spacing_and_defaults() {
        let values = |text: &str| Document::parse(text.to_owned()).unwrap().values;
        let tags = values("<R><T><K>a</K><V>&#34;</V></T><T><K>b</K><V>2</V></T></R>");
        assert_eq!(tags, values("<S> <T><V>2</V><K>b</K><E/></T> <T><K>a</K><V>&quot;</V><F>false</F></T></S>"));
        assert_ne!(tags, values("<R><T><K>b</K><V>&#34;</V></T><T><K>a</K><V>2</V></T></R>"));
        assert_eq!(values(r#"{"a": ["x", "y"], "b": ["z"]}"#), values(r#"{"b":"z","a":["y","x"]}"#));
        assert!(Document::parse("<a>".repeat(DEPTH_MAX + 1)).is_err());
    }
}
