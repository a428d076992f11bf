//! Tests who a WebHDFS caller is: SPNEGO against a real KDC, TLS, cookies, proxy users and delegation tokens.

use std::fs;
use std::path::Path;
use std::process::Command;

use ozone_common::delegation::Token;
use ozone_integration_tests::{Cluster, Kdc, Options, eventually, root, run};

/// The final response that curl received.
#[derive(Debug)]
struct Response {
    status: u16,
    /// The headers of all responses, and the last body.
    text: String,
}

impl Response {
    #[track_caller]
    fn expect(self, status: u16, text: &str) -> Self {
        assert!(self.status == status && self.text.contains(text), "expected {status} with `{text}`: {self:?}");
        self
    }

    /// Returns the text between `start` and the next quote or line end.
    fn value(&self, start: &str) -> String {
        let (_, rest) = self.text.split_once(start).unwrap_or_else(|| panic!("no `{start}` in {self:?}"));
        rest.split(['"', '\r']).next().unwrap().to_owned()
    }
}

/// A secure cluster whose filesystem gateway accepts Kerberos over HTTP and HTTPS.
struct Site {
    cluster: Cluster,
    kdc: Kdc,
    http: String,
    https: String,
}

impl Site {
    fn start(settings: &[&str]) -> Self {
        let kdc = Kdc::start();
        let keytab = kdc.keytab("gateway", &["nn/localhost", "HTTP/localhost"]);
        let set = settings.iter().map(|setting| (*setting).to_owned()).collect();
        let mut cluster = Cluster::unstarted(Options { set, ..Options::default() });
        for setting in [
            format!("fs.kerberos.keytab={}", keytab.display()),
            "fs.kerberos.principal=nn/localhost@O3.TEST".to_owned(),
            "fs.kerberos.auth_to_local=['RULE:[2:$1@$0](rm@O3.TEST)s/.*/yarn/', 'DEFAULT']".to_owned(),
            "om.groups={analysts=['carol']}".to_owned(),
            "fs.proxy_users={hue={hosts=['localhost'], users=['alice'], groups=['analysts']}, \
             knox={hosts=['192.0.2.0/24'], users=['*']}}"
                .to_owned(),
        ] {
            cluster.set(setting);
        }
        cluster.give_to_servers(&keytab);
        cluster.set_variables(kdc.environment());
        cluster.launch();
        let [http, https] = ["OZONE_WEBHDFS_ENDPOINT", "OZONE_WEBHDFS_TLS_ENDPOINT"]
            .map(|name| cluster.variable(name).replace("127.0.0.1", "localhost"));
        Self { cluster, kdc, http, https }
    }

    fn certificate(&self) -> &str {
        self.cluster.variable("AWS_CA_BUNDLE")
    }

    /// Sends a request to `url`, or to a path over HTTPS. With a ticket cache, curl uses SPNEGO.
    fn curl(&self, ticket: Option<&Path>, url: &str, arguments: &[&str]) -> Response {
        let mut curl = Command::new("curl");
        curl.args(["-sSi", "--noproxy", "*", "--max-time", "60", "-w", "\n%{http_code}"]).args(arguments);
        curl.arg("--cacert").arg(self.certificate()).envs(self.kdc.environment());
        if let Some(cache) = ticket {
            curl.args(["--negotiate", "-u", ":"]).env("KRB5CCNAME", cache);
        }
        let url = if url.starts_with('/') { format!("{}/webhdfs/v1{url}", self.https) } else { url.to_owned() };
        let output = run(curl.arg(url));
        let (text, status) = output.rsplit_once('\n').unwrap();
        Response { status: status.parse().unwrap(), text: text.to_owned() }
    }

    /// Waits for an audit record that contains all of `fields`.
    fn assert_audited(&self, fields: &[&str]) {
        eventually(&format!("an audit record has {fields:?}"), || {
            let files = fs::read_dir(self.cluster.data().join("log")).unwrap().map(|entry| entry.unwrap().path());
            let audit = files.filter(|path| path.file_name().unwrap().to_string_lossy().contains("audit"));
            let text: String = audit.map(|path| fs::read_to_string(path).unwrap()).collect();
            text.lines().any(|line| fields.iter().all(|field| line.contains(field))).then_some(())
        });
    }
}

const HOME: &str = "/?op=GETHOMEDIRECTORY";
const PUT: [&str; 2] = ["-X", "PUT"];

#[test]
fn curl_authenticates_with_kerberos_cookies_and_tokens() {
    let site = Site::start(&["fs.simple_auth_networks=[]", "telemetry.log_filter=info,ozone_fs_gateway=trace"]);
    let alice = site.kdc.kinit("alice");
    let mut secrets = Vec::new();
    for (name, endpoint) in [("plain", &site.http), ("tls", &site.https)] {
        let url = format!("{endpoint}/webhdfs/v1/{name}");
        site.curl(None, &format!("{url}?op=OPEN&user.name=alice"), &[]).expect(401, "www-authenticate: Negotiate");
        site.curl(Some(&alice), &format!("{url}?op=CREATE"), &["-L", "-T", "Cargo.toml"])
            .expect(201, &format!("location: {url}?"));
        let opened = site.curl(Some(&alice), &format!("{url}?op=OPEN"), &["-L"]).expect(200, "[package]");
        assert_eq!(opened.text.contains("; Secure"), name == "tls", "{opened:?}");
        secrets.push(opened.value("&s="));
    }
    secrets.extend([check_cookie(&site, &alice), check_redirect(&site, &alice), check_token(&site, &alice)]);
    check_proxy_users(&site, &alice);

    site.curl(Some(&alice), HOME, &["-H", "Origin: https://example.test"]).expect(403, "web page");
    site.curl(None, HOME, &["-H", "Authorization: Negotiate YWJj"]).expect(403, "Kerberos authentication failed");
    site.assert_audited(&["op=AUTHENTICATE", "Kerberos authentication failed", "protocol=webhdfs", "decision=deny"]);
    let lines: Vec<String> = secrets.iter().map(|secret| format!("secret: {secret}")).collect();
    site.cluster.assert_no_secrets_in_logs(&lines.join("\n"));
}

/// Returns the cookie's MAC.
fn check_cookie(site: &Site, alice: &Path) -> String {
    let login = site.curl(Some(alice), HOME, &["-X", "OPTIONS"]).expect(200, "HttpOnly");
    let cookie = format!("hadoop.auth=\"{}\"", login.value("hadoop.auth=\""));
    site.curl(None, HOME, &["-b", &cookie]).expect(200, "/user/alice");
    site.curl(None, HOME, &["-b", &cookie.replace("alice", "root")]).expect(401, "not issued by this cluster");
    site.assert_audited(&["hadoop.auth cookie", "decision=deny", "client=127.0.0.1"]);
    login.value("&s=")
}

/// Follows a redirect without credentials, as the WebHDFS manual does. Returns the URL's signature.
fn check_redirect(site: &Site, alice: &Path) -> String {
    let redirect = site.curl(Some(alice), "/two-step?op=CREATE", &PUT).expect(307, "signature=");
    let location = redirect.value("location: ");
    site.curl(None, &location.replace("two-step", "other"), &["-T", "Cargo.toml"]).expect(401, "for this request");
    site.curl(None, &location.replace("CREATE", "DELETE"), &["-X", "DELETE"]).expect(401, "for this request");
    site.curl(None, &location, &["-T", "Cargo.toml"]).expect(201, "");
    site.curl(Some(alice), "/two-step?op=GETFILESTATUS", &[]).expect(200, "\"owner\":\"alice\"");
    redirect.value("signature=")
}

/// Returns the token.
fn check_token(site: &Site, alice: &Path) -> String {
    let issued = site.curl(Some(alice), "/?op=GETDELEGATIONTOKEN&renewer=alice", &[]).expect(200, "urlString");
    let token = issued.value("\"urlString\":\"");
    let with_token = |url: &str, arguments: &[&str]| site.curl(None, &format!("{url}&delegation={token}"), arguments);
    let renewal = format!("/?op=RENEWDELEGATIONTOKEN&token={token}");
    with_token(HOME, &[]).expect(200, "/user/alice");
    with_token("/?op=GETDELEGATIONTOKEN", &[]).expect(403, "authenticated by token");
    with_token(&renewal, &PUT).expect(403, "authenticated by token");
    with_token(&format!("{HOME}&doas=bob"), &[]).expect(403, "acts only as its owner");
    site.curl(Some(alice), &renewal, &PUT).expect(200, "\"long\"");
    site.curl(Some(alice), "/?op=GETDELEGATIONTOKEN&renewer=rm/host@OTHER.TEST", &[]).expect(400, "invalid renewer");
    let forged = Token { password: "guess".into(), ..Token::from_url_string(&token).unwrap() }.to_url_string();
    let guess = || site.curl(None, &format!("{HOME}&delegation={forged}"), &["--interface", "127.0.0.2", "-4"]);
    guess().expect(403, "password does not match");
    assert!((0..200).any(|_| guess().text.contains("too many failed logins")));
    with_token(HOME, &[]).expect(200, "/user/alice");
    site.curl(Some(alice), &renewal.replacen("RENEW", "CANCEL", 1), &PUT).expect(200, "");
    with_token(HOME, &[]).expect(403, "InvalidToken");
    token
}

fn check_proxy_users(site: &Site, alice: &Path) {
    let (hue, knox) = (site.kdc.kinit("hue"), site.kdc.kinit("knox"));
    for (ticket, user, status, text) in [
        (hue.as_path(), "alice", 200, "/user/alice"),
        (&hue, "carol", 200, "/user/carol"),
        (&hue, "bob", 403, "users or groups"),
        (&knox, "alice", 403, "127.0.0.1 is not one of the proxy user's hosts"),
        (alice, "bob", 403, "not in fs.proxy_users"),
        (alice, "alice", 200, "/user/alice"),
    ] {
        site.curl(Some(ticket), &format!("{HOME}&doas={user}"), &[]).expect(status, text);
    }
    // The holder of a redirect URL acts only as the user for whom it was signed.
    let redirect = site.curl(Some(&hue), "/for-carol?op=CREATE&doas=carol", &PUT).expect(307, "signature=");
    let location = redirect.value("location: ");
    site.curl(None, &location.replace("doas=carol", "doas=alice"), &["-T", "Cargo.toml"])
        .expect(401, "for this request");
    site.curl(None, &location, &["-T", "Cargo.toml"]).expect(201, "");
    site.curl(Some(&hue), "/by-hue?op=MKDIRS&doAs=carol", &PUT).expect(200, "true");
    site.assert_audited(&["user=carol", "/by-hue", "real_user=hue", "protocol=webhdfs", "client=127.0.0.1"]);
    site.assert_audited(&["user=hue", "impersonate bob", "decision=deny"]);
}

#[test]
fn hadoop_uses_swebhdfs_and_listed_networks_use_simple_authentication() {
    let site = Site::start(&["fs.simple_auth_networks=127.0.0.1"]);
    site.curl(None, &format!("{HOME}&user.name=bob"), &[]).expect(200, "/user/bob");
    site.curl(None, &format!("{HOME}&user.name=bob"), &["-4", "--interface", "127.0.0.2"]).expect(401, "Negotiate");
    site.curl(None, &format!("{HOME}&user.name=bob&doas=alice"), &[]).expect(403, "not in fs.proxy_users");
    site.curl(None, "/?op=GETDELEGATIONTOKEN&user.name=bob", &[]).expect(200, "\"Token\":null");

    let mut java = Command::new(root().join("scripts/hadoop-client.sh"));
    java.arg(format!("-Djava.security.krb5.conf={}", site.kdc.config().display()));
    java.args(["SecureWebHdfs", &site.https.replace("https:", "swebhdfs:")]).arg(site.certificate());
    run(java.arg(site.kdc.keytab("clients", &["hue", "rm/localhost"])));
    site.assert_audited(&["user=alice", "/delegated", "real_user=hue"]);
}
