//! Tests the KMS settings, and the client for Hadoop's KMS protocol against a fake server.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use bytes::Bytes;
use http::Request;
use ozone_common::env::{Env, ManualClock};
use ozone_kms::{CACHE_TTL, Kms, KmsError, RELOAD_INTERVAL, find};
use serde_json::{Value, json};

use crate::config::{Config, KmsImpersonation};
use crate::test_server::{TestServer, acceptor, generate_pair, write_file};

/// Responds like a KMS in which only `alice` and the gateway may use keys, and the gateway may not impersonate `carol`.
/// Decryption returns `material` unchanged.
fn respond(request: &Request<Bytes>) -> (u16, String) {
    static GENERATED: AtomicU8 = AtomicU8::new(0);
    let error = |status, message: &str| (status, json!({"RemoteException": {"message": message}}).to_string());
    let target = request.uri().to_string();
    match target.split_once("&doAs=").map(|(_, user)| user) {
        None | Some("alice") => {}
        Some("carol") => return error(403, "User: ozone is not allowed to impersonate carol"),
        Some(user) if request.method() == "GET" => {
            return error(
                500,
                &format!("AuthorizationException: User [{user}] is not authorized to perform [GENERATE_EEK]"),
            );
        }
        Some(user) => return error(403, &format!("User [{user}] is not authorized to perform [DECRYPT_EEK]")),
    }
    if target.contains("/key/absent/") {
        return error(500, "No KeyVersion exists for key 'absent' ");
    }
    if request.method() == "GET" {
        let material = BASE64.encode([GENERATED.fetch_add(1, Ordering::Relaxed); 16]);
        let key = json!({"versionName": "EEK", "material": material});
        return (200, json!([{"versionName": "k@0", "iv": "aXY", "encryptedKeyVersion": key}]).to_string());
    }
    let body: Value = serde_json::from_slice(request.body()).unwrap();
    assert_eq!((&body["name"], &body["iv"]), (&"a/b".into(), &"aXY".into()));
    (200, json!({"versionName": "EK", "material": body["material"]}).to_string())
}

fn config(server: &TestServer) -> Config {
    Config { kms: format!("{}/kms", server.url), ..Config::default() }
}

fn connect(config: &Config) -> (Arc<dyn Kms>, Arc<ManualClock>) {
    let clock = Arc::new(ManualClock::at(0));
    (find(&config.kms_settings(), &Env { clock: clock.clone(), ..Env::system() }).unwrap().unwrap(), clock)
}

#[tokio::test]
async fn generates_unwraps_and_caches_data_keys() {
    let server = TestServer::start(None, respond).await;
    let config = Config { kms: format!("{}/kms?user.name=gateway", server.url), ..Config::default() };
    let (kms, clock) = connect(&config);
    let (data_key, wrapped) = kms.generate_key("alice", "a/b").await.unwrap();
    assert_eq!(kms.generate_key("alice", "a/b").await.unwrap(), (data_key.clone(), wrapped.clone()));
    assert_eq!(kms.unwrap_key("alice", "a/b", &wrapped).await.unwrap(), data_key);
    let expected = [
        "GET /kms/v1/key/a%2Fb/_eek?eek_op=generate&num_keys=1&user.name=gateway&doAs=alice",
        "POST /kms/v1/keyversion/k%400/_eek?eek_op=decrypt&user.name=gateway&doAs=alice",
    ];
    assert_eq!(server.take_requests(), expected);
    // Another gateway, which has an empty cache, unwraps the same key.
    assert_eq!(connect(&config).0.unwrap_key("alice", "a/b", &wrapped).await.unwrap(), data_key);
    clock.advance(CACHE_TTL.as_millis() as u64);
    assert_ne!(kms.generate_key("alice", "a/b").await.unwrap().0, data_key);
    assert!(matches!(kms.generate_key("alice", "absent").await, Err(KmsError::KeyNotFound(_))));
    let broken = TestServer::start(None, |_| (503, String::new())).await;
    assert!(matches!(connect(&self::config(&broken)).0.generate_key("alice", "a/b").await, Err(KmsError::Failed(_))));
}

#[tokio::test]
async fn long_wrapped_keys_are_not_cached() {
    let server = TestServer::start(None, respond).await;
    let (kms, _) = connect(&config(&server));
    let (data_key, wrapped) = kms.generate_key("alice", "a/b").await.unwrap();
    server.take_requests();
    for (length, requests) in [(1024, 1), (1025, 2)] {
        let mut padded = wrapped.to_vec();
        padded.resize(length - "a/b".len(), b' ');
        for _ in 0..2 {
            assert_eq!(kms.unwrap_key("alice", "a/b", &padded).await.unwrap(), data_key);
        }
        assert_eq!(server.take_requests().len(), requests, "{length}");
    }
}

#[tokio::test]
async fn cached_keys_are_not_shared_between_users() {
    let server = TestServer::start(None, respond).await;
    let (kms, _) = connect(&config(&server));
    let (_, wrapped) = kms.generate_key("alice", "a/b").await.unwrap();
    server.take_requests();
    for (user, sent) in [
        ("bob", "bob"),
        ("", "dr.who"),
        ("acme$alice", "acme%24alice"),
        ("x&doAs=alice", "x%26doAs%3Dalice"),
        ("oidc:a/b@c%", "oidc%3Aa%252Fb%2540c%2525"),
    ] {
        assert!(matches!(kms.generate_key(user, "a/b").await, Err(KmsError::Denied(_))), "{user}");
        assert!(matches!(kms.unwrap_key(user, "a/b", &wrapped).await, Err(KmsError::Denied(_))), "{user}");
        let requests = server.take_requests();
        assert_eq!(requests.iter().filter(|line| line.ends_with(&format!("&doAs={sent}"))).count(), 2, "{requests:?}");
    }
}

#[tokio::test]
async fn gateway_acts_as_itself_only_if_the_settings_allow_it() {
    let server = TestServer::start(None, respond).await;
    let directory = tempfile::tempdir().unwrap();
    let token = write_file(directory.path(), "token", "t");
    for (kms_impersonation, kms_bearer_token_file, user, is_allowed) in [
        (KmsImpersonation::Auto, None, "carol", false),
        (KmsImpersonation::Auto, None, "bob", false),
        (KmsImpersonation::Auto, Some(token), "carol", false),
        (KmsImpersonation::Always, None, "carol", false),
        (KmsImpersonation::Never, None, "bob", true),
    ] {
        let (kms, _) = connect(&Config { kms_impersonation, kms_bearer_token_file, ..config(&server) });
        assert_eq!(kms.generate_key(user, "a/b").await.is_ok(), is_allowed, "{kms_impersonation:?} {user}");
    }
}

#[tokio::test]
async fn a_check_names_the_role_but_no_key() {
    let server = TestServer::start(None, respond).await;
    connect(&config(&server)).0.check().await.unwrap();
    let requests = server.take_requests();
    assert!(requests[0].ends_with("/kms/v1/keys/metadata?user.name=ozone"), "{requests:?}");
}

#[tokio::test]
async fn a_refused_impersonation_is_not_repeated_and_names_the_setting() {
    let server = TestServer::start(None, respond).await;
    let (kms, _) = connect(&config(&server));
    let (_, wrapped) = kms.generate_key("alice", "a/b").await.unwrap();
    server.take_requests();
    let generated = kms.generate_key("carol", "a/b").await.unwrap_err();
    for error in [generated, kms.unwrap_key("carol", "a/b", &wrapped).await.unwrap_err()] {
        assert!(error.to_string().contains("hadoop.kms.proxyuser"), "{error}");
    }
    let requests = server.take_requests();
    assert!(requests.len() == 2 && requests.iter().all(|line| line.ends_with("&doAs=carol")), "{requests:?}");
}

#[tokio::test]
async fn verifies_the_server_and_presents_the_client_certificate() {
    let (server_pair, [certificate, key]) = (generate_pair(), generate_pair());
    let server = TestServer::start(Some(acceptor(&server_pair, Some(&certificate))), respond).await;
    let directory = tempfile::tempdir().unwrap();
    let file = |name: &str, text: &str| Some(write_file(directory.path(), name, text));
    let complete = Config {
        kms_ca_file: file("ca", &server_pair[0]),
        kms_client_certificate: file("certificate", &certificate),
        kms_client_key: file("key", &key),
        ..config(&server)
    };
    let (kms, _) = connect(&complete);
    kms.generate_key("alice", "a/b").await.unwrap();
    assert!(matches!(kms.generate_key("carol", "a/b").await, Err(KmsError::ImpersonationRefused(_))));
    for incomplete in [
        Config { kms_ca_file: None, ..complete.clone() },
        Config { kms_client_certificate: None, kms_client_key: None, ..complete.clone() },
    ] {
        assert!(matches!(connect(&incomplete).0.generate_key("alice", "a/b").await, Err(KmsError::Failed(_))));
    }
    let error =
        find(&Config { kms_ca_file: file("empty", ""), ..complete }.kms_settings(), &Env::system()).err().unwrap();
    assert!(error.message.contains("invalid CA certificate"), "{error}");
}

#[tokio::test]
async fn sends_the_token_and_follows_its_renewal() {
    let directory = tempfile::tempdir().unwrap();
    let write = |text: &str| Some(write_file(directory.path(), "token", text));
    for (header, value) in [("authorization", "Bearer new"), ("x-hadoop-delegation-token", "new")] {
        let server = TestServer::start(None, move |request| match request.headers().get(header) {
            Some(sent) if sent == value && !request.uri().to_string().contains("user.name") => respond(request),
            _ => (401, String::new()),
        })
        .await;
        let config = match header {
            "authorization" => Config { kms_bearer_token_file: write("old\n"), ..config(&server) },
            _ => Config { kms_delegation_token_file: write("old\n"), ..config(&server) },
        };
        let (kms, clock) = connect(&config);
        assert!(matches!(kms.generate_key("alice", "a/b").await, Err(KmsError::Denied(_))));
        // An invalid file leaves the previous token in use.
        for (text, wait) in [("new\n", RELOAD_INTERVAL), ("two secrets", CACHE_TTL)] {
            write(text);
            clock.advance(wait.as_millis() as u64);
            kms.generate_key("alice", "a/b").await.unwrap();
        }
        let error = find(&config.kms_settings(), &Env::system()).err().unwrap().message;
        assert!(error.contains("must contain only the token") && !error.contains("secrets"), "{error}");
    }
}

#[test]
fn rejects_settings_that_would_have_no_effect() {
    let changes: [(&str, fn(&mut Config), &str); _] = [
        ("kms:9600", |_| (), "must be `file:/PATH`"),
        ("file:keys", |_| (), "must be `file:/PATH`"),
        ("kms://https@a;b:9600/kms", |_| (), "one host"),
        ("file:/keys", |c| c.kms_impersonation = KmsImpersonation::Always, "URL of a server"),
        ("http://kms/kms", |c| c.kms_ca_file = Some("ca".into()), "`https://` URL"),
        ("https://kms/kms", |c| c.kms_client_key = Some("key".into()), "set together"),
        ("https://kms/kms", |c| c.kms_keytab = Some("keytab".into()), "set together"),
        ("file:/keys", |c| c.kms_principal = "ozone".into(), "URL of a server"),
        ("https://kms/kms?doAs=a", |c| c.kms_impersonation = KmsImpersonation::Always, "would ignore"),
        (
            "https://kms/kms",
            |c| (c.kms_delegation_token_file, c.kms_impersonation) = (Some("a".into()), KmsImpersonation::Always),
            "would ignore",
        ),
        (
            "https://kms/kms",
            |c| (c.kms_delegation_token_file, c.kms_bearer_token_file) = (Some("a".into()), Some("b".into())),
            "cannot both",
        ),
    ];
    for (kms, change, expected) in changes {
        let mut config = Config { kms: kms.into(), ..Config::default() };
        change(&mut config);
        let error = config.validate().unwrap_err();
        assert!(error.message.contains(expected), "{kms}: {error}");
    }
}
