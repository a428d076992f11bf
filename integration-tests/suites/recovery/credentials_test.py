"""A credential works exactly until its origin is revoked, whichever backups are restored in between.

The model notes what was issued from what, and what was revoked. It does not know how O3 links them.
"""

import base64
import json
import shutil
import time
from collections import Counter
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from http.client import HTTPConnection
from pathlib import Path
from random import Random
from typing import Any
from urllib.parse import urlencode, urlsplit

from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from botocore.exceptions import ClientError

from harness import IS_LONG, SEED, s3
from harness.program import attempt, program
from harness.server import Server, form_cluster
from harness.wait import TIMEOUT, wait_for

USERS = ("ann", "bob")
S3, CONSOLE, WEBHDFS = 9878, 9888, 14000
# A restore of so many directories outlasts a command. It makes its changes in rounds.
DIRECTORIES, ROUND = 3000, 256
CREDENTIALS_MAX, GUESSES_MAX = 50, 6
SCHEMA = {"type": "struct", "fields": [{"id": 1, "name": "id", "type": "long", "required": False}]}
# What each kind of credential can obtain. All other pairs are tried too, wherever a protocol can express them.
OBTAINABLE = {
    "key": {"key", "session", "console", "token", "url", "bearer", "vended", "restore"},
    "session": {"console", "url", "vended", "restore"},
    "vended": {"console", "url"},
    "console": {"key", "url", "restore"},
    "bearer": {"vended"},
    "token": {"restore"},
    "url": set(),
}


@dataclass(eq=False)
class Credential:
    kind: str
    user: str
    parent: Credential | None
    # How a client presents it: as variables of the AWS clients or of Hadoop, as HTTP headers, or in a URL.
    variables: Mapping[str, str] = field(default_factory=dict)
    headers: Mapping[str, str] = field(default_factory=dict)
    url: str = ""
    is_revoked: bool = False

    def __repr__(self) -> str:
        return f"{self.kind} of {self.parent or f'{self.user} ({self.name})'}"

    @property
    def name(self) -> str:
        return self.variables.get("AWS_ACCESS_KEY_ID", "")

    def lineage(self) -> list[Credential]:
        return [self, *(self.parent.lineage() if self.parent else [])]


@dataclass
class Metadata:
    """What a backup captures."""

    stored: set[Credential] = field(default_factory=set)
    expired: set[Credential] = field(default_factory=set)
    suspended: set[str] = field(default_factory=set)
    deletions: Counter[str] = field(default_factory=Counter)

    def copy(self) -> Metadata:
        return Metadata(set(self.stored), set(self.expired), set(self.suspended), Counter(self.deletions))


class Site:
    """A server, and the clients with which its users obtain and present credentials."""

    def __init__(self, host: Server) -> None:
        self.host, self.numbers, self.tables = host, iter(range(10**6)), dict[str, str]()
        host.variables |= {"OZONE__S3__SECRET_CACHE_TTL": "10ms"}
        form_cluster([host], managers=1).wait_until_healthy()
        host.run("admin backup keygen")
        self.target = host.directory / "backups"
        self.target.mkdir()
        self.target.chmod(0o777)
        self.ca_file = shutil.copy(next(host.certificates.rglob("ca.pem")), host.directory / "ca.pem")

    def prepare(self, key: Credential) -> None:
        """Gives a user a warehouse with a table, a file in that, and a snapshot of many directories."""
        bucket = key.user
        self.host.run(f"sh bucket create /s3v/{bucket} --layout fso --user {key.user}")
        assert self.catalog(key, "POST", "namespaces", {"namespace": ["n"]})
        table = self.catalog(key, "POST", "namespaces/n/tables", {"name": "t", "schema": SCHEMA})
        self.tables[key.user] = urlsplit(table["metadata"]["location"]).path[1:] + "/file"
        self.host.s3(key.variables).put_object(Bucket=bucket, Key=self.tables[key.user], Body=b"private")
        paths = " ".join(f"/s3v/{bucket}/many/{number}" + "/d" * 29 for number in range(DIRECTORIES // 30))
        for line in (f"fs -mkdir -p {paths}", f"sh snapshot create /s3v/{bucket} source"):
            assert self.command(key, line) is not None

    def send(self, port: int, method: str, path: str, headers: Mapping[str, str], body: Any = None) -> Any:
        """Returns the response with its `data`, or None if the server refuses the credential."""
        connection = HTTPConnection(self.host.address, port, timeout=TIMEOUT)
        try:
            text = json.dumps(body) if isinstance(body, dict) else body
            connection.request(method, path, text, {"Content-Type": "application/json", **headers})
            response: Any = connection.getresponse()
            response.data = response.read()
        finally:
            connection.close()
        assert response.status < 300 or response.status in (400, 401, 403), (path, response.status, response.data)
        return response if response.status < 300 else None

    def command(self, by: Credential, line: str) -> str | None:
        variables = {"OZONE_OM_ADDRESS": f"{self.host.address}:9862", "OZONE_CA_FILE": str(self.ca_file)}
        result = attempt([program(), *line.split()], {**variables, **by.variables}) if by.variables else None
        return result.stdout if result and result.returncode == 0 else None

    def console(self, by: Credential, method: str, path: str, body: Any = None) -> Any:
        response = self.send(CONSOLE, method, f"/api/v1{path}", by.headers, body)
        return response and json.loads(response.data)

    def catalog(self, by: Credential, method: str, path: str, body: Any = None) -> Any:
        path, headers = f"/_iceberg/v1/{by.user}/{path}", by.headers
        if by.name:
            request = AWSRequest(method, f"http://{self.host.address}:{S3}{path}", data=body and json.dumps(body))
            keys = Credentials(by.name, by.variables["AWS_SECRET_ACCESS_KEY"], by.variables.get("AWS_SESSION_TOKEN"))
            SigV4Auth(keys, "s3", "us-east-1").add_auth(request)
            headers = dict(request.headers)
        response = self.send(S3, method, path, headers, body)
        return response and json.loads(response.data)

    def obtain(self, kind: str, by: Credential) -> Credential | None:
        """Requests a credential with another one. Returns None if that is refused or cannot be expressed."""
        fields = getattr(self, f"new_{kind}")(by)
        # An access key stands alone, if its user has proved to have one.
        is_root = kind == "key" and all(it.kind in ("key", "console") for it in by.lineage())
        return Credential(kind, by.user, None if is_root else by, **fields) if fields else None

    def new_key(self, by: Credential) -> Any:
        if by.kind == "console":
            key = self.console(by, "POST", "/access-keys", {"user": by.user})
            return key and {"variables": s3.key_pair(key["accessKey"], key["secretKey"])}
        printed = self.command(by, f"s3 accesskey create -u {by.user} -e")
        return printed and {"variables": s3.exported(printed)}

    def new_session(self, by: Credential) -> Any:
        try:
            return by.name and {"variables": s3.temporary_keys(self.host.s3(by.variables, "sts"))}
        except ClientError:
            return None

    def new_console(self, by: Credential) -> Any:
        names = {"accessKey": "ACCESS_KEY_ID", "secretKey": "SECRET_ACCESS_KEY", "sessionToken": "SESSION_TOKEN"}
        login = {name: by.variables.get(f"AWS_{variable}") for name, variable in names.items()}
        if not (response := by.name and self.send(CONSOLE, "POST", "/api/v1/session", {}, login)):
            return None
        cookie = response.getheader("set-cookie").split(";")[0]
        return {"headers": {"Cookie": cookie, "x-csrf-token": json.loads(response.data)["csrfToken"]}}

    def new_token(self, by: Credential) -> Any:
        file = self.host.directory / f"{next(self.numbers)}.token"
        if self.command(by, f"sh token get -t {file} hdfs://{self.host.address}:8020") is None:
            return None
        query = urlencode(
            {"op": "GETFILESTATUS", "delegation": self.host.json(f"sh token print -t {file}")["urlString"]}
        )
        url = f"http://{self.host.address}:{WEBHDFS}/webhdfs/v1/?{query}"
        return {"variables": {"HADOOP_TOKEN_FILE_LOCATION": str(file)}, "url": url}

    def new_url(self, by: Credential) -> Any:
        key = self.tables[by.user]
        if by.kind == "console":
            path = f"/volumes/s3v/buckets/{by.user}/object/share"
            link = self.console(by, "POST", path, {"key": key, "expiresInSeconds": 3000})
            return link and {"url": link["url"]}
        where = {"Bucket": by.user, "Key": key}
        return by.name and {"url": self.host.s3(by.variables).generate_presigned_url("get_object", where)}

    def new_bearer(self, by: Credential) -> Any:
        form = urlencode({"client_id": by.name, "client_secret": by.variables.get("AWS_SECRET_ACCESS_KEY")})
        response = by.kind == "key" and self.send(S3, "POST", "/_iceberg/v1/oauth/tokens", {}, form)
        return response and {"headers": {"Authorization": f"Bearer {json.loads(response.data)['access_token']}"}}

    def new_vended(self, by: Credential) -> Any:
        table = (by.name or by.kind == "bearer") and self.catalog(by, "GET", "namespaces/n/tables/t")
        if not table or "s3.session-token" not in (config := table.get("config", {})):
            return None
        keys = s3.key_pair(config["s3.access-key-id"], config["s3.secret-access-key"])
        return {"variables": keys | {"AWS_SESSION_TOKEN": config["s3.session-token"]}}

    def start_restore(self, by: Credential) -> str | None:
        """Starts to copy the many directories from the snapshot, and returns the restore's ID."""
        bucket, copy = f"/s3v/{by.user}", f"copy-{next(self.numbers)}"
        if by.kind == "console":
            request = {"snapshot": "source", "paths": [{"path": "many/", "to": f"{copy}/"}]}
            started = self.console(by, "POST", f"/volumes/s3v/buckets/{by.user}/restores", request)
        else:
            line = f"sh snapshot restore {bucket}/many --to {bucket}/{copy} --from source --no-wait --yes --json"
            started = json.loads(self.command(by, line) or "null")
        return str(started["id"]) if started else None

    def restore_status(self, user: str, restore: str, options: str = "") -> Any:
        return json.loads(
            self.host.attempt(f"sh snapshot restores status /s3v/{user} {restore} --json {options}").stdout
        )

    def works(self, credential: Credential) -> bool:
        if credential.kind == "console":
            return bool(self.console(credential, "GET", "/session"))
        if credential.kind == "bearer":
            return bool(self.catalog(credential, "GET", "namespaces"))
        if credential.kind == "certificate":
            return self.command(credential, f"sh bucket info /s3v/{credential.user}") is not None
        url = urlsplit(credential.url or self.new_url(credential)["url"])
        # A signature of version 2 covers the content's type.
        headers = {"Host": url.netloc, "Content-Type": ""}
        return bool(self.send(url.port or 0, "GET", f"{url.path}?{url.query}", headers))

    def back_up(self) -> str:
        return str(self.host.json(f"admin backup create {self.target}")["location"])

    def restore(self, location: str) -> Any:
        """Restores a backup over the killed server's metadata, and returns what the command has kept revoked."""
        kept = self.host.json(f"restore {location} --yes")["keptRevoked"]
        self.host.start()
        self.host.wait_until_ready()
        wait_for("the OM accepts changes", lambda: self.host.json("admin restore status")["accepted"])
        return kept

    def asks_for_review(self) -> bool:
        status = json.loads(self.host.attempt("admin status --json").stdout)
        return "REVOCATION_REVIEW" in [problem["code"] for problem in status["problems"]]


class Model:
    def __init__(self, site: Site, random: Random) -> None:
        self.site, self.host, self.random, self.now = site, site.host, random, Metadata()
        # All credentials, and a bounded part of them that is tried after each event.
        self.issued: list[Credential] = []
        self.credentials: list[Credential] = []
        self.backups: list[tuple[str, Metadata]] = []
        # A console forgets a session when it restarts, or has once refused it. That revokes nothing else.
        self.logged_out: set[Credential] = set()
        # An old secret of a key counts as a wrong guess, of which a gateway allows few. Each is tried once per start.
        self.guessed: set[Credential] = set()
        for user in USERS:
            site.prepare(self.new_key(user))

    def add(self, credential: Credential) -> Credential:
        self.issued.append(credential)
        self.credentials.append(credential)
        if credential.kind in ("key", "token"):
            self.now.stored.add(credential)
        return credential

    def is_intact(self, credential: Credential) -> bool:
        """Returns whether nothing has ended the credential, or one from which it has come. An expiry does not count."""
        lineage = credential.lineage()
        is_lost = any(it.kind in ("key", "token") and it not in self.now.stored for it in lineage)
        return not (is_lost or any(it.is_revoked for it in lineage) or credential.user in self.now.suspended)

    def should_work(self, credential: Credential) -> bool:
        # A URL and a console's login present the credential that has made them. All others outlast its expiry.
        presented = next(it for it in credential.lineage() if it.kind not in ("url", "console"))
        return self.is_intact(credential) and presented not in self.now.expired and credential not in self.logged_out

    def check(self) -> None:
        def wrong() -> list[str]:
            observed = ((it, self.site.works(it)) for it in self.credentials if it not in self.guessed)
            return [f"{it} works: {works}" for it, works in observed if works != self.should_work(it)]

        wait_for("the gateways' caches have expired", wrong, expected=[])
        self.logged_out |= {it for it in self.credentials if it.kind == "console" and not self.should_work(it)}
        roots = {it: it.lineage()[-1] for it in self.credentials}
        guesses = [it for it, root in roots.items() if root.name == it.user and root not in self.keys(it.user)]
        self.guessed = set(guesses)
        self.forget(guesses, GUESSES_MAX)
        self.forget([it for it in self.credentials if it.kind != "key" or it.is_revoked], CREDENTIALS_MAX)

    def forget(self, credentials: list[Credential], kept: int) -> None:
        for credential in self.random.sample(credentials, max(0, len(credentials) - kept)):
            self.credentials.remove(credential)

    def keys(self, user: str) -> list[Credential]:
        found = (it for it in self.issued if it.kind == "key" and it.user == user)
        return [it for it in found if it in self.now.stored and not it.is_revoked]

    def revoke(self, selects: Callable[[Credential], bool]) -> None:
        for credential in filter(selects, self.now.stored):
            credential.is_revoked = True

    def new_key(self, user: str) -> Credential:
        return self.add(Credential("key", user, None, s3.exported(self.host.run(f"s3 accesskey create -u {user} -e"))))

    def new_certificate(self, user: str) -> Credential:
        """Returns the certificate of a new admin, who acts as `user`."""
        directory = self.host.directory / f"admin{next(self.site.numbers)}"
        self.host.run(f"admin cert issue {directory.name} {directory}")
        variables = {"OZONE_CERTIFICATES": str(directory), "OZONE_USER": user}
        return self.add(Credential("certificate", user, None, variables))

    def set_secret(self, user: str) -> Credential:
        secret = base64.b16encode(self.random.randbytes(8)).decode()
        self.host.run(f"s3 setsecret -u {user} -s {secret}")
        key = Credential("key", user, None, s3.key_pair(user, secret))
        # A new secret keeps the key's expiry.
        if any(it.name == user and it in self.now.expired for it in self.keys(user)):
            self.host.run(f"s3 accesskey expire {user} -u {user} --never")
        self.revoke(lambda it: it.name == user)
        return self.add(key)

    def issue(self, kind: str, by: Credential) -> Credential | None:
        is_full = kind == "key" and len(self.keys(by.user)) > 4
        issued = None if is_full else self.site.obtain(kind, by)
        # Anybody can sign a URL, which then has to be refused.
        assert not issued or kind == "url" or self.should_work(by), f"{by} has obtained a {kind}"
        return issued and self.add(issued)

    def change(self, event: str, near: Credential) -> None:
        """Makes an admin's change, which concerns `near` or its user."""
        user, key = near.user, near.lineage()[-1]
        print(event, near)
        if event == "revoke" and key.kind == "certificate":
            self.host.run(f"admin cert revoke {Path(key.variables['OZONE_CERTIFICATES']).name} --wait --yes")
            key.is_revoked = True
        elif event == "revoke" and key in self.keys(user):
            self.host.run(f"s3 accesskey delete {key.name} -u {user}")
            key.is_revoked = True
        elif event == "revoke all" and self.keys(user):
            self.host.run(f"s3 revokesecret -u {user}")
            self.revoke(lambda it: it.kind == "key" and it.user == user)
        elif event == "replace":
            self.set_secret(user)
        elif event == "expire" and key in self.keys(user):
            self.host.run(f"s3 accesskey expire {key.name} -u {user} --in 1s")
            self.now.expired.add(key)
        elif event == "cancel" and near.kind == "token" and self.should_work(near):
            self.host.run(f"sh --as {user} token cancel -t {near.variables['HADOOP_TOKEN_FILE_LOCATION']}")
            near.is_revoked = True
        elif event == "cancel":
            self.host.run(f"sh token cancel-all -u {user}")
            self.revoke(lambda it: it.kind == "token" and it.user == user)
        elif event.startswith("suspend") and user not in self.now.suspended:
            self.host.run(f"s3 user suspend {user}")
            self.now.suspended.add(user)
            self.end_all(user, but={"key"})
            # A URL's date has whole seconds, so one of this second counts as older than the suspension.
            second = int(time.time())
            wait_for("the next second", lambda: int(time.time()) > second)
            if event == "suspend briefly":
                self.resume(user)
        elif event == "delete":
            self.host.run(f"s3 user delete {user} --yes")
            self.host.run(f"s3 user resume {user}")
            self.now.suspended.discard(user)
            self.now.deletions[user] += 1
            self.end_all(user, but=set())

    def end_all(self, user: str, but: set[str]) -> None:
        for credential in self.issued:
            credential.is_revoked |= credential.user == user and credential.kind not in but

    def resume(self, user: str) -> None:
        self.host.run(f"s3 user resume {user}")
        self.now.suspended.remove(user)
        # A backup can bring back a suspension, which ends the later sessions and tokens too.
        self.end_all(user, but={"key", "console", "url"})

    def recover(self) -> None:
        """Gives each user a working key again."""
        for user in USERS:
            if user in self.now.suspended:
                self.resume(user)
            if not any(map(self.should_work, self.keys(user))):
                self.random.choice([self.set_secret, self.new_key])(user)

    def run_restore(self, by: Credential, event: str, near: Credential) -> bool:
        """Makes a change during a restore that `by` has started. Returns whether it could start one."""
        if not (restore := self.site.start_restore(by)):
            return False
        assert self.should_work(by), f"{by} has started a restore"
        self.change(event, near)
        done = self.site.restore_status(by.user, restore)["done"]["created"]
        state = self.site.restore_status(by.user, restore, "--wait")["state"]
        print(f"the restore of {by} was at {done}, and is {state}")
        # A key returns after a suspension, but its restore does not.
        if self.is_intact(by) and (event, near.user) != ("suspend briefly", by.user):
            assert state == "DONE"
        else:
            assert state == "FAILED" or done + ROUND >= DIRECTORIES
        return True

    def back_up(self) -> None:
        self.backups.append((self.site.back_up(), self.now.copy()))

    def restore_backup(self, index: int) -> None:
        location, backup = self.backups[index]
        print("restore backup", index)
        self.host.kill()
        kept, before, self.now = self.site.restore(location), self.now, backup.copy()
        self.now.suspended -= {user for user in USERS if before.deletions[user] > backup.deletions[user]}
        assert set(kept["suspendedUsers"]) | set(kept["deletedUsers"]) >= before.suspended - self.now.suspended
        self.now.suspended |= before.suspended
        self.now.expired |= {it for it in before.expired & before.stored if not it.is_revoked}
        self.now.deletions = before.deletions
        self.logged_out |= {it for it in self.credentials if it.kind == "console"}
        self.guessed.clear()
        self.credentials += [key for user in USERS for key in self.keys(user) if key not in self.credentials]
        # A later backup can bring back the directories and undo snapshots that a restore of an earlier one has removed.
        lost = kept["lostRules"]
        revivable = {f"{kind} in /s3v/{user}" for kind in ("keys", "snapshots") for user in USERS}
        assert not lost["changed"] and set(lost["revived"]) <= revivable
        assert bool(kept["review"]) == bool(lost["revived"]) == self.site.asks_for_review()
        self.host.run("admin restore confirm --yes")


EVENTS = ["revoke", "revoke all", "replace", "expire", "cancel", "suspend", "suspend briefly", "delete"]


def issue_along(model: Model, key: Credential, path: list[str]) -> Credential:
    by = key
    for kind in path[1:]:
        issued = model.issue(kind, by)
        assert issued, path
        by = issued
    return by


def issue_every_kind_from_every_other(model: Model) -> list[list[str]]:
    """Returns the ways to each kind. A revocation interrupts each restore, so each way starts from a key of its own."""
    paths, obtained = [["key"]], {kind: set[str]() for kind in OBTAINABLE}
    for path in paths:
        by = issue_along(model, model.new_key(model.random.choice(USERS)), path)
        for kind in OBTAINABLE:
            if (issued := model.issue(kind, by)) and model.site.works(issued):
                obtained[by.kind].add(kind)
                is_new = all(it[-1] != kind for it in paths) or path == ["key", "session"] and kind == "console"
                paths += [[*path, kind]] * is_new
        model.check()
        if model.run_restore(by, "revoke", by):
            obtained[by.kind].add("restore")
        model.change("revoke all", by)
        model.check()
    assert obtained == OBTAINABLE
    return paths


def expire_and_revoke_the_origin_of_every_kind(model: Model, paths: list[list[str]]) -> None:
    key = model.new_key(model.random.choice(USERS))
    holders = [issue_along(model, key, path) for path in paths]
    model.change("expire", key)
    model.check()
    for by in holders:
        for kind in sorted(OBTAINABLE[by.kind] - {"restore"}):
            model.issue(kind, by)
    model.check()
    model.change("revoke", key)
    model.check()


def test_no_credential_survives_the_revocation_of_its_origin_or_ends_without_cause(servers):
    random = Random(SEED)
    model = Model(Site(*servers(1)), random)
    expire_and_revoke_the_origin_of_every_kind(model, issue_every_kind_from_every_other(model))
    model.recover()
    model.back_up()
    events = (EVENTS + ["back up", "restore"]) * (20 if IS_LONG else 1)
    random.shuffle(events)
    # The last restores go back to the first backup, and then forward again.
    for event in [*events, "back up", "revoke", "restore first", "restore last"]:
        for _ in range(4):
            by = random.choice([it for it in model.credentials if model.should_work(it) or random.random() < 0.1])
            model.issue(random.choice(sorted(OBTAINABLE[by.kind] - {"restore"} or OBTAINABLE)), by)
        working = list(filter(model.should_work, model.credentials))
        near = random.choice(working)
        if event == "back up":
            model.issue("token", model.issue("key", near.lineage()[-1]) or near)
            model.back_up()
        elif event.startswith("restore"):
            model.restore_backup(
                {"restore first": 0, "restore last": -1}.get(event, random.randrange(len(model.backups)))
            )
        elif random.random() < 0.6 or not model.run_restore(random.choice([near, *working[-2:]]), event, near):
            model.change(event, near)
        model.check()
        if random.random() < 0.6 or not any(map(model.should_work, model.credentials)):
            model.recover()
            model.check()


def test_a_suspension_ends_every_kind_but_keys_for_good(servers):
    model = Model(Site(*servers(1)), Random(SEED))
    site, (key,) = model.site, model.keys("ann")
    ways = ["session console", "session url", "console url", "token", "url", "bearer vended"]

    def issue_all() -> None:
        for way in ways:
            issue_along(model, key, ["key", *way.split()])
        model.check()

    def undated_url(by: Credential) -> Credential:
        where = {"Bucket": by.user, "Key": site.tables[by.user]}
        client = s3.client(f"http://{site.host.address}:{S3}", by.variables, signature_version="s3")
        return Credential("url", by.user, by, url=client.generate_presigned_url("get_object", where))

    issue_all()
    model.back_up()
    undated = undated_url(key)
    assert site.works(undated)
    model.change("suspend briefly", key)
    issue_all()
    assert not site.works(undated) and site.works(undated_url(model.new_key("ann")))
    model.restore_backup(0)
    model.check()


def test_what_an_admins_certificate_has_requested_ends_with_it(servers):
    model = Model(Site(*servers(1)), Random(SEED))
    certificates = [model.new_certificate("ann") for _ in range(3)]
    tokens = [issue_along(model, it, ["certificate", "token"]) for it in certificates]
    model.check()
    model.back_up()
    for by in (certificates[0], tokens[1]):
        assert model.run_restore(by, "revoke", by)
        model.check()
    model.restore_backup(0)
    model.check()
    assert [model.site.works(it) for it in tokens] == [False, False, True]


def test_no_start_brings_back_a_declared_secret_that_was_revoked(servers):
    site = Site(*servers(1))
    host, older = site.host, site.back_up()
    file = host.directory / "declared.toml"
    file.write_text('[access_keys.app]\nsecret_env = "APP_SECRET"\n')
    host.variables |= {"OZONE_ROOT_ACCESS_KEY": "admin", "OZONE__CLUSTER__APPLY": str(file)}

    def restart(root: str, app: str) -> list[Mapping[str, str]]:
        """The S3 gateway applies the declarations before it serves."""
        host.kill()
        host.variables |= {"OZONE_ROOT_SECRET_KEY": root, "APP_SECRET": app}
        host.start()
        host.wait_until_ready()
        return [s3.key_pair("admin", root), s3.key_pair("app", app)]

    def works(keys: Mapping[str, str]) -> bool:
        try:
            return bool(host.s3(keys).list_buckets())
        except ClientError as error:
            assert error.response["ResponseMetadata"]["HTTPStatusCode"] in (400, 403), error
            return False

    leaked = restart("leaked-root", "leaked-app")
    leaked += [s3.temporary_keys(host.s3(keys, "sts")) for keys in leaked]
    assert all(map(works, leaked))
    host.run("s3 revokesecret -u root")
    host.run("s3 revokesecret -u app")
    restart("leaked-root", "leaked-app")
    assert not any(map(works, leaked))
    for name in ("admin", "app"):
        assert f"this secret of access key `{name}` was revoked; declare a new secret" in host.log()

    # A refused root credential does not hold back the file, and a new secret is the way back in.
    assert [works(it) for it in restart("leaked-root", "second-app")] == [False, True]
    assert [works(it) for it in restart("second-root", "second-app")] == [True, True]
    sessions = [s3.temporary_keys(host.s3(s3.key_pair("app", "second-app"), "sts"))]
    restart("second-root", "another-app")
    assert all(map(works, restart("second-root", "second-app"))) and not any(map(works, sessions))

    host.kill()
    site.restore(older)
    assert not any(map(works, restart("leaked-root", "leaked-app") + leaked))


def test_a_restore_names_the_access_that_it_gives_back_and_asks_for_a_review(servers):
    site = Site(*servers(1))
    host = site.host
    host.run("sh bucket create /s3v/pay --layout fso")
    host.run("fs -mkdir -p /s3v/pay/2026/q4")
    host.run("sh bucket grant /s3v/pay --user bob --read")
    location = site.back_up()
    host.run("sh bucket revoke /s3v/pay --user bob")
    host.run("fs -chmod 700 /s3v/pay/2026/q4")
    host.kill()
    assert site.restore(location)["lostRules"] == {
        "changed": ["bucket /s3v/pay", "key /s3v/pay/2026/q4/"],
        "revived": [],
    }
    assert site.asks_for_review()
    host.run("admin restore confirm --yes")
    assert not site.asks_for_review()


def test_the_status_asks_for_a_review_until_it_is_confirmed_if_the_newer_metadata_is_lost(servers):
    site = Site(*servers(1))
    host, keys = site.host, site.host.access_key("bob")
    location = site.back_up()
    host.run("s3 revokesecret -u bob")
    host.run("s3 user suspend ann")
    host.kill()
    printed = host.run(f"restore {location} --yes")
    assert [line.split() for line in printed.splitlines() if line.startswith("Still")] == [
        ["Still", "revoked", "`bob`"],
        ["Still", "suspended", "`ann`"],
    ]
    for path in Path(host.data, "om/log").iterdir():
        path.write_bytes(b"damaged")
    shutil.rmtree(host.data / "om/store")
    assert "will work again" in host.run(f"restore {location} --dry-run")
    assert "no readable metadata" in site.restore(location)["review"]
    host.s3(keys).list_buckets()
    host.run("admin restore release --yes")
    found = host.attempt("admin audit --path s3://any/key")
    assert "op=LOSE_CHANGES" in found.stdout
    assert site.asks_for_review()
    host.fails("admin restore confirm", "Pass --yes")
    assert [host.json("admin restore confirm --yes")["confirmed"] for _ in range(2)] == [True, False]
    assert not site.asks_for_review()
