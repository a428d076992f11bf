//! Writes `cluster.env`, the file that a shell sources to connect to the cluster.
//!
//! The file has plain `NAME=value` lines, so that other programs can parse it too, and a last line that exports the
//! variables. Only its owner can read it, because it contains the secret key.

use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use crate::Error;

/// The endpoints and credentials of a running cluster, as written to `cluster.env`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Access {
    /// The S3 endpoint, such as `http://127.0.0.1:9878`.
    pub s3_endpoint: String,
    /// The HTTPS endpoint for S3, if TLS is enabled.
    pub tls_endpoint: Option<String>,
    /// The path of the certificate that clients must trust, if the cluster uses its self-signed certificate.
    pub ca_bundle: Option<String>,
    /// The WebHDFS endpoint, such as `http://127.0.0.1:14000`.
    pub webhdfs_endpoint: String,
    /// The HDFS URI, such as `hdfs://127.0.0.1:8020`.
    pub hdfs_uri: String,
    /// The OFS URI, such as `ofs://127.0.0.1:8021`.
    pub ofs_uri: String,
    /// The `host:port` of each OM, separated by commas.
    pub om_address: String,
    /// The `host:port` of each SCM, separated by commas.
    pub scm_address: String,
    /// The access key of the user who started the cluster.
    pub access_key: String,
    /// The secret key that belongs to `access_key`.
    pub secret_key: String,
    /// The region for which clients sign S3 requests.
    pub region: String,
    /// The process ID of each role, such as `om=12 scm=13`.
    pub pids: String,
    /// The cluster's directory.
    pub data: String,
}

impl Access {
    fn variables(&self) -> Vec<(&'static str, String)> {
        let mut variables = vec![
            ("OZONE_S3_ENDPOINT", quoted(&self.s3_endpoint)),
            ("OZONE_WEBHDFS_ENDPOINT", quoted(&self.webhdfs_endpoint)),
            ("OZONE_HDFS_URI", quoted(&self.hdfs_uri)),
            ("OZONE_OFS_URI", quoted(&self.ofs_uri)),
            ("OZONE_OM_ADDRESS", quoted(&self.om_address)),
            ("OZONE_SCM_ADDRESS", quoted(&self.scm_address)),
            ("AWS_ACCESS_KEY_ID", quoted(&self.access_key)),
            ("AWS_SECRET_ACCESS_KEY", quoted(&self.secret_key)),
            ("AWS_REGION", quoted(&self.region)),
            ("OZONE_PIDS", format!("\"{}\"", self.pids)),
            ("OZONE_DATA", quoted(&self.data)),
        ];
        let of_tls = [("OZONE_S3_TLS_ENDPOINT", &self.tls_endpoint), ("AWS_CA_BUNDLE", &self.ca_bundle)];
        variables.extend(of_tls.into_iter().filter_map(|(name, value)| Some((name, quoted(value.as_ref()?)))));
        variables
    }

    fn render(&self) -> String {
        let variables = self.variables();
        let mut text: String = variables.iter().map(|(name, value)| format!("{name}={value}\n")).collect();
        text.push_str("export");
        for (name, _) in &variables {
            text.push(' ');
            text.push_str(name);
        }
        text.push('\n');
        text
    }

    /// Writes the file atomically, with mode 0600.
    pub(crate) fn save(&self, path: &Path) -> Result<(), Error> {
        replace(path, self.render().as_bytes()).map_err(Error::io("write", path))
    }
}

/// Atomically replaces `path` with a file that only its owner can read.
#[expect(clippy::disallowed_methods, reason = "the file must be created with mode 0600, which `Disk` does not support")]
pub(crate) fn replace(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let beside = path.with_extension("env.tmp");
    match std::fs::remove_file(&beside) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let mut file = std::fs::OpenOptions::new().write(true).create_new(true).mode(0o600).open(&beside)?;
    file.write_all(bytes)?;
    file.sync_all()?;
    std::fs::rename(&beside, path)
}

/// Quotes `value`, if necessary, so that a shell reads it as one word.
fn quoted(value: &str) -> String {
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || b"/:._-+@%".contains(&byte);
    match !value.is_empty() && value.bytes().all(plain) {
        true => value.to_owned(),
        false => format!("'{}'", value.replace('\'', r"'\''")),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn a_shell_reads_back_what_was_written() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("cluster.env");
        let access = Access {
            s3_endpoint: "http://127.0.0.1:9878".into(),
            tls_endpoint: Some("https://127.0.0.1:9879".into()),
            ca_bundle: Some("/tmp/a b/tls.pem".into()),
            webhdfs_endpoint: "http://127.0.0.1:14000".into(),
            hdfs_uri: "hdfs://127.0.0.1:8020".into(),
            ofs_uri: "ofs://127.0.0.1:8021".into(),
            om_address: "127.0.0.1:9862".into(),
            scm_address: "[::1]:9860".into(),
            access_key: "o'neil$HOME".into(),
            secret_key: "00ff".into(),
            region: "eu-1".into(),
            pids: "om=12 scm=13 dn1=14".into(),
            data: "/tmp/a b/`c`".into(),
        };
        access.save(&path).unwrap();
        access.save(&path).unwrap();
        assert_eq!(std::fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        assert!(std::fs::read_to_string(&path).unwrap().contains("\nOZONE_PIDS=\"om=12 scm=13 dn1=14\"\n"));
        // The inner shell sees the variables only if they were exported.
        let script = format!(
            ". '{}'; sh -c 'printf \"%s\\n\" \"$OZONE_S3_ENDPOINT\" \"$OZONE_OM_ADDRESS\" \"$OZONE_SCM_ADDRESS\" \
             \"$AWS_ACCESS_KEY_ID\" \"$AWS_SECRET_ACCESS_KEY\" \"$AWS_REGION\" \"$OZONE_PIDS\" \"$OZONE_DATA\" \
             \"$OZONE_S3_TLS_ENDPOINT\" \"$AWS_CA_BUNDLE\" \"$OZONE_WEBHDFS_ENDPOINT\" \"$OZONE_HDFS_URI\" \"$OZONE_OFS_URI\"'",
            path.display()
        );
        let output = std::process::Command::new("sh").args(["-euc", &script]).output().unwrap();
        let told = String::from_utf8(output.stdout).unwrap();
        let expected = [
            &access.s3_endpoint,
            &access.om_address,
            &access.scm_address,
            &access.access_key,
            &access.secret_key,
            &access.region,
            &access.pids,
            &access.data,
            access.tls_endpoint.as_ref().unwrap(),
            access.ca_bundle.as_ref().unwrap(),
            &access.webhdfs_endpoint,
            &access.hdfs_uri,
            &access.ofs_uri,
        ];
        assert_eq!(told.lines().collect::<Vec<_>>(), expected, "{}", String::from_utf8_lossy(&output.stderr));
    }
}
