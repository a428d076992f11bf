"""A user who may not change a table's files cannot change its pointer, on any protocol and under any kind of rule.

Each change is also made to a table whose files she may change, which shows that nothing else refuses it.
"""

import json
from contextlib import ExitStack, closing
from itertools import count
from types import SimpleNamespace

import pytest

from harness import s3
from harness.dev import User as Account
from harness.logs import scratch_directory
from suites.access_model import testbed as access
from suites.access_model.model import Address, Request, User, Volume
from suites.access_model.protocols import Invalid, Refused
from suites.directory.policies import allow, deny, ozone, path
from suites.directory.testbed import secure_cluster, write_policies
from suites.iceberg.rest import Rest, append

CATALOG = ".ozone-catalog"
HDFS, OZONE = "read write execute", "read write create list delete read_acl write_acl"
RANGER = {
    "hdfs": [allow(1, path("/"), HDFS, users=["bob"]), deny(2, path("/closed"), HDFS, users=["bob"])],
    "ozone": [
        allow(1, ozone("s3v", "*", "*"), OZONE, users=["bob"]),
        deny(2, ozone("s3v", "*", "closed/*"), OZONE, users=["bob"]),
        allow(3, ozone("s3v"), OZONE, users=["bob"]),
        allow(4, ozone("s3v", "*"), OZONE, users=["bob"]),
    ],
}


def statement(effect, *resources, user="bob", action="s3:*"):
    names = [f"arn:aws:s3:::{it}" for it in resources]
    return {"Effect": effect, "Action": action, "Resource": names} | ({"Principal": {"AWS": user}} if user else {})


class Warehouse:
    """The admin's warehouse with the tables `closed.t` and `open.t`, and the requests of one other user."""

    def __init__(self, site, name, user="bob"):
        self.site, self.testbed, self.name, self.user, self.numbers = site, site.testbed, name, User(user), count()
        self.s3, self.address = site.admin.client, {"volume": "s3v", "bucket": name}
        site.ozone("iceberg", "create", name)
        rest, self.pointers, self.locations = site.rest(self.testbed.admin, name), {}, {}
        for namespace in ("closed", "open"):
            rest.call("POST", "namespaces", {"namespace": [namespace]})
            self.locations[namespace] = rest.create(namespace, "t")["metadata"]["location"]
            self.pointers[namespace] = self.read(f"{CATALOG}/{namespace}/t.json")

    def set_policy(self, *statements):
        self.s3.put_bucket_policy(Bucket=self.name, Policy=json.dumps({"Statement": statements}))

    def allow(self, *denials, user="bob"):
        self.set_policy(statement("Allow", self.name, f"{self.name}/*", user=user), *denials)

    def read(self, key):
        found = self.s3.get_object(Bucket=self.name, Key=key)
        return {"Body": found["Body"].read(), "ContentType": found["ContentType"]}

    def new_pointer(self, content):
        """Returns the key of a new pointer, in a namespace of the user's own that does not resemble its location."""
        directory = f"{CATALOG}/n{next(self.numbers)}"
        if self.user.name:
            self.send("webhdfs", "make_directory", directory)
        self.s3.put_object(Bucket=self.name, Key=f"{directory}/t.json", **content)
        return f"{directory}/t.json"

    def new_file(self, directory):
        self.send("webhdfs", "write", key := f"{directory}/file{next(self.numbers)}")
        return key

    def request(self, protocol, operation, key, target=""):
        address = Address(Volume("s3v", "", []), self.name, None)
        return Request(protocol, self.user, operation, address, key, target=target, data=b"{}")

    def send(self, *request):
        self.testbed.send(self.request(*request))

    def call(self, protocol, key, *arguments, **fields):
        login = self.testbed.logins[self.user.name]
        return self.testbed.clients[protocol].call(self.request(protocol, "", key), login, *arguments, **fields)

    def batch_delete(self, key):
        (error,) = self.call("grpc", key, "DeleteKeys", keys=[key.encode()]).errors
        if error.message:
            raise Refused(error.message)

    def s3_batch_delete(self, key):
        keys = self.testbed.logins[self.user.name].key
        with closing(s3.client(self.s3.meta.endpoint_url, s3.key_pair(keys.access_key, keys.secret_key))) as client:
            for error in client.delete_objects(Bucket=self.name, Delete={"Objects": [{"Key": key}]}).get("Errors", []):
                raise Refused(error)

    def s3_append(self, key):
        offset = {"x-amz-write-offset-bytes": str(len(self.read(key)["Body"]))}
        self.call("s3", key, "PUT", key, body=b"x", headers=offset)

    def remove_label(self, key):
        headers = {"x-amz-copy-source": f"{self.name}/{key}", "x-amz-metadata-directive": "REPLACE"}
        self.call("s3", key, "PUT", key, headers=headers)

    def concat(self, target, source):
        self.call("webhdfs", target, "POST", "CONCAT", sources=f"/.reserved/volumes/s3v/{self.name}/{source}")

    def trash(self, key):
        self.call("grpc", key, "DeletePath", path=key.encode(), recursive=True, to_trash=True, has_client_trash=True)

    def replace_by_rename(self, key):
        names = {"from": self.new_file(parent(key)).encode(), "to": key.encode()}
        self.call("grpc", key, "RenameKey", replace=True, **names)

    def restore(self, key):
        """Restores a snapshot in which the name belongs to something else."""
        content, snapshot = self.read(key), f"s{next(self.numbers)}"
        self.s3.put_object(Bucket=self.name, Key=key, Body=b"{}")
        self.site.ozone("sh", "snapshot", "create", f"/s3v/{self.name}", snapshot)
        self.s3.put_object(Bucket=self.name, Key=key, **content)
        command = ["sh", "--as", self.user.name, "snapshot", "restore", f"/s3v/{self.name}/{key}", "--yes"]
        result = self.site.attempt(*command, "--from", snapshot)
        if result.returncode:
            raise Refused(result.stdout + result.stderr)

    def attempt(self, change, content):
        """Applies a change to a new pointer. Returns the refusal, or None."""
        key = self.new_pointer(content)
        before = self.read(key)
        try:
            change(self, key)
        except Refused as refusal:
            assert self.read(key) == before
            return str(refusal)
        return None

    def is_protected(self, change, content):
        refusal = self.attempt(change, content)
        assert refusal is None or "Iceberg" in refusal, refusal
        return refusal is not None


def parent(key):
    return key.rpartition("/")[0]


def plain(protocol, operation):
    def change(warehouse, key):
        request = warehouse.request(protocol, operation, key, f"{parent(key)}/u.json")
        verdict = warehouse.testbed.ask_tester(request)
        try:
            warehouse.testbed.send(request)
        except Refused:
            assert verdict is None or not verdict.allowed, verdict
            raise
        assert verdict is None or verdict.allowed, verdict

    return change


PLAIN = {
    "s3": "delete write multipart rename tag",
    "hdfs": "delete write append rename",
    "webhdfs": "delete write append rename",
    "grpc": "delete write rename tag",
    "console": "delete write multipart",
}
CHANGES = {f"{it} {operation}": plain(it, operation) for it, names in PLAIN.items() for operation in names.split()}
CHANGES |= {
    "batch delete": Warehouse.batch_delete,
    "s3 batch delete": Warehouse.s3_batch_delete,
    "s3 append": Warehouse.s3_append,
    "s3 copy": lambda it, key: it.send("s3", "copy", it.new_file(parent(key)), key),
    "s3 copy without the label": Warehouse.remove_label,
    "s3 rename onto it": lambda it, key: it.send("s3", "rename", it.new_file(parent(key)), key),
    "rename onto it": Warehouse.replace_by_rename,
    "truncate": lambda it, key: it.call("webhdfs", key, "POST", "TRUNCATE", newlength=0),
    "concat to it": lambda it, key: it.concat(key, it.new_file(parent(key))),
    "concat of it": lambda it, key: it.concat(it.new_file(parent(key)), key),
    "trash": Warehouse.trash,
    "restore": Warehouse.restore,
    "delete with a slash": lambda it, key: it.send("grpc", "delete", f"{key}/"),
    "delete of the namespace": lambda it, key: it.send("hdfs", "delete", parent(key)),
    "delete of the namespace's marker": lambda it, key: it.send("s3", "delete", f"{parent(key)}/"),
    "rename of the namespace": lambda it, key: it.send("hdfs", "rename", parent(key), f"{parent(key)}x"),
    "trash of the namespace": lambda it, key: it.trash(parent(key)),
    "chmod of the namespace": lambda it, key: it.call("webhdfs", parent(key), "PUT", "SETPERMISSION", permission=700),
}


@pytest.fixture(scope="module")
def site():
    with scratch_directory() as directory, ExitStack() as cleanup:
        settings = ["fs.root=/"]
        for kind, policies in RANGER.items():
            settings += write_policies(directory, kind, kind, 1, policies)
        site = cleanup.enter_context(secure_cluster(directory, settings))
        site.testbed = testbed = access.Testbed(site.cluster, cleanup, SimpleNamespace(publish=lambda _: None))
        for name in ("bob", "cat"):
            testbed.create_user(User(name))

        def rest(user, warehouse):
            keys = testbed.logins[user].key
            return Rest(site.admin.client.meta.endpoint_url, Account(user, keys.access_key, keys.secret_key), warehouse)

        site.rest = rest
        yield site


def close(site, rule):
    """Returns a warehouse whose user may change everything, except that `rule` keeps her out of `closed`."""
    warehouse = Warehouse(site, name := f"by-{rule}", "cat" if rule == "identity-policy" else "bob")
    match rule:
        case "bucket-policy":
            warehouse.allow(statement("Deny", f"{name}/closed/*"))
        case "identity-policy":
            statements = [statement("Allow", name, f"{name}/*", user="")]
            statements += [statement("Deny", f"{name}/closed/*", user="")]
            site.testbed.om.call("PutPolicy", name=rule, document=json.dumps({"Statement": statements}))
            site.testbed.change_identity(warehouse.user, "ATTACH_POLICY", rule)
        case "omission":
            allowed = [f"{name}/{it}*" for it in (".", "open/")]
            warehouse.set_policy(statement("Allow", name, *allowed))
        case "mode":
            warehouse.allow()
            site.ozone("fs", "-chmod", "700", f"/s3v/{name}/closed")
        case _:
            site.bind(name, rule)
    site.testbed.reconnect("127.0.0.1")
    return warehouse


@pytest.mark.parametrize("rule", ["bucket-policy", "identity-policy", "omission", "mode", *RANGER])
def test_the_rules_on_a_tables_files_protect_its_pointer(site, rule):
    warehouse = close(site, rule)
    closed, free = warehouse.pointers.values()
    assert [name for name, change in CHANGES.items() if not warehouse.is_protected(change, closed)] == []
    possible = dict(CHANGES)
    with pytest.raises(Invalid, match="is a file, not a directory"):
        warehouse.attempt(possible.pop("delete with a slash"), free)
    refusals = {name: warehouse.attempt(change, free) for name, change in possible.items()}
    assert {name: refusal for name, refusal in refusals.items() if refusal} == {}

    for operation in ("delete", "rename"):
        with pytest.raises(Refused, match="Iceberg"):
            warehouse.send("hdfs", operation, CATALOG, ".moved")
    rest = site.rest(warehouse.user.name, warehouse.name)
    assert rest.attempt("DELETE", "namespaces/closed/tables/t")[0] == 403
    rest.call("POST", "namespaces/open/tables/t", {"updates": append(warehouse.locations["open"], 1)})
    rest.call("DELETE", "namespaces/open/tables/t")


def test_a_deny_protects_a_table_in_a_public_warehouse(site):
    warehouse = Warehouse(site, "public", "")
    warehouse.s3.delete_public_access_block(Bucket="public")
    warehouse.allow(statement("Deny", "public/closed/*", user="*"), user="*")
    site.testbed.reconnect("127.0.0.1")
    for name in ("s3 delete", "s3 write"):
        assert [warehouse.is_protected(CHANGES[name], it) for it in warehouse.pointers.values()] == [True, False]


def test_a_writer_who_may_not_delete_commits_but_cannot_remove_the_label(site):
    warehouse = Warehouse(site, "growing")
    warehouse.allow(statement("Deny", "growing/closed/*", action="s3:DeleteObject"))
    site.testbed.reconnect("127.0.0.1")
    commit = {"updates": append(warehouse.locations["closed"], 1)}
    site.rest("bob", "growing").call("POST", "namespaces/closed/tables/t", commit)
    closed, free = warehouse.pointers.values()

    def relabel(it, key):
        it.call("s3", key, "PUT", key, body=closed["Body"], headers={"content-type": free["ContentType"]})

    for change in (relabel, *(CHANGES[it] for it in ("s3 write", "s3 copy without the label", "rename onto it"))):
        assert warehouse.is_protected(change, closed)


def test_a_closed_directory_protects_a_table_of_any_size(site):
    warehouse = Warehouse(site, "wide")
    warehouse.allow()
    top = "/s3v/" + warehouse.locations["closed"].removeprefix("s3://")
    site.ozone("fs", "-mkdir", "-p", *(f"{top}/data/{number}" for number in range(4200)), f"{top}/data/last/below")
    site.testbed.reconnect("127.0.0.1")
    closed = warehouse.pointers["closed"]
    changes = [CHANGES[it] for it in ("s3 delete", "s3 batch delete", "hdfs rename", "s3 copy without the label")]
    site.ozone("fs", "-chmod", "-R", "777", "/s3v/wide/closed")
    assert not any(warehouse.is_protected(change, closed) for change in changes)
    site.ozone("fs", "-chmod", "700", f"{top}/data/last")
    assert all(warehouse.is_protected(change, closed) for change in changes)
    assert site.rest("bob", "wide").attempt("DELETE", "namespaces/closed/tables/t")[0] == 403


@pytest.mark.soak
def test_a_table_is_checked_entry_by_entry_beyond_the_limit_of_a_command(site):
    warehouse = Warehouse(site, "deep")
    warehouse.allow(statement("Deny", "deep/*.pem", action="s3:DeleteObject"))
    top, closed = warehouse.locations["closed"].removeprefix("s3://deep/"), warehouse.pointers["closed"]
    for number in range(510):
        warehouse.s3.put_object(Bucket="deep", Key=f"{top}/data/{number}/{'a/' * 98}file")
    site.testbed.reconnect("127.0.0.1")
    assert not warehouse.is_protected(CHANGES["s3 delete"], closed)
    warehouse.s3.put_object(Bucket="deep", Key=f"{top}/data/0/key.pem")
    assert all(warehouse.is_protected(CHANGES[it], closed) for it in ("s3 delete", "s3 batch delete"))


def test_a_deny_binds_the_owner_if_the_om_cannot_read_the_pointer(site):
    warehouse = Warehouse(site, "owned")
    site.ozone("sh", "bucket", "update", "/s3v/owned", "--user", "bob")
    unreadable = {"Body": warehouse.pointers["closed"]["Body"], "ServerSideEncryption": "AES256"}
    site.testbed.reconnect("127.0.0.1")
    assert not warehouse.is_protected(CHANGES["s3 delete"], unreadable)
    warehouse.allow(statement("Deny", "owned/closed/*"))
    site.testbed.reconnect("127.0.0.1")
    assert warehouse.is_protected(CHANGES["s3 delete"], unreadable)


def test_a_pointer_without_a_label_is_protected_too(site):
    warehouse = Warehouse(site, "unlabelled")
    warehouse.allow(statement("Deny", "unlabelled/closed/*"))
    site.testbed.reconnect("127.0.0.1")
    closed, free = ({"Body": it["Body"]} for it in warehouse.pointers.values())
    encrypted = {"ServerSideEncryption": "AES256"}
    elsewhere = {"Body": closed["Body"].replace(b"s3://unlabelled/", b"s3://other/")}
    contents = [closed, closed | encrypted, free | encrypted, free, elsewhere, {"Body": b"damaged"}]
    for name in ("s3 delete", "delete of the namespace"):
        assert [warehouse.is_protected(CHANGES[name], it) for it in contents] == [True] * 3 + [False] * 3

    # The OM cannot read these pointers, but the catalog can.
    bob = site.rest("bob", "unlabelled")
    for namespace, content in (("open", free), ("closed", closed)):
        key, table = f"{CATALOG}/{namespace}/t.json", f"namespaces/{namespace}/tables/t"
        name = {"namespace": [namespace], "name": "t"}
        for method, route, body in [
            ("POST", table, {"updates": append(warehouse.locations[namespace], 1)}),
            ("POST", "tables/rename", {"source": name, "destination": name | {"name": "renamed"}}),
            ("DELETE", table, None),
        ]:
            warehouse.s3.put_object(Bucket="unlabelled", Key=key, **content, **encrypted)
            if namespace == "open":
                bob.call(method, route, body)
            else:
                assert bob.attempt(method, route, body)[0] == 403
                assert warehouse.read(key)["Body"] == content["Body"]
