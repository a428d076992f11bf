"""Hosts that `ozone init` and `ozone join` set up, and that `ozone server` runs.

If the test runs as root, the commands run as root too, and the data directories belong to another user.
"""

import json
import os
import random
import signal
import socket
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from hosts import ENVIRONMENT, HTTP, PROGRAM, STATUS_PORTS, aws_client, fails, run, wait_for
from unprivileged import BASE, NOBODY

OZONE = str(BASE / "bin/ozone") if os.geteuid() == 0 else PROGRAM
SETTINGS = """# The settings of a package.
[cluster]
# managers = ["h1", "h2", "h3"]
data = "data"
"""


class Server:
    """A host with a loopback address."""

    def __init__(self, directory: Path, address: str) -> None:
        self.directory, self.address = directory, address
        self.config, self.data, self.log = directory / "ozone.toml", directory / "data", directory / "log"
        self.variables = {
            "OZONE_CONFIG": str(self.config),
            "OZONE__CLUSTER__BIND": address,
            "OZONE__S3__DRAIN_DELAY": "0s",
            "OZONE__FS__DRAIN_DELAY": "0s",
        }
        self.process: subprocess.Popen[bytes] | None = None
        directory.mkdir()
        self.install()

    def install(self) -> None:
        """Leaves the host as a package does."""
        if self.data.exists():
            self.data.rename(self.directory / f"lost-{random.getrandbits(32)}")
        self.config.write_text(SETTINGS)
        self.config.chmod(0o644)
        self.data.mkdir(0o750)
        if os.geteuid() == 0:
            os.chown(self.data, int(NOBODY), int(NOBODY))

    def run(self, line: str, **variables: str) -> str:
        return run([OZONE, *line.removeprefix("ozone ").split()], **self.variables | variables)

    def json(self, line: str) -> Any:
        return json.loads(self.run(f"{line} --json"))

    def fails(self, line: str, cause: str) -> None:
        """Runs a command that must fail, and that must not change the settings or create a certificate."""
        before = self.config.read_text(), set(self.data.glob("certificates/*/identity.pem"))
        fails([OZONE, *line.removeprefix("ozone ").split()], cause, **self.variables)
        assert (self.config.read_text(), set(self.data.glob("certificates/*/identity.pem"))) == before, line

    def start(self, flags: str = "") -> None:
        """Starts `ozone server`, and waits for its notification as systemd does."""
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager, self.log.open("wb") as log:
            path = self.directory / f"notify-{random.getrandbits(32)}"
            manager.bind(str(path))
            manager.settimeout(60)
            path.chmod(0o666)
            environment = ENVIRONMENT | self.variables | {"NOTIFY_SOCKET": str(path)}
            self.process = subprocess.Popen([OZONE, "server", *flags.split()], env=environment, stdout=log, stderr=log)
            assert manager.recv(64) == b"READY=1\n"

    def children(self) -> dict[str, int]:
        """Returns the process ID of each running role."""
        assert self.process
        found = {}
        for pid in Path(f"/proc/{self.process.pid}/task/{self.process.pid}/children").read_text().split():
            try:
                found[Path(f"/proc/{pid}/cmdline").read_text().split("\0")[1]] = int(pid)
            except (OSError, IndexError):
                continue  # The process has ended.
        return found

    def stop(self) -> None:
        assert self.process
        self.process.terminate()
        assert self.process.wait(120) == 0
        self.process = None

    def kill(self) -> None:
        """Kills `ozone server`, and waits until its roles have ended with it."""
        if self.process:
            children = self.children().values() if self.process.poll() is None else []
            self.process.kill()
            self.process.wait()
            self.process = None
            wait_for("the roles have ended", lambda: not any(map(is_running, children)))

    def is_ready(self, role: str) -> bool:
        assert self.process and self.process.poll() is None, f"the server on {self.address} has exited"
        try:
            HTTP.open(f"http://{self.address}:{STATUS_PORTS[role]}/health/ready", timeout=5).close()
        except OSError:
            return False
        return True

    def wait_until_ready(self) -> None:
        roles = self.children()
        wait_for(f"{self.address} is ready", lambda: all(map(self.is_ready, roles)))

    def s3(self) -> Any:
        lines = self.run("s3 getsecret -u alice -e").replace("'", "").splitlines()
        keys = dict(line.split()[-1].split("=", 1) for line in lines)
        return aws_client("s3", f"http://{self.address}:9878", keys)

    def wait_for_voters(self, count: int) -> None:
        """Waits until both groups have exactly `count` members, and all of them are healthy voters."""

        def is_complete(group: str) -> bool:
            rows = self.run(f"admin {group} roles").splitlines()
            members = [row for row in rows if ":986" in row and not row.startswith("Warning")]
            is_voter = ("HEALTHY" in row and ("LEADER" in row or "FOLLOWER" in row) for row in members)
            return len(members) == count and all(is_voter)

        wait_for(f"both groups have {count} voters", lambda: is_complete("om") and is_complete("scm"))


def is_running(pid: int) -> bool:
    try:
        return Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split()[0] != "Z"
    except OSError:
        return False


@contextmanager
def servers(root: Path, count: int) -> Iterator[list[Server]]:
    """Yields hosts in a random part of 127.0.0.0/8, and kills them afterwards. Prints their logs after a failure."""
    root.chmod(0o755)
    network = f"127.{random.randrange(2, 255)}.{random.randrange(256)}"
    hosts = [Server(root / f"h{n}", f"{network}.{n}") for n in range(1, count + 1)]
    try:
        yield hosts
    except BaseException:
        for host in (host for host in hosts if host.log.exists()):
            print(f"---- {host.address}", *host.log.read_text().splitlines()[-20:], sep="\n")
        raise
    finally:
        for host in hosts:
            host.kill()


def join_command(output: str) -> str:
    """Returns the command that `ozone init` printed."""
    return next(line.strip() for line in output.splitlines() if "ozone join" in line)


def first_put(root: Path) -> None:
    """Prints the time from three installed hosts to the first object, with the default timers."""
    with servers(root, 3) as hosts:
        start, first = time.monotonic(), hosts[0]
        join = join_command(first.run(f"init --managers {','.join(host.address for host in hosts)}"))
        first.start()
        for host in hosts[1:]:
            host.run(join)
            host.start()
        for host in hosts:
            host.run("health --wait 1min")
        s3 = first.s3()
        s3.create_bucket(Bucket="first")
        s3.put_object(Bucket="first", Key="key", Body=bytes(100_000))
        print(f"first PUT after {time.monotonic() - start:.1f} s")
        assert s3.get_object(Bucket="first", Key="key")["Body"].read() == bytes(100_000)


def init_and_join(root: Path) -> None:
    with servers(root, 4) as (h1, h2, h3, h4):
        init = f"init --managers {h1.address},{h2.address},{h3.address}"
        h1.fails("server", "run `ozone join`")
        h1.fails("init", "ozone init --managers")
        h1.fails(f"{init} --admin a/b", "invalid certificate ID")
        h2.fails(init, "the first of `cluster.managers`")
        join = join_command(h1.run(init))
        h1.fails(init, "already belongs to a cluster")
        h1.fails(f"init --managers {h1.address}", "differs from `cluster.managers`")
        h1.start()
        h1.fails("server", "is in use")
        for host in (h2, h3):
            host.run(join)
            assert "already joined" in host.run(join)
            assert host.config.read_text() == h1.config.read_text()
            host.start()
        h1.wait_until_ready()
        wait_for("three datanodes are healthy", lambda: h3.run("admin datanode list").count("HEALTHY") == 3)
        s3 = h1.s3()
        s3.create_bucket(Bucket="kept")
        s3.put_object(Bucket="kept", Key="key", Body=bytes(100_000), ServerSideEncryption="AES256")
        h2.wait_for_voters(3)
        assert {path.stat().st_uid for path in h2.data.rglob("*.pem")} == {h2.data.stat().st_uid}

        h4.fails(join, "has already been used")
        join_host = h2.run("admin token create --role host").strip()
        h4.fails(f"{join_host} --set cluster.roles=scm,datanode", "is for the role host, not scm")
        command, token = join_host.rsplit(" ", 1)
        h4.run(command, OZONE_JOIN_TOKEN=token)
        identities = h4.data.glob("certificates/*/identity.pem")
        assert {path.parent.name for path in identities} == {"datanode", "s3g", "httpfs"}

        # The first host loses its disk.
        h1.kill()
        h1.install()
        h1.fails(init, "the cluster already exists")
        h1.run(h2.run("admin token create --role manager"))
        h1.start()
        h1.wait_for_voters(3)
        h1.wait_until_ready()
        assert h1.s3().get_object(Bucket="kept", Key="key")["Body"].read() == bytes(100_000)
        assert not any(join.split("-")[-1] in host.log.read_text() for host in (h1, h2, h3))


def standalone(root: Path) -> None:
    with servers(root, 2) as (host, other):
        host.variables["OZONE__CLUSTER__MANAGERS"] = host.address
        host.fails("server --standalone --join-token unused", "would create a new cluster")
        host.config.write_text(SETTINGS + '[telemetry]\naudit_file = "data/audit.log"\n')
        host.start("--standalone")
        host.wait_until_ready()
        s3 = host.s3()
        s3.create_bucket(Bucket="kept")
        s3.put_object(Bucket="kept", Key="key", Body=bytes(100_000))

        # An interrupted `ozone init` is completed, and its cluster does not mix with another.
        cluster = other.run(f"init --managers {other.address}").split()[4]
        (other.data / "INITIALIZING").touch()
        other.fails("server", "was interrupted")
        assert other.run("init").split()[4] == cluster
        other.fails(host.run("admin token create --role manager"), f"belongs to cluster {cluster}")

        assert host.process
        before = host.children()
        host.process.send_signal(signal.SIGHUP)
        wait_for("all roles have reloaded", lambda: all(has_line(host.log, f"[{role}]", "reload") for role in before))
        os.kill(before["datanode"], signal.SIGKILL)
        wait_for("the datanode runs again", lambda: host.children().get("datanode") not in (None, before["datanode"]))
        host.wait_until_ready()
        assert host.children() | {"datanode": 0} == before | {"datanode": 0}
        host.stop()
        stopped = [line.split('"')[1] for line in host.log.read_text().splitlines() if "a role has stopped" in line]
        assert sorted(stopped[:3]) + stopped[3:] == ["console", "httpfs", "s3g", "om", "datanode", "scm"]
        assert "kept" in (host.data / "audit-om.log").read_text()

        host.start("--standalone")
        host.wait_until_ready()
        assert s3.get_object(Bucket="kept", Key="key")["Body"].read() == bytes(100_000)
        host.kill()
        (host.data / "certificates").rename(host.data / "lost")
        host.fails("server --standalone", "has no certificate")


def has_line(log: Path, prefix: str, text: str) -> bool:
    return any(line.startswith(prefix) and text in line for line in log.read_text().splitlines())


def bootstrap_secret(root: Path) -> None:
    with servers(root, 4) as (h1, h2, h3, gateway):
        secret, managers = root / "secret", (h1, h2, h3)
        for host in (*managers, gateway):
            host.variables["OZONE__CLUSTER__MANAGERS"] = ",".join(manager.address for manager in managers)
            host.variables["OZONE__CLUSTER__ROLES"] = "s3g" if host is gateway else "scm,om"
            host.variables["OZONE__SCM__SAFEMODE_MIN_DATANODES"] = "0"
        flag = f"--bootstrap-secret-file {secret}"
        for text, mode, cause in [
            ("x" * 31, 0o600, "at least 32"),
            ("x" * 4097, 0o600, "too large"),
            ("x" * 32, 0o644, "other users can access it"),
        ]:
            secret.write_text(text)
            secret.chmod(mode)
            h1.fails(f"server {flag}", cause)
        secret.chmod(0o440 if os.geteuid() == 0 else 0o400)
        for host in (gateway, h3, h1, h2):
            host.start(flag)
        for host in (*managers, gateway):
            host.wait_until_ready()
        h3.wait_for_voters(3)
        h2.run("sh volume create /kept")

        # The first host starts empty while the others are down.
        for host in managers:
            host.kill()
        h1.install()
        h1.start(flag)
        wait_for("the SCM waits", lambda: has_line(h1.log, "[scm]", "is unreachable"))
        assert not (h1.data / "scm/SCM").exists()
        for host in (h2, h3):
            host.start(flag)
        for host in managers:
            host.wait_until_ready()
        h1.wait_for_voters(3)
        assert "kept" in h1.run("sh volume list")

        # After a rotation the secret is void, and a new host needs a token.
        for line in ("rotate-ca --wait", "renew", "retire-ca --wait"):
            h2.run(f"admin cert {line}")
        token = h2.json("admin token create --role host")["token"]
        gateway.kill()
        gateway.install()
        gateway.start(f"{flag} --join-token {token}")
        h3.kill()
        h3.start(flag)
        for host in (gateway, h3):
            host.wait_until_ready()
        assert "kept" in h3.run("sh volume list")


def expired_host(root: Path) -> None:
    """A host that was off until all its certificates expired joins its own SCM again, and keeps its IDs."""
    with servers(root, 1) as (host,):
        lifetimes = '[scm]\ncertificate_lifetime = "20s"\nadmin_certificate_lifetime = "20s"\n'
        host.config.write_text(SETTINGS + lifetimes + '[om]\nreplication = "ONE"\n')
        host.run(f"init --managers {host.address}")
        host.start()
        host.wait_until_ready()
        s3 = host.s3()
        s3.create_bucket(Bucket="kept")
        s3.put_object(Bucket="kept", Key="key", Body=bytes(100_000))
        ids = [entry["id"] for entry in host.json("admin cert list")]
        host.stop()
        end = time.time() + 20
        wait_for("all certificates have expired", lambda: time.time() > end + 1)
        host.start()
        wait_for("the OM is refused", lambda: has_line(host.log, "[om]", "ozone join"))
        wait_for("the SCM runs", lambda: has_line(host.log, "[scm]", "became the Raft leader"))
        host.run(host.run("admin token create --role manager"))
        host.run("health --wait 1min")
        assert s3.get_object(Bucket="kept", Key="key")["Body"].read() == bytes(100_000)
        assert [entry["id"] for entry in host.json("admin cert list")] == ids


def shared_secret(root: Path) -> None:
    """A cluster without certificates needs no `ozone join`."""
    with servers(root, 2) as (h1, h2):
        managers = f'managers = ["{h1.address}", "{h2.address}"]\n'
        for host in (h1, h2):
            host.config.write_text(SETTINGS + managers + 'secret_file = "data/secret"\n[security]\nenabled = true\n')
            host.variables["OZONE_SECRET_FILE"] = str(root / "secret")
            host.variables["OZONE_USER"] = "root"
        h1.run("init")
        h1.fails("init", "already belongs to a cluster")
        h2.fails("server", "is missing")
        run(["cp", "-p", h1.data / "secret", h2.data])
        run(["cp", h1.data / "secret", root])
        for host in (h2, h1):
            host.start()
        h2.run("health --wait 1min")
        h2.wait_for_voters(2)

        # A role that hangs is killed, and does not keep the later roles from stopping.
        assert h2.process
        children = h2.children()
        os.kill(children["om"], signal.SIGSTOP)
        h2.process.terminate()
        assert h2.process.wait(120) == 1 and "om was killed" in h2.log.read_text()
        assert not any(map(is_running, children.values()))
