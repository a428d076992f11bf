//! Tests Kerberos and the protection levels of Hadoop RPC and data transfer against a real KDC.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use std::{env, fs};

use ozone_gssapi::{ClientCredentials, Context, Initiator, Mechanism};
use ozone_integration_tests::{Cluster, Kdc, Options, eventually, root, run, wait_until_ok};

use crate::hadoop_rpc::{context, field, frame};

const SERVICE: &str = "nn/localhost@O3.TEST";
const SASL_CALL: i8 = -33;

fn keytab_path(cluster: &Cluster) -> PathBuf {
    cluster.scratch().join("gateway.keytab")
}

/// Prepares a cluster whose filesystem gateway accepts only tickets of `kdc` and tokens.
fn kerberized(kdc: &Kdc, options: Options) -> Cluster {
    let mut cluster = Cluster::unstarted(options);
    fs::copy(kdc.keytab("gateway", &[SERVICE, "HTTP/localhost"]), keytab_path(&cluster)).unwrap();
    cluster.set_variables(kdc.environment());
    cluster.set("fs.simple_auth_networks=[]".into());
    cluster.set(format!("fs.kerberos.keytab={}", keytab_path(&cluster).display()));
    cluster.set(format!("fs.kerberos.principal={SERVICE}"));
    cluster
}

/// Waits for a denial in the audit log that has the client's address and contains all of `texts`.
fn expect_denial(cluster: &Cluster, texts: &[&str]) {
    wait_until_ok(Duration::from_secs(60), &format!("the audit log has a denial with {texts:?}"), || {
        let files = fs::read_dir(cluster.data().join("log")).unwrap().map(|entry| entry.unwrap().path());
        let files = files.filter(|path| path.to_string_lossy().ends_with("audit.log"));
        let log: String = files.map(|path| fs::read_to_string(path).unwrap()).collect();
        let matches = |line: &str| ["deny", "127.0.0."].iter().chain(texts).all(|text| line.contains(text));
        if log.lines().any(matches) { Ok(()) } else { Err(log) }
    });
}

/// Starts a second gateway that requires `privacy`, and returns its `hdfs://` URI.
fn start_strict_gateway(cluster: &mut Cluster) -> String {
    let port: u16 = cluster.variable("OZONE_HDFS_URI").rsplit(':').next().unwrap().parse().unwrap();
    let address = |offset: u16| format!("127.0.0.3:{}", port + offset);
    let mut command = cluster.command_of("httpfs");
    for (setting, offset) in ["rpc_bind", "ofs_bind", "data_bind", "http_bind", "bind", "tls_bind"].into_iter().zip(0..)
    {
        command.arg("--set").arg(format!("fs.{setting}={}", address(offset)));
    }
    command.args(["--set=fs.rpc_protection=privacy", "--set=fs.data_transfer_protection=privacy"]);
    cluster.spawn_role("strict", command);
    eventually("the gateway listens", || TcpStream::connect(address(3)).ok());
    format!("hdfs://{}", address(0))
}

#[test]
fn hadoop_uses_tickets_tokens_and_proxy_users_at_every_level() {
    let kdc = Kdc::start();
    let mut cluster = kerberized(&kdc, Options::processes());
    cluster.set("fs.proxy_users.hive.hosts=127.0.0.0/8".into());
    cluster.set("fs.proxy_users.hive.users=bob".into());
    cluster.launch();
    let strict = start_strict_gateway(&mut cluster);
    let ofs = cluster.variable("OZONE_OFS_URI");
    let mut client = Command::new(root().join("scripts/hadoop-client.sh"));
    client.arg("-XX:TieredStopAtLevel=1").arg(format!("-Djava.security.krb5.conf={}", kdc.config().display()));
    client.arg("Secured").arg(kdc.keytab("services", &["hive/localhost", "yarn/localhost"]));
    client.args([strict.as_str(), cluster.variable("OZONE_HDFS_URI"), &format!("{ofs}/s3v/hdfs")]);
    client.arg(ofs.replace("ofs://", "o3fs://hdfs.s3v."));
    run(client.env("KRB5CCNAME", kdc.kinit("alice")).envs(kdc.environment()));
    let denials: [&[&str]; 5] = [
        &["hive/localhost@O3.TEST", "not allowed to impersonate carol"],
        &["alice@O3.TEST", "no common protection level (fs.rpc_protection: privacy)"],
        &["no usable credentials, or no common protection level"],
        &["the gateway requires dfs.data.transfer.protection=privacy"],
        &["the gateway accepts dfs.data.transfer.protection=privacy", "No common protection layer"],
    ];
    for texts in denials {
        expect_denial(&cluster, texts);
    }
}

#[test]
fn gateway_does_not_start_without_a_usable_keytab() {
    let kdc = Kdc::start();
    let cluster = kerberized(&kdc, Options::default());
    let keytab = keytab_path(&cluster);
    let expect_failure = |cause: &str| {
        let output = cluster.start_command().output().unwrap();
        let text = format!("{}{}", String::from_utf8_lossy(&output.stderr), cluster.logs());
        assert!(!output.status.success() && text.contains(cause), "{cause}: {text}");
    };
    fs::copy(kdc.keytab("other", &["dn/localhost"]), &keytab).unwrap();
    expect_failure("No key table entry found for nn/localhost@O3.TEST");
    fs::set_permissions(&keytab, fs::Permissions::from_mode(0o200)).unwrap();
    expect_failure("gateway.keytab: Permission denied");
    fs::remove_file(&keytab).unwrap();
    expect_failure("gateway.keytab: No such file");
}

/// A Hadoop RPC connection on which the test performs SASL itself.
struct SaslClient(TcpStream);

impl SaslClient {
    fn connect(cluster: &Cluster) -> Self {
        let mut stream = TcpStream::connect(cluster.variable("OZONE_HDFS_URI").trim_start_matches("hdfs://")).unwrap();
        stream.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
        stream.write_all(b"hrpc\x09\0\xdf").unwrap();
        Self(stream)
    }

    /// Returns the response to `bytes`, or `None` if the gateway closes the connection.
    fn exchange(&mut self, bytes: &[u8]) -> Option<Vec<u8>> {
        self.0.write_all(bytes).unwrap();
        let mut length = [0; 4];
        if self.0.read(&mut length[..1]).unwrap() == 0 {
            return None;
        }
        self.0.read_exact(&mut length[1..]).unwrap();
        let mut response = vec![0; u32::from_be_bytes(length) as usize];
        self.0.read_exact(&mut response).unwrap();
        Some(response)
    }

    fn initiate(&mut self, ticket: &[u8]) -> Vec<u8> {
        let method = field(4, &[field(1, b"KERBEROS"), field(2, b"GSSAPI")].concat());
        self.exchange(&frame(SASL_CALL, &[[vec![0x10, 2], field(3, ticket), method].concat()])).unwrap()
    }

    /// Authenticates, and chooses `privacy`.
    fn login(cluster: &Cluster, credentials: &ClientCredentials) -> (Self, Context) {
        let (mut client, (initiator, ticket)) =
            (Self::connect(cluster), Initiator::start(Mechanism::Kerberos, SERVICE, credentials).unwrap());
        let mut context = initiator.finish(&token_of(&client.initiate(&ticket))).unwrap();
        let offer = token_of(&client.exchange(&sasl_frame(4, &[])).unwrap());
        assert_eq!(context.unwrap(&offer).unwrap().data, [7, 1, 0, 0]);
        let success = client.exchange(&sasl_frame(4, &context.wrap(&[4, 1, 0, 0], false).unwrap())).unwrap();
        assert!(success.ends_with(&[2, 0x10, 0]), "{}", String::from_utf8_lossy(&success));
        (client, context)
    }
}

fn sasl_frame(state: u8, token: &[u8]) -> Vec<u8> {
    frame(SASL_CALL, &[[vec![0x10, state], field(3, token)].concat()])
}

/// Returns the token of a SASL response, whose only other field is its state.
fn token_of(response: &[u8]) -> Vec<u8> {
    let skip_varint = |bytes: &[u8]| bytes.iter().position(|byte| *byte < 0x80).unwrap() + 1;
    let message = &response[1 + usize::from(response[0])..];
    let [0x10, _, 0x1a, token @ ..] = &message[skip_varint(message)..] else {
        panic!("no token: {}", String::from_utf8_lossy(response));
    };
    token[skip_varint(token)..].to_vec()
}

/// Makes the Kerberos library believe that the KDC's clock is ahead, by editing the header of a ticket cache.
fn set_clock_offset(cache: &Path, seconds: u32) {
    let mut bytes = fs::read(cache).unwrap();
    assert_eq!(bytes[..8], [5, 4, 0, 12, 0, 1, 0, 8]);
    bytes[8..12].copy_from_slice(&seconds.to_be_bytes());
    fs::write(cache, bytes).unwrap();
}

#[test]
fn gateway_refuses_bad_tickets_and_unprotected_messages() {
    // The Kerberos library finds its settings only through the environment, so the test runs in a process of its own.
    if env::var_os("OZONE_TEST_CHILD").is_none() {
        let directory = tempfile::tempdir().unwrap();
        let mut child = Command::new(env::current_exe().unwrap());
        child.args(["--exact", "kerberos::gateway_refuses_bad_tickets_and_unprotected_messages"]);
        child.env("OZONE_TEST_CHILD", "1").env("KRB5_CONFIG", directory.path().join("krb5.conf"));
        assert!(run(&mut child).contains("1 passed"));
        return;
    }
    let (kdc, foreign) = (Kdc::start(), Kdc::start_realm("OTHER.TEST"));
    let configs = [&kdc, &foreign].map(|kdc| fs::read(kdc.config()).unwrap());
    fs::write(env::var_os("KRB5_CONFIG").unwrap(), configs.concat()).unwrap();
    let mut cluster = kerberized(&kdc, Options::default());
    cluster.set("fs.kerberos.auth_to_local=[\"RULE:[1:$1@$0](.*@O3.TEST)s/@.*//\"]".into());
    cluster.launch();

    let ticket = |cache: &Path, service: &str| {
        Initiator::start(Mechanism::Kerberos, service, &ClientCredentials::Cache(cache.into())).unwrap().1
    };
    let alice = kdc.kinit("alice");
    let used = ticket(&alice, SERVICE);
    token_of(&SaslClient::connect(&cluster).initiate(&used));
    let other_service = ticket(&alice, "HTTP/localhost@O3.TEST");
    set_clock_offset(&alice, 3600);
    foreign.keytab("gateway", &["nn/localhost"]);
    for (token, cause) in [
        (used, "replay"),
        (other_service, "Cannot decrypt ticket for HTTP/localhost@O3.TEST"),
        (ticket(&alice, SERVICE), "Clock skew too great"),
        (ticket(&foreign.kinit("alice"), "nn/localhost@OTHER.TEST"), "ticket for nn/localhost@OTHER.TEST"),
        (ticket(&kdc.kinit("alice/admin"), SERVICE), "no auth_to_local rule matches `alice/admin@O3.TEST`"),
        (b"NTLMSSP".to_vec(), "the client sent no Kerberos ticket"),
        (b"\x60\x01x".to_vec(), "the ticket was refused: Invalid token"),
    ] {
        let response = SaslClient::connect(&cluster).initiate(&token);
        let response = String::from_utf8_lossy(&response);
        assert!(response.contains("AccessControlException") && response.contains(cause), "{cause}: {response}");
        expect_denial(&cluster, &[cause]);
    }

    // The gateway answers a second connection context with an error, which shows that it has read the first.
    let bob = ClientCredentials::Keytab { path: kdc.keytab("bob", &["bob"]), principal: "bob@O3.TEST".into() };
    let twice = context(b"bob@O3.TEST").repeat(2);
    let expect_answer = || {
        let (mut client, mut layer) = SaslClient::login(&cluster, &bob);
        let response = client.exchange(&sasl_frame(5, &layer.wrap(&twice, true).unwrap())).unwrap();
        let response = layer.unwrap(&token_of(&response)).unwrap();
        assert!(response.encrypted && String::from_utf8_lossy(&response.data).contains("already received"));
    };
    expect_answer();
    let attacks: [fn(&mut Context, &[u8]) -> Vec<u8>; 4] = [
        |_, frames| frames[..frames.len() / 2].to_vec(),
        |layer, frames| sasl_frame(5, &layer.wrap(frames, false).unwrap()),
        |layer, frames| sasl_frame(5, &[layer.wrap(frames, true).unwrap(), vec![0]].concat()),
        |layer, frames| sasl_frame(5, &layer.wrap(frames, true).and_then(|_| layer.wrap(frames, true)).unwrap()),
    ];
    for (attack, name) in attacks.into_iter().zip(["unwrapped", "unencrypted", "altered", "out of sequence"]) {
        let (mut client, mut layer) = SaslClient::login(&cluster, &bob);
        assert_eq!(client.exchange(&attack(&mut layer, &twice)), None, "{name}");
    }

    // A new key of the service needs a new keytab, but no restart.
    let renewed = kdc.keytab("gateway", &[SERVICE]);
    let carol = kdc.kinit("carol");
    let response = SaslClient::connect(&cluster).initiate(&ticket(&carol, SERVICE));
    assert!(String::from_utf8_lossy(&response).contains("Cannot find key for nn/localhost@O3.TEST"));
    fs::write(keytab_path(&cluster), fs::read(renewed).unwrap()).unwrap();
    SaslClient::login(&cluster, &ClientCredentials::Cache(carol));
    expect_answer();
}
