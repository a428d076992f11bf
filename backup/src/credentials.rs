//! Reads the credentials of an S3 target from `backup.s3_credentials_file`.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use object_store::CredentialProvider;
use object_store::aws::AwsCredential;
use ozone_common::peer::read_private;
use ozone_common::{Error, Result};
use tokio::sync::Mutex;

use crate::blocking;
use crate::s3::SETTINGS_FILE_BYTES_MAX;

const SETTING: &str = "backup.s3_credentials_file";
const KEY_ID: &str = "aws_access_key_id";
const SECRET_KEY: &str = "aws_secret_access_key";
const TOKEN: &str = "aws_session_token";

/// A file that is read again for each request, because temporary credentials may be replaced during a backup.
#[derive(Debug)]
pub(crate) struct CredentialsFile {
    path: PathBuf,
    /// The last valid contents. They apply while another program rewrites the file.
    last: Mutex<Arc<AwsCredential>>,
}

impl CredentialsFile {
    /// Reads the file. Also returns a warning if it has lines that are ignored. Blocks on disk I/O.
    pub(crate) fn open(path: &Path) -> Result<(Self, Option<String>)> {
        let text = read(path)?;
        Ok((Self { path: path.to_owned(), last: Mutex::new(Arc::new(parse(&text)?)) }, ignored_lines(&text)))
    }
}

#[async_trait::async_trait]
impl CredentialProvider for CredentialsFile {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        let path = self.path.clone();
        let current = blocking(move || parse(&read(&path)?)).await;
        let mut last = self.last.lock().await;
        match current {
            Ok(credential) => *last = Arc::new(credential),
            Err(error) => tracing::warn!(%error, "failed to read the S3 credentials again; using the previous ones"),
        }
        Ok(last.clone())
    }
}

fn read(path: &Path) -> Result<String> {
    read_private(path, SETTINGS_FILE_BYTES_MAX).map_err(|error| Error::invalid(format!("{SETTING}: {error}")))
}

/// Returns the value of `line` if it has the form `name = value`.
fn value<'a>(line: &'a str, name: &str) -> Option<&'a str> {
    let (key, value) = line.split_once('=')?;
    key.trim().eq_ignore_ascii_case(name).then(|| value.trim().trim_matches(['"', '\'']))
}

/// Returns the value of the only line `name = value`.
fn required(text: &str, name: &str) -> Result<String> {
    let mut values = text.lines().filter_map(|line| value(line, name));
    match (values.next(), values.next()) {
        (Some(value), None) if !value.is_empty() && value.bytes().all(|byte| byte.is_ascii_graphic()) => {
            Ok(value.to_owned())
        }
        _ => Err(Error::invalid(format!("{SETTING} must have exactly one line `{name} = VALUE`"))),
    }
}

fn parse(text: &str) -> Result<AwsCredential> {
    let has_token = text.lines().filter_map(|line| value(line, TOKEN)).any(|token| !token.is_empty());
    Ok(AwsCredential {
        key_id: required(text, KEY_ID)?,
        secret_key: required(text, SECRET_KEY)?,
        token: has_token.then(|| required(text, TOKEN)).transpose()?,
    })
}

/// Returns a warning about the lines that are neither a credential, a comment nor a section's name. It gives only their
/// numbers, because such a line may be a part of a secret.
fn ignored_lines(text: &str) -> Option<String> {
    let is_ignored = |line: &str| {
        let is_credential = [KEY_ID, SECRET_KEY, TOKEN].iter().any(|name| value(line, name).is_some());
        !(is_credential || line.is_empty() || line.starts_with(['#', ';', '[']))
    };
    let mut ignored = (1..).zip(text.lines()).filter(|(_, line): &(usize, &str)| is_ignored(line.trim()));
    let first = ignored.next()?.0;
    let lines = match ignored.count() {
        0 => format!("line {first}"),
        more => format!("line {first} and {more} more"),
    };
    Some(format!("ignoring {lines} of {SETTING}, which may only set {KEY_ID}, {SECRET_KEY} and {TOKEN}"))
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    const KEYS: &str = "aws_access_key_id = a\naws_secret_access_key = s\n";

    #[test]
    fn a_credential_must_occur_exactly_once() {
        for (text, expected) in [
            ("[default]\r\naws_access_key_id = a=b\r\n", Some("a=b")),
            ("AWS_ACCESS_KEY_ID=\"a\"", Some("a")),
            ("# aws_access_key_id = a", None),
            ("aws_access_key_id =", None),
            ("aws_access_key_id = a # mine", None),
            ("[a]\naws_access_key_id = a\n[b]\naws_access_key_id = b", None),
        ] {
            assert_eq!(required(text, KEY_ID).ok().as_deref(), expected, "{text}");
        }
    }

    #[test]
    fn the_token_is_optional_and_other_lines_cause_a_warning() {
        for (rest, token, ignored) in [
            ("\n # comment\n; comment\naws_session_token =", Ok(None), None),
            ("AWS_SESSION_TOKEN=t==", Ok(Some("t==")), None),
            ("aws_session_token = t\naws_session_token = u", Err(()), None),
            ("session_token = t", Ok(None), Some("line 3 of")),
            ("aws_session_token = t\nwrapped\nregion = r", Ok(Some("t")), Some("line 4 and 1 more of")),
        ] {
            let text = format!("{KEYS}{rest}");
            let parsed = parse(&text).map(|credential| credential.token).map_err(drop);
            assert_eq!(parsed, token.map(|token| token.map(str::to_owned)), "{rest}");
            let warning = ignored_lines(&text);
            assert_eq!(warning.is_some(), ignored.is_some(), "{rest}");
            assert!(warning.zip(ignored).is_none_or(|(warning, lines)| warning.contains(lines)), "{rest}");
        }
    }

    #[tokio::test]
    async fn each_request_uses_the_last_valid_contents() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("keys");
        let replace = |text: &str| {
            let mut file = tempfile::NamedTempFile::new_in(directory.path()).unwrap();
            file.write_all(text.as_bytes()).unwrap();
            file.persist(&path).unwrap();
        };
        replace(KEYS);
        let (file, _) = CredentialsFile::open(&path).unwrap();
        for (text, token) in
            [(format!("{KEYS}{TOKEN}=1"), "1"), (String::new(), "1"), (format!("{KEYS}{TOKEN}=2"), "2")]
        {
            replace(&text);
            assert_eq!(file.get_credential().await.unwrap().token.as_deref(), Some(token));
        }
    }
}
