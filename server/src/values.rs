//! Lists the settings by name, to compare and to print them.

use std::collections::BTreeMap;

use toml::{Table, Value};

use crate::{Error, Settings};

/// The text that replaces a secret.
const HIDDEN: &str = "<hidden>";

impl Settings {
    /// Returns the value of each setting that has one, by names such as `om.rpc_bind`. Secrets are hidden.
    ///
    /// # Errors
    /// Fails if a value has no form in TOML, such as a path that is not UTF-8.
    pub fn redacted_values(&self) -> Result<BTreeMap<String, Value>, Error> {
        let mut values = self.values()?;
        for (name, value) in &mut values {
            redact(value, name == "om.webhooks");
        }
        Ok(values)
    }

    /// Like [`Self::redacted_values`], but with the secrets.
    pub(crate) fn values(&self) -> Result<BTreeMap<String, Value>, Error> {
        let to_table = |settings: &Self| {
            Table::try_from(settings).map_err(|error| Error::Settings(format!("failed to list the settings: {error}")))
        };
        let mut values = BTreeMap::new();
        flatten("", to_table(self)?, &to_table(&Self::default())?, &mut values);
        Ok(values)
    }
}

/// Adds the settings of a section to `values`. A table that is empty by default is one setting, not a section.
fn flatten(prefix: &str, section: Table, defaults: &Table, values: &mut BTreeMap<String, Value>) {
    for (key, value) in section {
        match (value, defaults.get(&key)) {
            (Value::Table(inner), Some(Value::Table(defaults))) if !defaults.is_empty() => {
                flatten(&format!("{prefix}{key}."), inner, defaults, values);
            }
            (value, _) => drop(values.insert(format!("{prefix}{key}"), value)),
        }
    }
}

/// Hides tokens, passwords, and the parts of URLs that can hold them. The path of a webhook's URL is often a token.
fn redact(value: &mut Value, hides_path: bool) {
    match value {
        Value::Table(table) => {
            for (key, inner) in table.iter_mut() {
                match inner.is_str() && matches!(key.as_str(), "token" | "password") {
                    true => *inner = HIDDEN.into(),
                    false => redact(inner, hides_path),
                }
            }
        }
        Value::String(text) => {
            let Some((scheme, rest)) = text.split_once("://") else { return };
            let (authority, path) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
            let authority = authority.rsplit_once('@').map_or(authority.into(), |(_, host)| format!("{HIDDEN}@{host}"));
            let path = match path.split_once('?') {
                _ if hides_path && path.len() > 1 => format!("/{HIDDEN}"),
                Some((path, _)) => format!("{path}?{HIDDEN}"),
                None => path.to_owned(),
            };
            *text = format!("{scheme}://{authority}{path}");
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_inline_secret_is_listed() {
        let text = "
            s3.kms = 'https://kms:9600/kms?key=SECRET'
            s3.client.prefetch = 7
            [om.webhooks]
            short = 'https://user:SECRET@hooks/services/SECRET'
            bearer = { url = 'http://hooks:80/?SECRET', token = 'SECRET' }
            basic = { url = 'http://hooks/', user = 'bob', password = 'SECRET', password_file = 'file' }
            [om.kafka_topics]
            lake = { address = 'k:9092/events', user = 'bob', password = 'SECRET' }";
        let settings: Settings = ozone_common::config::parse("x".as_ref(), text).unwrap();
        assert_eq!(format!("{:?}", settings.values().unwrap()).matches("SECRET").count(), 7);
        let values = settings.redacted_values().unwrap();
        assert!(!format!("{values:?}").contains("SECRET"), "{values:?}");
        assert_eq!(values["s3.kms"].as_str(), Some("https://kms:9600/kms?<hidden>"));
        assert_eq!(values["om.webhooks"]["short"].as_str(), Some("https://<hidden>@hooks/<hidden>"));
        assert_eq!(values["om.webhooks"]["basic"]["password_file"].as_str(), Some("file"));
        assert_eq!(values["s3.client.prefetch"].as_integer(), Some(7));
    }
}
