"""Calls the typed gRPC services with grpcurl, which learns their messages by reflection alone."""

import base64
import json
import re
import signal
import subprocess
import time
import uuid
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import pytest

from harness.host import RPC_PORTS, Host
from harness.program import ENVIRONMENT, attempt, output, run
from harness.roles import RoleCluster
from harness.s3 import key_pair, temporary_keys
from harness.tools import tool
from harness.wait import wait_for

SERVICES = {"om": "ozone.om.v1.OzoneManager", "scm": "ozone.scm.v1.StorageContainerManager"}
BUCKET = {"volume": "s3v", "bucket": "photos"}


@pytest.fixture(scope="session", autouse=True)
def grpcurl():
    """Skips a test without grpcurl before it starts a cluster."""
    tool("grpcurl")


@dataclass(frozen=True)
class Caller:
    """The options of grpcurl for one manager and one credential."""

    host: Host
    role: str
    flags: tuple[str, ...]

    def sending(self, *entries: str) -> Caller:
        return replace(self, flags=(*self.flags, *(f"-rpc-header={entry}" for entry in entries)))

    def with_key(self, access_key: str, secret: str) -> Caller:
        return self.sending(f"authorization: Basic {encode(f'{access_key}:{secret}')}")

    def with_certificate(self, directory: Path) -> Caller:
        return replace(self, flags=(*self.flags, f"-cert={directory}/identity.pem", f"-key={directory}/identity.pem"))

    def command(self, *words: str, flags: tuple[str, ...] = ()) -> list[str]:
        address = f"{self.host.address}:{RPC_PORTS[self.role]}"
        return [str(tool("grpcurl")), "-max-time=60", *self.flags, *flags, address, *words]

    def attempt(self, method: str, request: Any, *flags: str) -> subprocess.CompletedProcess[str]:
        name = method if "/" in method else f"{SERVICES[self.role]}/{method}"
        return attempt(self.command(name, flags=("-d=@", *flags)), stdin=json.dumps(request))

    def call(self, method: str, **request: Any) -> Any:
        return json.loads(output(self.attempt(method, request)))

    def fails(self, method: str, *expected: str, **request: Any) -> None:
        """Makes a call that must fail, with all of `expected` in its status or its trailers."""
        done = self.attempt(method, request, "-v")
        printed = done.stdout + done.stderr
        assert done.returncode != 0 and all(text in printed for text in expected), f"{expected}: {printed}"

    def is_serving(self, service: str) -> bool:
        return bool(self.call("grpc.health.v1.Health/Check", service=service)["status"] == "SERVING")


def encode(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


def stranger(cluster: RoleCluster, host: Host, role: str) -> Caller:
    """Returns a caller without credentials, which verifies the server's certificate."""
    roots = cluster.first.certificates / "admin/ca.pem"
    return Caller(host, role, (f"-cacert={roots}", f"-authority={role}.ozone.internal"))


def assert_audited(caller: Caller, *fields: str) -> None:
    path = caller.host.directory / f"{caller.role}.audit"
    wait_for(
        f"an audit record has {fields}",
        lambda: any(all(field in line for field in fields) for line in path.read_text().splitlines()),
    )


@pytest.mark.soak
def test_grpcurl_manages_a_cluster_by_reflection_alone(one_host):
    cluster = one_host
    cluster.init_certificates()
    cluster.start_with_tokens()
    om, scm = (stranger(cluster, cluster.first, role) for role in SERVICES)
    check_discovery(om)
    check_discovery(scm)
    admin = om.with_certificate(cluster.first.certificates / "admin")
    check_namespace(cluster, admin)
    check_users(cluster, om, admin)
    check_retries(admin)
    check_scm(cluster, scm)


def check_discovery(caller: Caller) -> None:
    service = SERVICES[caller.role]
    reflection = {f"grpc.reflection.{version}.ServerReflection" for version in ("v1", "v1alpha")}
    listed = set(run(caller.command("list")).split())
    assert listed == {service, "grpc.health.v1.Health", "ozone.rpc.v1.Sessions"} | reflection, listed
    assert re.search(r"// Returns the \w+'s status.\n *rpc Status ", run(caller.command("describe", service)))
    for name in reflection:
        assert service in str(caller.call(f"{name}/ServerReflectionInfo", listServices=""))
    wait_for("the manager is serving", lambda: caller.is_serving("") and caller.is_serving(service))
    caller.fails("Status", "Code: Unauthenticated", "admin's certificate")
    replace(caller, flags=("-plaintext",)).fails("Status", "requires TLS")
    other = "scm" if caller.role == "om" else "om"
    replace(caller, flags=(caller.flags[0], f"-authority={other}.ozone.internal")).fails("Status", "is valid for")


def check_namespace(cluster: RoleCluster, admin: Caller) -> None:
    assert admin.sending("ozone-request-id: chosen-1").call("CreateVolume", volume="typed")["owner"] == "ozone"
    record = "user=ozone op=CREATE_VOLUME resource=/typed result=SUCCESS reason=admin request_id=chosen-1 "
    assert_audited(admin, record)
    admin.call("CreateBucket", address={"volume": "typed", "bucket": "first"}, quotaNames=7)
    assert "first" in cluster.run("sh bucket list /typed")
    admin.fails("InfoVolume", "Code: NotFound", "code: VOLUME_NOT_FOUND", "ozone-retry: never", volume="no1")
    admin.fails("CreateBucket", "Code: InvalidArgument")
    admin.fails("InfoVolume", "Code: InvalidArgument", volume="\n€" * 100_000)
    admin.fails("InfoVolume", "exceeds the maximum", volume="x" * (2 << 20))
    assert admin.sending("ozone-user: carol").call("GetCaller")["user"] == "carol"


def check_users(cluster: RoleCluster, om: Caller, admin: Caller) -> None:
    secret = admin.call("GetSecret", user="alice", create=True)["secretKey"]
    alice = om.with_key("alice", secret)
    keys = key_pair("alice", secret)
    s3 = cluster.s3(keys)
    s3.create_bucket(Bucket="photos")
    s3.put_object(Bucket="photos", Key="cat", Body=bytes(100_000))
    alice.call("CommitKey", bucket=BUCKET, key=encode("note"), length=5, inline=encode("hello"), isInline=True)
    assert s3.get_object(Bucket="photos", Key="note")["Body"].read() == b"hello"
    listed = alice.call("ListKeys", bucket=BUCKET, limit=10)["keys"]
    assert [(key["key"], key["length"]) for key in listed] == [(encode("cat"), "100000"), (encode("note"), "5")]
    # This request is larger than any that a stranger may send.
    alice.call("DeleteKeys", bucket=BUCKET, keys=[encode(f"{number:0200}") for number in range(1000)])
    grant = alice.call("AcquireGrant", replication="RATIS/ONE", blocks=1, maxBlockLength=1024)["id"]
    admin.fails("RenewGrant", "ozone-error-code: ", grant=grant)
    assert alice.call("RenewGrant", grant=grant)["id"] == grant

    alice.fails("AddShard", "Code: PermissionDenied", "ozone-error-code: PERMISSION_DENIED")
    assert_audited(om, "user=alice op=ADD_SHARD", "decision=deny client=127.")
    alice.sending("ozone-user: ozone").fails("AddShard", "Code: PermissionDenied", "on behalf of another user")
    om.with_certificate(cluster.first.certificates / "s3g").fails("Status", "needs an admin's certificate")

    issued = temporary_keys(cluster.first.s3(keys, "sts"))
    session = om.with_key(issued["AWS_ACCESS_KEY_ID"], issued["AWS_SECRET_ACCESS_KEY"])
    session = session.sending(f"ozone-session-token: {issued['AWS_SESSION_TOKEN']}")
    assert session.call("GetCaller")["user"] == "alice"
    session.fails("GetSecret", "Code: PermissionDenied", user="alice")

    admin.call("GetSecret", user="bob", create=True)
    mistyped = om.with_key("bob", "mistyped")
    outcomes = (mistyped.attempt("GetCaller", {}).stderr for _ in range(200))
    assert "is wrong" in next(outcomes)
    refusal = next(outcome for outcome in outcomes if "is wrong" not in outcome)
    assert "Code: ResourceExhausted" in refusal and "too many failed logins" in refusal
    assert_audited(om, "op=CONNECT", "access key `bob` is wrong", "decision=deny")
    assert alice.call("GetCaller")["user"] == "alice"
    admin.call("RevokeSecret", user="alice")
    alice.fails("GetCaller", "Code: Unauthenticated", "revoked")
    assert secret not in cluster.logs("log", "audit")


def check_retries(admin: Caller) -> None:
    def sessions() -> float:
        return admin.host.metric("om", 'ozone_consensus_sessions{group="om"}')

    before = sessions()
    for user in ("u1", "u2", "u3"):
        admin.sending(f"ozone-client-id: {client_id()}").call("GetSecret", user=user, create=True)
    numbered = admin.sending(f"ozone-client-id: {client_id()}")
    first = numbered.sending("ozone-sequence: 1")
    assert first.call("CreateVolume", volume="once") == first.call("CreateVolume", volume="once")
    numbered.sending("ozone-sequence: 2").fails("CreateVolume", "Code: AlreadyExists", volume="once")
    wait_for("only the numbered calls have left a session", lambda: sessions() == before + 1)


def client_id() -> uuid.UUID:
    """Returns a UUID of version 7."""
    return uuid.UUID(f"{time.time_ns() // 1_000_000:012x}7{uuid.uuid4().hex[13:]}")


def check_scm(cluster: RoleCluster, scm: Caller) -> None:
    admin = scm.with_certificate(cluster.first.certificates / "admin")
    assert [node["address"]["host"] for node in admin.call("ListNodes")["nodes"]] == [cluster.first.address]
    admin.call("SetReplicationManager", running=True)
    assert_audited(scm, "user=ozone op=START_REPLICATION_MANAGER", "result=SUCCESS request_id=grpc-")
    admin.sending("ozone-user: carol").fails("ExitSafeMode", "Code: PermissionDenied")
    scm.with_key("bob", "any").fails("ListNodes", "Code: Unauthenticated", "accepts no access keys")


def test_followers_name_the_leader_and_a_retry_survives_its_failure(three_hosts):
    cluster = three_hosts
    cluster.init_certificates()
    cluster.found("scm")
    cluster.found("om", OZONE_JOIN_TOKEN=cluster.token("om", uses=3))
    admin = cluster.first.certificates / "admin"
    scms = [stranger(cluster, host, "scm").with_certificate(admin) for host in cluster.managers]
    wait_for("the SCMs name their leader", lambda: call_all(scms, "ListNodes"))

    oms = [stranger(cluster, host, "om").with_certificate(admin) for host in cluster.managers]
    wait_for("all OMs are serving", lambda: all(om.is_serving("") for om in oms))
    call = f"ozone-client-id: {client_id()}", "ozone-sequence: 1"
    numbered = [om.sending(*call) for om in oms]
    leader, created = wait_for("an OM leads", lambda: call_all(numbered, "CreateVolume", volume="one"))
    wait_for("all OMs serve reads", lambda: all(om.attempt("InfoVolume", {"volume": "one"}).stdout for om in oms))
    leader.host.kill("om")
    numbered.remove(leader)
    last, retried = wait_for("another OM leads", lambda: call_all(numbered, "CreateVolume", volume="one"))
    assert retried == created
    numbered.remove(last)
    check_shutdown(last, numbered[0].host)


def call_all(members: list[Caller], method: str, **request: Any) -> tuple[Caller, Any] | None:
    """Returns the leader and its response if the other members name it. Returns None during an election."""
    leader = next((member for member in members if member.is_serving("leader")), None)
    if not leader:
        return None
    done = leader.attempt(method, request)
    address = f"ozone-leader: {leader.host.address}:{RPC_PORTS[leader.role]}"
    for follower in (member for member in members if member != leader):
        refused = follower.attempt(method, request, "-v")
        printed = refused.stdout + refused.stderr
        if not all(text in printed for text in ("Code: Unavailable", "ozone-error-code: NOT_LEADER", address)):
            return None
    return (leader, json.loads(done.stdout)) if done.returncode == 0 else None


def check_shutdown(last: Caller, other: Host) -> None:
    """A member without a quorum is not serving, and a watcher does not keep it from stopping."""
    watch = last.command("grpc.health.v1.Health/Watch")
    with subprocess.Popen(watch, env=ENVIRONMENT, stdout=subprocess.PIPE, text=True) as watcher:
        assert watcher.stdout and any('"SERVING"' in line for line in watcher.stdout)
        other.kill("om")
        assert any('"NOT_SERVING"' in line for line in watcher.stdout)
        last.host.signal("om", signal.SIGTERM)
        assert (watcher.wait(60), last.host.wait("om", 60)) == (0, 0)
    assert "have not ended their requests" not in last.host.log("om")


def test_typed_calls_name_their_user_in_insecure_mode(one_host):
    cluster = one_host
    cluster.init_insecure()
    cluster.found("scm")
    cluster.found("om")
    om = Caller(cluster.first, "om", ("-plaintext",))
    wait_for("the OM is serving", lambda: om.is_serving(""))
    assert om.sending("ozone-user: ozone").call("CreateVolume", volume="open")["owner"] == "ozone"
    om.sending("ozone-user: alice").fails("AddShard", "Code: PermissionDenied")
    om.fails("ListVolumes", "Code: Unauthenticated")
    om.with_key("alice", "any").fails("Status", "requires TLS")
    check_malformed_requests(om)


def check_malformed_requests(om: Caller) -> None:
    """Sends what grpcurl cannot: bytes that are no request."""
    curl = ["curl", "-sS", "--noproxy", "*", "-m60", "--http2-prior-knowledge", "-D-", "--data-binary", "@-"]
    curl += ["-H", "content-type: application/grpc", "-H", "ozone-user: ozone"]
    for method, body, status in [
        ("InfoVolume", b"\0\0\0\0\2\x0a\x7f", 3),  # The field is longer than the message.
        ("InfoVolume", b"\0\0\0\0\3\x0a\1\xff", 3),  # The string is not UTF-8.
        ("Status", b"\0\0\0\x10\0" + b"\x0b" * 4096, 3),  # Groups are nested too deeply.
        ("InfoVolume", b"\0\xff\xff\xff\xff", 11),
        ("InfoVolume", b"\0\0\0\0\x09short", 13),
        ("InfoVolume", b"\7\0\0\0\0", 13),
        ("InfoVolume", b"", 13),
        ("LookupSecret", b"", 12),
    ]:
        url = f"http://{om.host.address}:9862/{SERVICES['om']}/{method}"
        done = subprocess.run([*curl, url], input=body, capture_output=True)
        assert f"grpc-status: {status}\r".encode() in done.stdout, f"{body[:20]!r}: {done.stdout!r} {done.stderr!r}"
    assert om.is_serving("")
