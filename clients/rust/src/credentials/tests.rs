//! Tests the order of the credential sources and their errors, with real files.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;

use ozone_common::delegation::encode_credentials;
use ozone_common::peer::write_private;
use tempfile::TempDir;

use super::*;

const CREDENTIALS: &str = "\u{feff}# keys\r\n[default]\r\naws_access_key_id=default\r\naws_secret_access_key = s\r\n\
    [Work]\nAWS_ACCESS_KEY_ID = work\naws_secret_access_key = a#b;c=d:[e]\n\
    [temporary]\naws_access_key_id = ASIA\naws_secret_access_key = s\naws_session_token = t\n\
    [half]\naws_access_key_id = half\n[role]\naws_access_key_id = r\naws_secret_access_key = s\n";
const CONFIG: &str = "[profile Work]\naws_access_key_id = shadowed\naws_secret_access_key = s\n\
    [profile nested]\naws_access_key_id = nested\ns3 =\n  aws_access_key_id = inner\naws_secret_access_key = s\n\
    [profile role]\nrole_arn = arn:aws:iam:::role/any\n[profile sso]\nsso_session = a\n\
    [bare]\naws_access_key_id = bare\naws_secret_access_key = s\n";

fn token(kind: &str, identifier: &'static str) -> Token {
    Token { identifier: identifier.into(), password: "pw".into(), kind: kind.into(), service: String::new() }
}

fn home() -> TempDir {
    let home = tempfile::tempdir().unwrap();
    std::fs::create_dir(home.path().join(".aws")).unwrap();
    let tokens = encode_credentials(&[token("YARN_AM_RM_TOKEN", "yarn"), token("WEBHDFS delegation", "file")]);
    let files = [(".aws/credentials", CREDENTIALS.as_bytes()), (".aws/config", CONFIG.as_bytes()), ("tokens", &tokens)];
    for (name, contents) in files {
        write_private(&home.path().join(name), contents).unwrap();
    }
    home
}

/// Loads a credential with variables of the form `NAME=VALUE`, in which `~` stands for the home directory.
fn load(home: &TempDir, variables: &str) -> String {
    let variables = format!("HOME=~ {variables}").replace('~', home.path().to_str().unwrap());
    match Sources::from_variables(variables.split_whitespace().filter_map(|pair| pair.split_once('='))).load() {
        Ok(Loaded { credential: UserCredential { method, id, secret }, .. }) => {
            format!("{method:?} {} {}", id.escape_ascii(), secret.escape_ascii())
        }
        Err(error) => error.message,
    }
}

#[test]
fn uses_the_first_source_that_is_present_and_never_skips_an_invalid_one() {
    let home = home();
    let keys = "AWS_ACCESS_KEY_ID=a AWS_SECRET_ACCESS_KEY=b";
    let session = SavedSession::DelegationToken(token("", "login"));
    session.write(&home.path().join(".config/ozone/session")).unwrap();
    for (variables, expected) in [
        (format!("{keys} AWS_PROFILE=Work").as_str(), "AccessKey a b"),
        (format!("{keys} AWS_SESSION_TOKEN=c").as_str(), "Session c b"),
        (format!("{keys} AWS_SESSION_TOKEN=").as_str(), "AccessKey a b"),
        ("AWS_ACCESS_KEY_ID=a", "AWS_SECRET_ACCESS_KEY is missing"),
        ("AWS_SESSION_TOKEN=c", "AWS_ACCESS_KEY_ID is missing"),
        ("AWS_PROFILE=Work HADOOP_TOKEN_FILE_LOCATION=~/tokens", "AccessKey work a#b;c=d:[e]"),
        ("AWS_PROFILE=temporary", "Session t s"),
        ("AWS_PROFILE=nested", "AccessKey nested s"),
        ("AWS_PROFILE=Work AWS_SHARED_CREDENTIALS_FILE=~/none", "AccessKey shadowed s"),
        ("AWS_PROFILE=half", "AWS_SECRET_ACCESS_KEY is missing"),
        ("AWS_PROFILE=role", "has `role_arn`"),
        ("AWS_PROFILE=sso", "no profile `sso` with `aws_access_key_id`"),
        ("AWS_PROFILE=bare", "no profile `bare`"),
        ("AWS_PROFILE=work", "no profile `work`"),
        ("HADOOP_TOKEN_FILE_LOCATION=~/tokens", "DelegationToken file pw"),
        ("HADOOP_TOKEN_FILE_LOCATION=~/none", "cannot read a delegation token"),
        ("HADOOP_TOKEN_FILE_LOCATION=~/.aws/config", "not a credentials file"),
        ("", "DelegationToken login pw"),
        ("OZONE_SESSION_FILE=~/.aws/credentials", "the file is incomplete"),
        ("XDG_CONFIG_HOME=~/other", "AccessKey default s"),
        ("HOME=~/none", "no credentials were found"),
    ] {
        let actual = load(&home, variables);
        assert!(actual.contains(expected), "{variables}: {actual}");
    }
}

#[test]
fn session_file_is_private_and_is_a_valid_credentials_file() {
    let home = home();
    let path = home.path().join("new/session");
    let session =
        |token: &str| SavedSession::Sts { access_key: "A".into(), secret_key: "s".into(), token: token.into() };
    session("t").write(&path).unwrap();
    assert!(session("t\ncredential_process = x").write(&path).is_err());
    assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    assert_eq!(load(&home, "OZONE_SESSION_FILE=~/new/session"), "Session t s");
    assert_eq!(load(&home, "AWS_SHARED_CREDENTIALS_FILE=~/new/session"), "Session t s");
    std::fs::set_permissions(&path, Permissions::from_mode(0o644)).unwrap();
    assert!(load(&home, "OZONE_SESSION_FILE=~/new/session").contains("other users have access"));
}
