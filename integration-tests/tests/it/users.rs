//! Tests ordinary users of a cluster with certificates: their credentials, `ozone login`, and what belongs to them.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD as BASE64;
use object_store::ObjectStoreExt;
use ozone_client::proto::om::v1 as om;
use ozone_client::tls::{Tls, read_certificates};
use ozone_client::{Authentication, CallContext, Client, Config, Identity, UserCredential, credentials};
use ozone_common::ErrorCode;
use ozone_common::env::{Clock, Env, Rng, SystemClock};
use ozone_integration_tests::{Cluster, Kdc, Options, eventually, files_containing, run};
use ozone_object_store::Bucket;
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair};
use serde_json::{Value, json};
use tempfile::TempDir;

/// A user's shell, which has the cluster's addresses and CA file but none of the admin's credentials.
struct Shell<'a> {
    cluster: &'a Cluster,
    home: TempDir,
    variables: Vec<(&'static str, String)>,
}

impl<'a> Shell<'a> {
    fn new(cluster: &'a Cluster) -> Self {
        let variables = ["OZONE_OM_ADDRESS", "OZONE_CA_FILE"].map(|name| (name, cluster.variable(name).to_owned()));
        Self { cluster, home: tempfile::tempdir().unwrap(), variables: variables.to_vec() }
    }

    fn with_key(mut self, key: &[String; 2]) -> Self {
        self.variables.extend(["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"].into_iter().zip(key.clone()));
        self
    }

    fn command(&self, line: &str) -> Command {
        let mut command = self.cluster.ozone(&line.split_whitespace().collect::<Vec<_>>());
        command.env_clear().envs(self.variables.clone()).env("HOME", self.home.path()).current_dir(self.home.path());
        command.envs(std::env::var_os("LD_LIBRARY_PATH").map(|path| ("LD_LIBRARY_PATH", path)));
        command
    }

    #[track_caller]
    fn ok(&self, line: &str) -> String {
        run(&mut self.command(line))
    }

    /// Asserts that a command is refused. A command that only runs into its timeout exits with 4 instead.
    #[track_caller]
    fn refused(&self, line: &str, causes: &[&str]) {
        let output = self.command(line).output().unwrap();
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(1) && causes.iter().all(|cause| stderr.contains(cause)), "{output:?}");
    }

    #[track_caller]
    fn whoami(&self, options: &str) -> Value {
        serde_json::from_str(&self.ok(&format!("whoami --json {options}"))).unwrap()
    }

    fn path(&self, name: &str) -> PathBuf {
        self.home.path().join(name)
    }
}

fn admin(cluster: &Cluster, line: &str) -> String {
    run(&mut cluster.ozone(&line.split_whitespace().collect::<Vec<_>>()))
}

fn parse_key(json: &str) -> [String; 2] {
    let key: Value = serde_json::from_str(json).unwrap();
    ["accessKey", "secretKey"].map(|name| key[name].as_str().unwrap().to_owned())
}

fn new_key(cluster: &Cluster, user: &str) -> [String; 2] {
    parse_key(&admin(cluster, &format!("s3 getsecret --json -u {user}")))
}

fn connect(cluster: &Cluster, credential: UserCredential, env: Env) -> Client {
    let tls = Tls::client(read_certificates(Path::new(cluster.variable("OZONE_CA_FILE"))).unwrap()).unwrap();
    let addresses = cluster.variable("OZONE_OM_ADDRESS").split(',').map(String::from).collect();
    let config = Config::new(addresses, Identity::User(String::new()));
    Client::connect_with(config, Authentication::User { tls, credential }, env).unwrap()
}

fn context() -> CallContext {
    CallContext::new("test", None, Duration::from_secs(30))
}

/// A clock that stands still and an RNG that repeats itself, with which all clients choose the same client ID.
struct Constant(u64);

impl Clock for Constant {
    fn now_ms(&self) -> u64 {
        self.0
    }
    fn boot(&self) -> Duration {
        SystemClock.boot()
    }
}

impl Rng for Constant {
    fn fill(&self, bytes: &mut [u8]) {
        bytes.fill(7);
    }
}

#[test]
fn users_work_with_their_own_keys_and_tokens() {
    let cluster = Cluster::start(Options { oms: 3, ..Options::default() });
    let (alice_key, bob_key) = (new_key(&cluster, "alice"), new_key(&cluster, "bob"));
    let (alice, bob) = (Shell::new(&cluster).with_key(&alice_key), Shell::new(&cluster).with_key(&bob_key));
    admin(&cluster, "sh volume create /team --user alice");
    assert!(admin(&cluster, "whoami --as bob").contains("bob"));

    let contents = vec![1; 3 << 20];
    fs::write(alice.path("in"), &contents).unwrap();
    for line in [
        "sh bucket create /team/files",
        "sh key put /team/files/key in",
        "fs -appendToFile in /team/files/log",
        "fs -get /team/files/log out",
        "fs -df /team",
        "freon ockg -v team -b load -n 4",
    ] {
        alice.ok(line);
    }
    assert_eq!(fs::read(alice.path("out")).unwrap(), contents);
    bob.refused("sh key get /team/files/key out", &["bob"]);
    bob.refused("sh key get /team/files/key out --as alice", &["on behalf of another user"]);
    bob.refused("s3 getsecret -u alice", &["only the secret's user"]);
    bob.refused("admin safemode status", &["requires an admin's certificate"]);

    let second = parse_key(&alice.ok("s3 accesskey create --json"));
    fs::create_dir(bob.path(".aws")).unwrap();
    let profile = format!("[second]\naws_access_key_id = {}\naws_secret_access_key = {}\n", second[0], second[1]);
    fs::write(bob.path(".aws/credentials"), profile).unwrap();
    assert_eq!(bob.whoami("--profile second")["user"], "alice");
    alice.ok(&format!("s3 accesskey delete {}", second[0]));
    bob.refused("whoami --profile second", &["profile `second`", "was revoked"]);
    Shell::new(&cluster).refused("whoami", &["no credentials were found"]);
    let wrong = Shell::new(&cluster).with_key(&["alice".into(), "wrong".into()]);
    wrong.refused("sh volume list", &["AWS_ACCESS_KEY_ID", "the secret of access key `alice` is wrong"]);
    let log = cluster.data().join("log");
    eventually("the refusal is audited", || {
        let files = fs::read_dir(&log).unwrap().map(|entry| fs::read_to_string(entry.unwrap().path()).unwrap());
        let fields = ["op=CONNECT", "decision=deny", "access key `alice` is wrong", "client=127.0.0.1"];
        files.collect::<String>().lines().any(|line| fields.iter().all(|field| line.contains(field))).then_some(())
    });

    alice.ok("sh token get hdfs://lake");
    let token = credentials::load_token_file(&alice.path("ozone.token")).unwrap().credential;
    let with_token = |line: &str| format!("{line} --token-file ozone.token");
    alice.ok(&with_token("sh key info /team/files/key"));
    for line in ["s3 getsecret", "s3 accesskey create", "s3 setsecret -s longer-lived", "sh token get hdfs://lake"] {
        alice.refused(&with_token(line), &["cannot obtain or change other credentials"]);
    }
    alice.refused(&with_token("sh token renew"), &["a delegation token is not allowed"]);
    alice.ok("sh token renew");

    let runtime = tokio::runtime::Runtime::new().unwrap();
    let _entered = runtime.enter();
    let constant = Arc::new(Constant(SystemClock.now_ms()));
    let env = Env { clock: constant.clone(), rng: constant, ..Env::system() };
    let [alice_client, bob_client] =
        [&alice_key, &bob_key].map(|[id, secret]| connect(&cluster, credentials::access_key(id, secret), env.clone()));
    // Only a user who may write somewhere gets an answer about grants.
    admin(&cluster, "sh bucket create /s3v/bobs --owner bob");
    runtime.block_on(same_client_id_shares_nothing(&alice_client, &bob_client));
    let token_client = connect(&cluster, token.clone(), Env::system());
    runtime.block_on(async {
        let (store, path) = (Bucket::new(token_client.clone(), "team", "files"), "object".into());
        store.put(&path, contents.clone().into()).await.unwrap();
        assert_eq!(store.get(&path).await.unwrap().bytes().await.unwrap(), contents);
    });

    alice.ok("sh token cancel");
    alice.ok("s3 setsecret -s chosen-by-alice");
    let user_of = |client: &Client| runtime.block_on(client.get_caller(&context(), om::GetCaller {}));
    for client in [&alice_client, &token_client] {
        assert_eq!(eventually("the open session ends", || user_of(client).err()).code, ErrorCode::Unauthenticated);
    }
    assert_eq!(user_of(&bob_client).unwrap().user, "bob");

    let om = cluster.data().join("om");
    assert_ne!(files_containing(&om, second[0].as_bytes()), "", "the search must be able to find what the OM stores");
    let secrets = [&alice_key[1], &bob_key[1], &second[1], "chosen-by-alice"].map(str::as_bytes);
    for secret in secrets.into_iter().chain([&token.secret[..]]) {
        assert_eq!([&om, &log].map(|directory| files_containing(directory, secret)), ["", ""]);
    }
}

#[test]
fn a_suspended_or_deleted_user_loses_every_protocol() {
    let cluster = Cluster::single();
    let json = |line: &str| serde_json::from_str::<Value>(&admin(&cluster, &format!("{line} --json"))).unwrap();
    let key = new_key(&cluster, "bob");
    admin(&cluster, "tenant create acme");
    let tenant_key = parse_key(&admin(&cluster, "tenant user assign bob --tenant acme --json"));
    admin(&cluster, "tenant user assignadmin acme$bob");
    let (bob, tenant_bob) = (Shell::new(&cluster).with_key(&key), Shell::new(&cluster).with_key(&tenant_key));
    assert!(json("s3 user info bob")["keys"][0]["lastUseTime"].is_null());
    bob.ok("sh token get hdfs://lake");
    let listed = json("s3 user list --prefix bob");
    assert!(listed[0]["name"] == "bob" && listed[0]["keys"][0]["lastUseTime"].is_string(), "{listed}");
    assert!(tenant_bob.ok("s3 user list --prefix acme$").contains("acme$bob"));
    tenant_bob.refused("tenant user revokeadmin acme$bob", &["only the tenant's delegated admins"]);

    let expiring = parse_key(&bob.ok("s3 accesskey create --expires-in 1h --json"));
    Shell::new(&cluster).with_key(&expiring).refused("s3 getsecret", &["a key that expires"]);
    bob.refused("s3 accesskey expire bob --in 1h", &["would lock out"]);

    let runtime = tokio::runtime::Runtime::new().unwrap();
    let _entered = runtime.enter();
    let client = connect(&cluster, credentials::access_key(&key[0], &key[1]), Env::system());
    let caller = || runtime.block_on(client.get_caller(&context(), om::GetCaller {}));
    let list_over_s3 = |[id, secret]: &[String; 2]| {
        let mut curl = Command::new("curl");
        curl.args(["-sS", "--noproxy", "*", "--aws-sigv4", "aws:amz:us-east-1:s3", "-u", &format!("{id}:{secret}")]);
        run(curl.args(["-H", "x-amz-content-sha256: UNSIGNED-PAYLOAD", cluster.variable("OZONE_S3_ENDPOINT")]))
    };
    let assert_refused = |cause: &str, token_cause: &str, s3_cause: &str| {
        bob.refused("whoami", &[cause]);
        tenant_bob.refused("whoami", &[cause]);
        bob.refused("whoami --token-file ozone.token", &[token_cause]);
        for key in [&key, &tenant_key, &expiring] {
            eventually("the S3 gateway refuses the key", || list_over_s3(key).contains(s3_cause).then_some(()));
        }
    };
    assert!(caller().is_ok() && list_over_s3(&key).contains("ListAllMyBucketsResult"));
    admin(&cluster, "s3 user suspend bob");
    assert!(caller().unwrap_err().message.contains("is suspended"));
    assert_refused("is suspended", "was suspended", "is suspended");
    admin(&cluster, "s3 user resume bob");
    assert_eq!(bob.whoami("")["user"], "bob");
    bob.refused("whoami --token-file ozone.token", &["was suspended"]);
    admin(&cluster, "s3 user delete bob --yes");
    assert_refused("was revoked", "cancelled", "InvalidAccessKeyId");
    assert_eq!(json("s3 user list --prefix acme"), json!([]));
}

/// Both clients claim the same ID and number their calls alike, so they would share stored replies and grants.
async fn same_client_id_shares_nothing(alice: &Client, bob: &Client) {
    for (client, user) in [(alice, "alice"), (bob, "bob")] {
        let request = om::GetSecret { user: user.into(), create: true, another: true };
        assert_eq!(client.get_secret(&context(), request).await.unwrap().user, user);
    }
    let request = om::AcquireGrant { blocks: 1, max_block_length: 1, ..Default::default() };
    let renewal = om::RenewGrant { grant: alice.acquire_grant(&context(), request).await.unwrap().id };
    assert_eq!(bob.renew_grant(&context(), renewal).await.unwrap_err().code, ErrorCode::GrantExpired);
    alice.renew_grant(&context(), renewal).await.unwrap();
}

/// Returns the key set of a new identity provider, and two tokens that it issued to `eve` in the group `analysts`. Only
/// the first says that this name, her e-mail address, is verified.
fn oidc_provider() -> (String, [String; 2]) {
    let (algorithm, rng) = (&ECDSA_P256_SHA256_FIXED_SIGNING, SystemRandom::new());
    let key = EcdsaKeyPair::generate_pkcs8(algorithm, &rng).unwrap();
    let key = EcdsaKeyPair::from_pkcs8(algorithm, key.as_ref(), &rng).unwrap();
    let (x, y) = key.public_key().as_ref()[1..].split_at(32);
    let keys =
        json!({"keys": [{"kty": "EC", "kid": "1", "crv": "P-256", "x": BASE64.encode(x), "y": BASE64.encode(y)}]});
    let expiry = SystemClock.now_ms() / 1000 + 3600;
    let tokens = ["email_verified", "phone_number_verified"].map(|flag| {
        let mut claims = json!({"iss": "https://idp.test", "aud": "o3", "email": "eve", "exp": expiry});
        (claims["groups"], claims[flag]) = (json!(["analysts"]), true.into());
        let message =
            [json!({"alg": "ES256", "kid": "1"}), claims].map(|part| BASE64.encode(part.to_string())).join(".");
        format!("{message}.{}", BASE64.encode(key.sign(&rng, message.as_bytes()).unwrap()))
    });
    (keys.to_string(), tokens)
}

#[test]
fn login_exchanges_an_oidc_token_or_a_kerberos_ticket_for_a_session() {
    let (kdc, (keys, [oidc_token, unverified])) = (Kdc::start(), oidc_provider());
    let mut cluster = Cluster::unstarted(Options { datanodes: 3, ..Options::default() });
    let (keytab, key_file) =
        (kdc.keytab("gateway", &["nn/localhost", "HTTP/localhost"]), cluster.scratch().join("jwks"));
    fs::write(&key_file, keys).unwrap();
    for setting in [
        format!("fs.kerberos.keytab={}", keytab.display()),
        "fs.kerberos.principal=nn/localhost@O3.TEST".to_owned(),
        format!(
            "s3.oidc={{issuer='https://idp.test', client_id='o3', user_claim='email', keys='file:{}'}}",
            key_file.display()
        ),
    ] {
        cluster.set(setting);
    }
    cluster.give_to_servers(&keytab);
    cluster.set_variables(kdc.environment());
    cluster.launch();
    let mut shell = Shell::new(&cluster);
    let [s3, webhdfs] = ["OZONE_S3_TLS_ENDPOINT", "OZONE_WEBHDFS_TLS_ENDPOINT"]
        .map(|name| cluster.variable(name).replace("127.0.0.1", "localhost"));
    shell.variables.push(("AWS_CA_BUNDLE", cluster.variable("AWS_CA_BUNDLE").to_owned()));

    let policy = json!({"Statement": {"Effect": "Allow", "Action": ["s3:Get*", "s3:List*"], "Resource": "*"}});
    fs::write(shell.path("policy"), policy.to_string()).unwrap();
    admin(&cluster, &format!("s3 policy create read {}", shell.path("policy").display()));
    admin(&cluster, "s3 policy attach read --group oidc:analysts");
    admin(&cluster, "sh bucket create /s3v/lake");
    admin(&cluster, "sh key put /s3v/lake/key Cargo.toml");
    fs::write(shell.path("unverified"), unverified).unwrap();
    shell.refused(&format!("login {s3} --oidc-token unverified"), &["trust_email"]);
    fs::write(shell.path("forged"), &oidc_provider().1[0]).unwrap();
    shell.refused(&format!("login {s3} --oidc-token forged"), &["InvalidIdentityToken"]);
    assert!(!shell.path(".config/ozone/session").exists());
    admin(&cluster, "iceberg create tables");
    let namespaces = format!("{}/_iceberg/v1/tables/namespaces", cluster.variable("OZONE_S3_ENDPOINT"));
    let catalog = |token: &str, more: &[&str]| {
        run(Command::new("curl").args(["-s", "--noproxy", "*", "--oauth2-bearer", token, &namespaces]).args(more))
    };
    assert!(catalog(&oidc_token, &[]).contains(r#""namespaces":[]"#));
    assert!(catalog(&oidc_token, &["-d", r#"{"namespace":["n"]}"#]).contains("oidc:eve"));
    assert!(catalog(&oidc_provider().1[0], &[]).contains("NotAuthorized"));
    fs::write(shell.path("jwt"), oidc_token + "\n").unwrap();
    let stdin = fs::File::open(shell.path("jwt")).unwrap();
    assert!(run(shell.command(&format!("login {s3} --oidc-token -")).stdin(stdin)).contains("logged in as oidc:eve"));
    let eve = shell.whoami("");
    assert!(
        eve["user"] == "oidc:eve" && eve["groups"] == json!(["oidc:analysts"]) && eve["expires"].is_string(),
        "{eve}"
    );
    assert!(shell.ok("sh key cat /s3v/lake/key").contains("[package]"));
    shell.refused("sh key put /s3v/lake/other jwt", &["oidc:eve"]);
    for line in ["s3 getsecret", "sh token get hdfs://lake"] {
        shell.refused(line, &["cannot obtain or change other credentials"]);
    }
    shell.ok("logout");
    shell.refused("whoami", &["ozone login"]);

    shell.variables.extend(kdc.environment().map(|(name, path)| (name, path.display().to_string())));
    shell.variables.push(("KRB5CCNAME", shell.path("no-ticket").display().to_string()));
    shell.refused(&format!("login {webhdfs} --kerberos"), &["kinit"]);
    shell.variables.push(("KRB5CCNAME", kdc.kinit("carol").display().to_string()));
    assert!(shell.ok(&format!("login {webhdfs} --kerberos")).contains("logged in as carol"));
    assert_eq!(shell.whoami("")["user"], "carol");
    let key = parse_key(&shell.ok("s3 getsecret --json"));
    assert_eq!(Shell::new(&cluster).with_key(&key).whoami("")["user"], "carol");
    shell.ok("sh token get hdfs://lake");
    shell.refused("s3 getsecret --token-file ozone.token", &["cannot obtain or change other credentials"]);
    let mut curl = Command::new("curl");
    curl.args(["-sS", "--noproxy", "*", "--cacert", cluster.variable("AWS_CA_BUNDLE")]);
    let simple = run(curl.arg(format!("{webhdfs}/webhdfs/v1/?op=GETDELEGATIONTOKEN&login=true&user.name=carol")));
    assert!(simple.contains("a login requires Kerberos"), "{simple}");
    let (session, copy) = (shell.path(".config/ozone/session"), shell.path("copy"));
    fs::copy(&session, &copy).unwrap();
    shell.ok("logout");
    fs::rename(&copy, &session).unwrap();
    shell.refused("whoami", &["cancelled", "run `ozone login` again"]);
    shell.ok("logout");
    shell.refused("whoami --token-file ozone.token", &["cancelled"]);

    fs::remove_file(shell.path("ozone.token")).unwrap();
    shell.ok(&format!("login {webhdfs} --kerberos"));
    shell.ok("sh token get hdfs://lake");
    assert_eq!(shell.whoami("--token-file ozone.token")["user"], "carol");
    assert!(admin(&cluster, "sh token cancel-all -u carol").contains("canceled: 2"));
    shell.refused("whoami --token-file ozone.token", &["cancelled"]);
}
