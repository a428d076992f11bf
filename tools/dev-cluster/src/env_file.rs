//! Writes `cluster.env`, the file that a shell sources to connect to the cluster.
//!
//! The file has plain `NAME=value` lines, so that other programs can parse it too, and a last line that exports the
//! variables. Only its owner can read it, because it contains the secret key.
//!
//! The last line also sources `path.sh`, which puts the program on the `PATH`. That is a file of its own because a
//! parser would take `PATH=DIR:$PATH` literally.

use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use crate::Error;

/// The name of the script in the cluster's directory that extends the `PATH`.
const PATH_SCRIPT: &str = "path.sh";

/// The endpoints and credentials of a running cluster, as written to `cluster.env`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ConnectionInfo {
    /// The S3 endpoint, such as `http://127.0.0.1:9878`.
    pub s3_endpoint: String,
    /// The HTTPS endpoint for S3, if TLS is enabled.
    pub tls_endpoint: Option<String>,
    /// The path of the certificate that clients must trust, if the cluster uses its self-signed certificate.
    pub ca_bundle: Option<String>,
    /// The WebHDFS endpoint, such as `http://127.0.0.1:14000`.
    pub webhdfs_endpoint: String,
    /// The HTTPS endpoint for WebHDFS, if TLS is enabled.
    pub webhdfs_tls_endpoint: Option<String>,
    /// The address of the web console, such as `http://127.0.0.1:9888`.
    pub console_endpoint: String,
    /// The certificate directory of the admin, in a secure cluster.
    pub certificates: Option<String>,
    /// The file with the roots that native clients must trust, in a secure cluster.
    pub ca_file: Option<String>,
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

impl ConnectionInfo {
    fn variables(&self) -> Vec<(&'static str, String)> {
        let mut variables = vec![
            ("OZONE_S3_ENDPOINT", shell_quote(&self.s3_endpoint)),
            ("OZONE_WEBHDFS_ENDPOINT", shell_quote(&self.webhdfs_endpoint)),
            ("OZONE_CONSOLE_ENDPOINT", shell_quote(&self.console_endpoint)),
            ("OZONE_HDFS_URI", shell_quote(&self.hdfs_uri)),
            ("OZONE_OFS_URI", shell_quote(&self.ofs_uri)),
            ("OZONE_OM_ADDRESS", shell_quote(&self.om_address)),
            ("OZONE_SCM_ADDRESS", shell_quote(&self.scm_address)),
            ("AWS_ACCESS_KEY_ID", shell_quote(&self.access_key)),
            ("AWS_SECRET_ACCESS_KEY", shell_quote(&self.secret_key)),
            ("AWS_REGION", shell_quote(&self.region)),
            // boto3 and version 1 of the AWS CLI read only this name.
            ("AWS_DEFAULT_REGION", shell_quote(&self.region)),
            ("OZONE_PIDS", format!("\"{}\"", self.pids)),
            ("OZONE_DATA", shell_quote(&self.data)),
        ];
        let tls_variables = [
            ("OZONE_S3_TLS_ENDPOINT", &self.tls_endpoint),
            ("OZONE_WEBHDFS_TLS_ENDPOINT", &self.webhdfs_tls_endpoint),
            ("AWS_CA_BUNDLE", &self.ca_bundle),
            ("OZONE_CERTIFICATES", &self.certificates),
            ("OZONE_CA_FILE", &self.ca_file),
        ];
        variables
            .extend(tls_variables.into_iter().filter_map(|(name, value)| Some((name, shell_quote(value.as_ref()?)))));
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
        // The shell may have sourced the file of a secure cluster before.
        if self.certificates.is_none() {
            text.push_str("; unset OZONE_CERTIFICATES OZONE_CA_FILE");
        }
        // A copy of the file may be sourced on another machine.
        text + &format!("; [ ! -r \"$OZONE_DATA/{PATH_SCRIPT}\" ] || . \"$OZONE_DATA/{PATH_SCRIPT}\"\n")
    }

    /// Writes the file atomically, with mode 0600. `program` is the path of `ozone`.
    pub(crate) fn save(&self, path: &Path, program: &Path) -> Result<(), Error> {
        // ORDER: scripts wait for `cluster.env`, so it is written last.
        let script = Path::new(&self.data).join(PATH_SCRIPT);
        write_private_file(&script, path_script(program).as_bytes()).map_err(Error::io("write", &script))?;
        write_private_file(path, self.render().as_bytes()).map_err(Error::io("write", path))
    }
}

/// Returns shell code that puts the program's directory first on the `PATH`, unless `ozone` already is that program.
fn path_script(program: &Path) -> String {
    // The `PATH` cannot name a directory that has a colon.
    let Some(directory) = program.parent().and_then(Path::to_str).filter(|text| !text.contains(':')) else {
        return String::new();
    };
    let directory = shell_quote(directory);
    format!("[ \"$(command -v ozone)\" -ef {directory}/ozone ] || export PATH={directory}:\"$PATH\"\n")
}

/// Atomically replaces `path` with a file that only its owner can read.
#[expect(clippy::disallowed_methods, reason = "the file must be created with mode 0600, which `Disk` does not support")]
pub(crate) fn write_private_file(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let temporary = path.with_extension("env.tmp");
    match std::fs::remove_file(&temporary) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let mut file = std::fs::OpenOptions::new().write(true).create_new(true).mode(0o600).open(&temporary)?;
    file.write_all(bytes)?;
    file.sync_all()?;
    std::fs::rename(&temporary, path)
}

/// Quotes `value`, if necessary, so that a shell reads it as one word.
fn shell_quote(value: &str) -> String {
    let is_safe = |byte: u8| byte.is_ascii_alphanumeric() || b"/:._-+@%".contains(&byte);
    match !value.is_empty() && value.bytes().all(is_safe) {
        true => value.to_owned(),
        false => format!("'{}'", value.replace('\'', r"'\''")),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn shell_can_source_the_env_file() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("cluster.env");
        let data = tempfile::TempDir::with_prefix("a b=`c`'").unwrap();
        let program = data.path().join("ozone");
        std::os::unix::fs::symlink("/bin/sh", &program).unwrap();
        let info = ConnectionInfo {
            s3_endpoint: "http://127.0.0.1:9878".into(),
            tls_endpoint: Some("https://127.0.0.1:9879".into()),
            ca_bundle: Some("/tmp/a b/tls.pem".into()),
            webhdfs_endpoint: "http://127.0.0.1:14000".into(),
            webhdfs_tls_endpoint: None,
            console_endpoint: "http://127.0.0.1:9888".into(),
            certificates: None,
            ca_file: None,
            hdfs_uri: "hdfs://127.0.0.1:8020".into(),
            ofs_uri: "ofs://127.0.0.1:8021".into(),
            om_address: "127.0.0.1:9862".into(),
            scm_address: "[::1]:9860".into(),
            access_key: "o'neil$HOME".into(),
            secret_key: "00ff".into(),
            region: "eu-1".into(),
            pids: "om=12 scm=13 dn1=14".into(),
            data: data.path().to_str().unwrap().into(),
        };
        info.save(&path, &program).unwrap();
        info.save(&path, &program).unwrap();
        assert_eq!(std::fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        assert!(std::fs::read_to_string(&path).unwrap().contains("\nOZONE_PIDS=\"om=12 scm=13 dn1=14\"\n"));
        let after_secure = format!("OZONE_CERTIFICATES=a; . '{}'; [ -z \"$OZONE_CERTIFICATES\" ]", path.display());
        assert!(std::process::Command::new("sh").args(["-c", &after_secure]).status().unwrap().success());
        // The inner shell sees the variables only if they were exported.
        let script = format!(
            ". '{}'; sh -c 'printf \"%s\\n\" \"$OZONE_S3_ENDPOINT\" \"$OZONE_OM_ADDRESS\" \"$OZONE_SCM_ADDRESS\" \
             \"$AWS_ACCESS_KEY_ID\" \"$AWS_SECRET_ACCESS_KEY\" \"$AWS_REGION\" \"$OZONE_PIDS\" \"$OZONE_DATA\" \
             \"$OZONE_S3_TLS_ENDPOINT\" \"$AWS_CA_BUNDLE\" \"$OZONE_WEBHDFS_ENDPOINT\" \"$OZONE_HDFS_URI\" \
             \"$OZONE_OFS_URI\" \"$AWS_DEFAULT_REGION\"'",
            path.display()
        );
        let output = std::process::Command::new("sh").args(["-euc", &script]).output().unwrap();
        let stdout = String::from_utf8(output.stdout).unwrap();
        let expected = [
            &info.s3_endpoint,
            &info.om_address,
            &info.scm_address,
            &info.access_key,
            &info.secret_key,
            &info.region,
            &info.pids,
            &info.data,
            info.tls_endpoint.as_ref().unwrap(),
            info.ca_bundle.as_ref().unwrap(),
            &info.webhdfs_endpoint,
            &info.hdfs_uri,
            &info.ofs_uri,
            &info.region,
        ];
        assert_eq!(stdout.lines().collect::<Vec<_>>(), expected, "{}", String::from_utf8_lossy(&output.stderr));

        let path_after_sourcing_twice = || {
            let mut shell = std::process::Command::new("/bin/sh");
            shell.args(["-euc", r#". "$0"; . "$0"; printf %s "$PATH""#]).arg(&path).env("PATH", "/other");
            String::from_utf8(shell.output().unwrap().stdout).unwrap()
        };
        assert_eq!(path_after_sourcing_twice(), format!("{}:/other", info.data));
        assert!(!info.render().lines().last().unwrap().contains('='), "parsers take such a line for a variable");
        data.close().unwrap();
        assert_eq!(path_after_sourcing_twice(), "/other");
    }
}
