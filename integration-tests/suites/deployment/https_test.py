"""HTTPS with certificates from the cluster's CA, as clients on other hosts see it."""

import json
import socket
import ssl
import threading
from http.client import HTTPConnection, HTTPSConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import parse_qs, urlsplit

import pytest
from botocore.exceptions import ClientError

from harness.hadoop import script
from harness.machine import NETWORK
from harness.program import give_files, run
from harness.s3 import client, temporary_keys
from harness.server import Server, join_command
from harness.tools import self_signed_certificate, tool
from harness.wait import wait_for
from suites.directory.oidc_test import create_provider, sign_token
from suites.kerberos.conftest import kdc as kdc  # noqa: PLC0414

S3, WEBHDFS, CONSOLE = PORTS = 9879, 14001, 9888
TOKEN = "/webhdfs/v1/?op=GETDELEGATIONTOKEN&user.name=alice"
LIST = "/webhdfs/v1/?op=LISTSTATUS"
# The test itself is at .254, and h2 stands in for a proxy.
SETTINGS = {
    "OZONE__CLUSTER__HTTPS_NAMES": "lb.test",
    "OZONE__FS__SIMPLE_AUTH_NETWORKS": f"{NETWORK}.0/24",
    "OZONE__FS__ALWAYS_ISSUE_TOKENS": "true",
    "OZONE__SCM__HEARTBEAT": "200ms",
}
GET = """
class Get {
    public static void main(String[] urls) throws Exception {
        for (var url : urls) {
            var connection = (java.net.HttpURLConnection) new java.net.URI(url).toURL().openConnection();
            System.out.println(connection.getResponseCode());
        }
    }
}
"""
GET_TOKEN = """
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.security.UserGroupInformation;

class GetToken {
    public static void main(String[] arguments) throws Exception {
        for (var level : new String[] {"authentication", "integrity", "privacy,authentication"}) {
            var conf = new Configuration();
            conf.set("hadoop.security.authentication", "kerberos");
            conf.set("dfs.namenode.kerberos.principal", arguments[1]);
            conf.set("hadoop.rpc.protection", level);
            UserGroupInformation.setConfiguration(conf);
            // Each user has a connection of her own.
            var user = UserGroupInformation.getUGIFromTicketCache(System.getenv("KRB5CCNAME"), null);
            var fs = user.doAs((java.security.PrivilegedExceptionAction<FileSystem>)
                () -> FileSystem.newInstance(new java.net.URI(arguments[0]), conf));
            fs.listStatus(new org.apache.hadoop.fs.Path("/"));
            try {
                System.out.println(level + ": " + fs.getDelegationToken("alice").getKind());
            } catch (java.io.IOException error) {
                System.out.println(level + ": " + error.getMessage().lines().findFirst().get());
            }
        }
    }
}
"""


def request(url: str, ca_file: Path | None = None, body: str | None = None, **headers: str):
    """Returns the status, the headers and the text of a response."""
    parts = urlsplit(url)
    if parts.scheme == "https":
        connection = HTTPSConnection(parts.netloc, timeout=60, context=ssl.create_default_context(cafile=ca_file))
    else:
        connection = HTTPConnection(parts.netloc, timeout=60)
    try:
        headers = {name.replace("_", "-"): value for name, value in headers.items()}
        connection.request("GET" if body is None else "POST", url.split(parts.netloc, 1)[1], body, headers)
        response = connection.getresponse()
        return response.status, response.headers, response.read().decode()
    finally:
        connection.close()


def served(host: Server, port: int, ca_file: Path):
    """Returns the certificate of a port, after a client has verified it for the host's address."""
    with (
        socket.create_connection((host.address, port), 60) as plain,
        ssl.create_default_context(cafile=ca_file).wrap_socket(plain, server_hostname=host.address) as secure,
    ):
        return secure.getpeercert()


def names(certificate) -> set[str]:
    return {name for _, name in certificate["subjectAltName"]}


def boot(directory, network, cleanup, **variables: str) -> list[Server]:
    hosts = [Server(directory / name) for name in ("h1", "h2")]
    for host in hosts:
        host.boot(network)
        host.variables |= SETTINGS | variables
        cleanup.callback(host.kill)
    return hosts


def start(manager: Server, other: Server) -> str:
    """Starts a cluster, and returns the output of `ozone init`."""
    printed = manager.run("init --managers h1")
    manager.start()
    manager.wait_until_live("scm")
    other.run(join_command(manager.run("admin token create --role host")))
    other.start()
    manager.wait_until_ready()
    other.wait_until_ready()
    return printed


def copy_ca(manager: Server) -> Path:
    (ca_file := manager.directory.parent / "ca.pem").write_bytes((manager.certificates / "ca.pem").read_bytes())
    return ca_file


def check_gateways(host: Server, keys, ca_file: Path) -> None:
    """Requires that secrets travel over HTTPS only, and that the other requests also work over HTTP."""
    address = host.address
    session = temporary_keys(client(f"https://{address}:{S3}", keys, "sts", ca_file))
    host.s3(session).list_buckets()
    host.s3(keys, "sts").get_caller_identity()
    customer_key = {"Bucket": "absent", "Key": "a", "SSECustomerAlgorithm": "AES256", "SSECustomerKey": "k" * 32}
    for send in (lambda: temporary_keys(host.s3(keys, "sts")), lambda: host.s3(keys).get_object(**customer_key)):
        with pytest.raises(ClientError, match=f"use https://{address}:{S3}"):
            send()
    form = {"content_type": "application/x-www-form-urlencoded"}
    for path, body in (
        ("/", "Version=2011-06-15&Action=AssumeRoleWithWebIdentity"),
        ("/", "Version=2011-06-15&Action=AssumeRoleWithLDAPIdentity"),
        ("/_iceberg/v1/oauth/tokens", "client_id=a&client_secret=b"),
    ):
        assert f"use https://{address}:{S3}" in request(f"http://{address}:9878{path}", body=body, **form)[2], body

    token = json.loads(request(f"https://{address}:{WEBHDFS}{TOKEN}", ca_file)[2])["Token"]["urlString"]
    assert request(f"https://{address}:{WEBHDFS}{LIST}&delegation={token}", ca_file)[0] == 200
    assert request(f"http://{address}:14000{LIST}&user.name=alice")[0] == 200
    for target in (TOKEN, TOKEN.lower(), f"{LIST}&delegation={token}"):
        status, _, text = request(f"http://{address}:14000{target}", x_forwarded_proto="https")
        assert status == 403 and f"use https://{address}:{WEBHDFS}" in text, target


@pytest.fixture(scope="session")
def java_installed(privileges):
    tool("keytool", "default-jdk-headless")


def test_a_new_cluster_serves_https_and_keeps_secrets_off_plain_http(java_installed, network, directory, cleanup):
    proxies = {f"OZONE__{section}__TRUSTED_PROXIES": f"{NETWORK}.2" for section in ("S3", "FS", "CONSOLE")}
    h1, h2 = boot(directory, network, cleanup, **proxies)
    assert h1.machine and h2.machine
    # The SCM must not certify a name merely because a gateway asks for it.
    h2.variables["OZONE__CLUSTER__HTTPS_NAMES"] = f"lb.test,h1,{h1.address},bank.test"
    h1.variables |= {
        f"OZONE__{name.upper().replace('.', '__')}": value
        for name, value in (setting.split("=") for setting in create_provider(directory))
    }
    (directory / "keys.json").chmod(0o644)
    printed, ca_file, keys = start(h1, h2), copy_ca(h1), h1.access_key()
    for host in (h1, h2):
        check_gateways(host, keys, ca_file)
        for port in (S3, WEBHDFS):
            own = {host.name, host.address, "lb.test", "localhost", "127.0.0.1", "0:0:0:0:0:0:0:1"}
            assert names(served(host, port, ca_file)) == own

    # The printed commands work on another host.
    assert f"a copy of `{h1.certificates}/ca.pem`" in printed
    (directory / "Get.java").write_text(GET)
    urls = [f"https://h1:{port}" for port in PORTS]
    assert all(url in printed for url in urls)
    java = "java -Djavax.net.ssl.trustStore=truststore.p12 -Djavax.net.ssl.trustStorePassword=changeit Get.java"
    commands = printed.split("ca.pem`:\n")[1]
    output = h2.machine.run(f"cd {directory}\n{commands}\ncmp $AWS_CA_BUNDLE ca.pem\n{java} {' '.join(urls)}")
    assert "<Code>AccessDenied</Code>" in output and output.endswith("403\n404\n200\n"), output

    h1.run("s3 policy attach readonly --user ann")
    (directory / "token.jwt").write_text(sign_token(directory, "ann", []))
    user = {"OZONE_CA_FILE": str(ca_file), "OZONE_SESSION_FILE": str(directory / "session")}
    assert "logged in as ann" in h2.run(f"login https://h1:{S3} --oidc-token {directory}/token.jwt", **user)

    credential = f"{keys['AWS_ACCESS_KEY_ID']}:{keys['AWS_SECRET_ACCESS_KEY']}"
    assert "alice" in h2.machine.run(f"curl -fsS --cacert {ca_file} -u {credential} https://h1:{CONSOLE}/api/v1/session")

    # A share link is a secret, also if it is requested through a tunnel or a proxy.
    h1.s3(keys).create_bucket(Bucket="pay")
    h1.s3(keys).put_object(Bucket="pay", Key="k", Body=b"private")
    share = f"""curl -fsS --cacert {ca_file} -u {credential} --json '{{"key":"k","expiresInSeconds":600}}'"""
    for machine, origin in (
        (h2.machine, "https://h1"),
        (h2.machine, "-H 'X-Forwarded-Proto: https' http://h1"),
        (h1.machine, "http://localhost"),
    ):
        link = json.loads(machine.run(f"{share} {origin}:{CONSOLE}/api/v1/volumes/s3v/buckets/pay/object/share"))["url"]
        assert link.startswith(f"https://h1:{S3}/"), origin
        assert h2.machine.run(f"curl -fsS --cacert {ca_file} '{link}'") == "private"

    console = f"{h1.address}:{CONSOLE}"
    for path, body in (("session", "{}"), ("session/password", "{}"), ("session/oidc/finish", "{}"), ("users", None)):
        status, _, text = request(f"http://{console}/api/v1/{path}", body=body, x_forwarded_proto="https")
        assert status == 403 and f"use https://{console}" in text, path
    status, headers, _ = request(f"http://{console}/buckets?a=b")
    assert (status, headers["location"]) == (307, f"https://{console}/buckets?a=b")

    # Loopback and a trusted proxy may use plain HTTP, but the proxy's client may not.
    def plain(name: str, *headers: str) -> str:
        curl = "curl -sS -o /dev/null -w '%{http_code} '" + "".join(f" -H '{header}'" for header in headers)
        sts = "Version=2011-06-15&Action=AssumeRoleWithLDAPIdentity"
        return f"""{curl} -d '{sts}' {name}:9878; {curl} -u {credential} {name}:{CONSOLE}/api/v1/session
            {curl} '{name}:14000{LIST}&delegation=invalid'"""

    allowed, forwarded = h1.machine.run(plain("localhost")).split(), f"X-Forwarded-For: {NETWORK}.254"
    assert allowed[:2] == ["400", "200"]
    assert h2.machine.run(plain("h1", forwarded, "X-Forwarded-Proto: https")).split() == allowed
    assert h2.machine.run(plain("h1", forwarded, "X-Forwarded-Proto: http")).split() == ["403"] * 3
    assert "urlString" in h2.machine.run(f"curl -sS -H 'X-Forwarded-Proto: https' 'h1:14000{TOKEN}'")

    # A page whose name resolves to the gateway cannot claim a user name, whichever `User-Agent` it sets.
    for name, expected in (("page.test", 403), ("h1", 200), ("lb.test", 200)):
        assert request(f"http://{h1.address}:14000{LIST}&user.name=alice", host=f"{name}:14000")[0] == expected, name

    # The certificate of an HTTPS port is no credential inside the cluster.
    (stolen := directory / "stolen").mkdir()
    run(["install", "-m600", h2.certificates / "s3g/https.pem", stolen / "identity.pem"])
    run(["cp", ca_file, stolen])
    h2.fails("admin cert list", "subject alternative name", OZONE_CERTIFICATES=str(stolen))
    purposes = run(["openssl", "x509", "-in", stolen / "identity.pem", "-noout", "-purpose"])
    assert "SSL client : No" in purposes and "SSL server CA : No" in purposes


def test_certificates_are_renewed_without_a_restart_and_yield_to_an_admins(network, directory, cleanup):
    h1, h2 = boot(directory, network, cleanup, OZONE__SCM__CERTIFICATE_LIFETIME="90s")
    h2.variables["OZONE__FS__ALWAYS_ISSUE_TOKENS"] = "false"
    self_signed_certificate(h1.directory / "own", h1.address)
    (h1.directory / "own.key").chmod(0o644)
    h1.configure("fs", 'tls_certificate = "own.pem"\ntls_key = "own.key"')
    start(h1, h2)
    ca_file, processes = copy_ca(h1), (h1.children(), h2.children())
    assert names(served(h1, WEBHDFS, h1.directory / "own.pem")) == {h1.address}
    # A client that would get no token anyway is not sent to HTTPS.
    assert json.loads(request(f"http://{h2.address}:14000{TOKEN}")[2]) == {"Token": None}
    ports = [(h1, S3), (h1, CONSOLE), (h2, S3), (h2, WEBHDFS)]

    def wait_for_other(field: str, change) -> None:
        before = [served(host, port, ca_file)[field] for host, port in ports]
        change()
        for (host, port), old in zip(ports, before, strict=True):
            wait_for(f"{host.name}:{port} has another {field}", lambda: served(host, port, ca_file)[field] != old)  # noqa: B023

    wait_for_other("serialNumber", lambda: None)
    # The clients keep their CA file.
    wait_for_other("issuer", lambda: h1.run("admin cert rotate-ca --wait"))
    assert (h1.children(), h2.children()) == processes

    h2.stop("server")
    h1.stop("server")
    h2.spawn("server")
    h2.wait_until_live("s3g")
    assert served(h2, S3, ca_file), "a gateway must serve its stored certificate while the SCM is down"


@pytest.fixture(scope="session")
def kdc_installed(privileges):
    tool("krb5kdc")
    # The first run downloads Hadoop, which a test with hosts cannot.
    script("hadoop-client.sh", "-version")


def test_kerberos_yields_a_reusable_secret_only_with_encryption(kdc_installed, network, kdc, directory, cleanup):
    host = Server(directory / "h1", f"{NETWORK}.254")
    cleanup.callback(host.kill)
    keytab = host.directory / "service.keytab"
    keytab.write_bytes(kdc.keytab("service", f"nn/{host.address}", f"HTTP/{host.address}").read_bytes())
    keytab.chmod(0o600)
    host.configure("fs.kerberos", f'keytab = "{keytab}"\nprincipal = "nn/{host.address}@{kdc.realm}"')
    host.variables |= {"KRB5_CONFIG": kdc.variables["KRB5_CONFIG"], "KRB5RCACHEDIR": str(host.data)}
    host.run(f"init --managers {host.address}")
    give_files(directory)
    host.start()
    host.wait_until_ready()
    ca_file, ticket = copy_ca(host), kdc.kinit("alice", kdc.keytab("alice", "alice"))

    def curl(url: str) -> str:
        return run(["curl", "-sSi", "--noproxy", "*", "--cacert", ca_file, "--negotiate", "-u", ":", url], ticket)

    secure, plain = f"https://{host.address}:{WEBHDFS}", f"http://{host.address}:14000"
    assert "hadoop.auth=" in curl(secure + LIST)
    assert "FileStatuses" in (listed := curl(plain + LIST)) and "hadoop.auth=" not in listed
    assert f"use {secure}" in curl(plain + TOKEN)
    user = {"OZONE_CA_FILE": str(ca_file), "OZONE_SESSION_FILE": str(directory / "session")}
    assert "logged in as alice" in host.run(f"login {secure} --kerberos", **ticket, **user)

    # Another host cannot use a redirect that it has seen on plain HTTP.
    (other := Server(directory / "h2")).boot(network)
    assert other.machine
    response = curl(f"{plain}/webhdfs/v1/absent?op=OPEN&noredirect=true")
    location = json.loads(response[response.rindex('{"Location"') :])["Location"]
    assert request(location)[0] == 404
    assert "was not issued by this cluster for this request and client" in other.machine.run(f"curl -sS '{location}'")

    (source := directory / "GetToken.java").write_text(GET_TOKEN)
    words = [kdc.java_option, source, f"hdfs://{host.address}:8020", f"nn/{host.address}@{kdc.realm}"]
    *refused, issued = script("hadoop-client.sh", *words, variables=ticket).splitlines()[-3:]
    assert all("put `privacy` first" in line for line in refused), refused
    assert issued == "privacy,authentication: HDFS_DELEGATION_TOKEN"


def test_a_port_in_use_leaves_plain_http_serving_and_shows_in_the_status(servers, cleanup):
    (host,) = servers(1)
    cleanup.enter_context(socket.create_server((host.address, S3)))
    host.run(f"init --managers {host.address}")
    host.start()
    host.wait_until_ready()
    host.s3().list_buckets()
    wait_for("the status has it", lambda: "GATEWAY_CERTIFICATE_BROKEN" in host.attempt("admin status --json").stdout)


def test_single_sign_on_of_the_console_trusts_the_clusters_ca(servers, directory, cleanup):
    class Provider(BaseHTTPRequestHandler):
        def do_GET(self):
            self.reply({"issuer": issuer, "authorization_endpoint": issuer, "token_endpoint": issuer})

        def do_POST(self):
            (nonce,) = parse_qs(self.rfile.read(int(self.headers["content-length"])).decode())["code"]
            self.reply({"id_token": sign_token(directory, "ann", [], nonce=nonce)})

        def reply(self, document):
            self.send_response(200)
            self.end_headers()
            self.wfile.write(json.dumps(document).encode())

    provider = cleanup.enter_context(ThreadingHTTPServer(("127.0.0.1", 0), Provider))
    threading.Thread(target=provider.serve_forever).start()
    cleanup.callback(provider.shutdown)
    issuer, (host,) = f"http://127.0.0.1:{provider.server_port}", servers(1)
    settings = create_provider(directory)
    settings += ["s3.plain=false", f"console.oidc.issuer={issuer}", "console.oidc.client_id=o3"]
    (directory / "keys.json").chmod(0o644)
    host.run(f"init --managers {host.address}")
    host.start("server" + "".join(f" --set {setting}" for setting in settings))
    host.wait_until_ready()
    host.run("s3 policy attach readonly --user ann")
    ca_file, api = copy_ca(host), f"https://{host.address}:{CONSOLE}/api/v1/session/oidc"
    started = json.loads(request(f"{api}/start", ca_file, "")[2])
    query = parse_qs(urlsplit(started["url"]).query)
    body = json.dumps({"flow": started["flow"], "state": query["state"][0], "code": query["nonce"][0]})
    status, _, text = request(f"{api}/finish", ca_file, body, content_type="application/json")
    assert status == 200 and "ann" in text, text
