"""Creates scenarios in a secure cluster, removes their grants, and sends their requests."""

import base64
import json
import re
import time
from contextlib import closing, nullcontext
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any
from urllib.parse import unquote

from botocore.credentials import Credentials

from harness import s3
from suites.access_model.audit import Change, Ledger
from suites.access_model.model import S3_VOLUME, Address, Bucket, Entry, Group, Request, User, is_public
from suites.access_model.protocols import (
    S3,
    Console,
    Grpc,
    Hdfs,
    Login,
    Om,
    WebHdfs,
    basic,
    bucket_address,
    keys_of,
    s3_acl,
)
from suites.access_model.ranger_services import root_of
from suites.access_model.scenario import READS

# The manual's limit on the time until a change takes effect, in seconds.
PROPAGATION = 1.0
TESTED_ACTIONS = {
    "read": "GetObject",
    "list": "ListBucket",
    "write": "PutObject",
    "delete": "DeleteObject",
    "tag": "PutObjectTagging",
}
# The methods of the OM that change neither the namespace nor an identity.
OM_READS = re.compile("(Get(?!Secret)|List|Lookup|Info|Explain|Stat|Plan|Diff|Check|AcquireGrant)")


def document(statements):
    def principal(name):
        tenant, _, user = name.rpartition("$")
        return f"arn:aws:iam::{tenant}:user/{user}" if tenant else name

    def element(statement):
        actions = [f"s3:{action}" for action in statement.actions]
        resources = [f"arn:aws:s3:::{resource}" for resource in statement.resources]
        result = {"Effect": statement.effect, "Action": actions, "Resource": resources}
        if statement.principal:
            result["Principal"] = {"AWS": principal(statement.principal)}
        if statement.unless_user:
            result["Condition"] = {"StringNotEquals": {"aws:username": statement.unless_user}}
        return result

    return json.dumps({"Version": "2012-10-17", "Statement": [element(statement) for statement in statements]})


class Testbed:
    __test__ = False

    def __init__(self, cluster, cleanup, ranger):
        self.environment, self.cleanup, self.clients, self.ranger = cluster.environment, cleanup, {}, ranger
        certificates = Path(self.environment["OZONE_CERTIFICATES"])
        connect = partial(Om, cluster.roles["om"].address, (certificates / "ca.pem").read_bytes())
        self.om, self.users_om = connect((certificates / "identity.pem").read_bytes()), connect()
        for om in (self.om, self.users_om):
            cleanup.callback(om.channel.close)
        login = self.log_in(self.environment["AWS_ACCESS_KEY_ID"], self.environment["AWS_SECRET_ACCESS_KEY"])
        self.admin = self.users_om.call("GetCaller", [("authorization", basic(login.key))]).user
        self.logins = {self.admin: login, "": None}
        self.directory, self.ledger, self.source = cluster.directory, Ledger(cluster), None
        self.certified_user = self.om.call("GetCaller").user
        self.om.observe = self.users_om.observe = self.observe_call
        ranger.publish(self.om)

    def reconnect(self, source):
        """Waits until all changes are in effect. Then opens new connections, because HDFS rechecks tokens rarely."""
        self.ranger.publish(self.om)
        time.sleep(PROPAGATION)
        endpoints = {"s3": (S3, "S3_ENDPOINT"), "hdfs": (Hdfs, "HDFS_URI"), "console": (Console, "CONSOLE_ENDPOINT")}
        for name, (client, variable) in (endpoints | {"webhdfs": (WebHdfs, "WEBHDFS_ENDPOINT")}).items():
            if name in self.clients:
                self.clients[name].close()
            created = client(self.environment[f"OZONE_{variable}"], source)
            self.clients[name] = self.cleanup.enter_context(closing(created))
        self.clients["grpc"], self.source = Grpc(self.users_om), source
        self.clients["s3"].observe = self.observe_s3

    def close_connections(self) -> None:
        """Keeps connections from idling until a server closes them. Each client connects again at its next request."""
        for name in self.clients.keys() - {"grpc"}:
            self.clients[name].close()

    def send(self, request, **audited):
        """`audited` replaces fields of the expected change, for a key that is a path of the filesystem gateway."""
        login = self.logins[request.user.name]
        change = replace(self.change_of(request, login), **audited)
        with nullcontext() if request.operation in READS else self.ledger.expect(change):
            return getattr(self.clients[request.protocol], request.operation)(request, login)

    def change_of(self, request: Request, login: Login | None) -> Change:
        path, target = (f"{request.address}/{key}".rstrip("/") for key in (request.key, request.target))
        path, others = {
            "rename": (path, {"to": target}),
            "copy": (target, {"from": path}),
            "copy_part": (target, {"from": path}),
        }.get(request.operation, (path, {}))
        protocol, client = ("native", "127.0.0.1") if request.protocol == "grpc" else (request.protocol, self.source)
        access_key = keys_of(request, login).access_key if login else ""
        return Change(request.operation, protocol, request.user.name, access_key, client, path, others)

    def user_of(self, access_key: str) -> str:
        """Returns the user of a key. The ID of each key but the admin's is the name of its user."""
        return self.admin if access_key == self.environment["AWS_ACCESS_KEY_ID"] else access_key

    def observe_s3(self, keys: Credentials, method: str, path: str) -> Any:
        if method in ("GET", "HEAD") or self.ledger.is_busy:
            return nullcontext()
        user = self.user_of(keys.access_key)
        path = f"/{user.rpartition('$')[0] or S3_VOLUME}{unquote(path.split('?')[0])}".rstrip("/")
        return self.ledger.expect(Change(method, "s3", user, keys.access_key, self.source, path))

    def observe_call(self, method: str, metadata: dict[str, str], fields: dict[str, Any]) -> Any:
        if OM_READS.match(method) or self.ledger.is_busy:
            return nullcontext()
        user, access_key = metadata.get("ozone-user", self.certified_user), ""
        if "authorization" in metadata:
            access_key = base64.b64decode(metadata["authorization"].split()[1]).decode().split(":")[0]
            user = self.user_of(access_key)
        places = map(fields.get, ("bucket", "address", "object"))
        place = next((it for it in places if isinstance(it, dict)), fields)
        base = "".join(f"/{place[name]}" for name in ("volume", "bucket") if name in place)
        keys = fields.get("keys") or [next(filter(None, map((place | fields).get, ("key", "path", "from"))), b"")]
        keys = [fields["share"].get("path", "").encode()] if "share" in fields else keys
        paths = [base and f"{base}/{key.decode()}".rstrip("/") for key in keys]
        outcome = None if "keys" in fields else "SUCCESS"
        changes = [Change(method, "native", user, access_key, "127.0.0.1", path, outcome=outcome) for path in paths]
        return self.ledger.expect(*changes)

    def ask_tester(self, request: Request) -> Any:
        """Returns the policy tester's verdict, or None if it cannot express the request. It knows no credentials."""
        action, user = TESTED_ACTIONS.get(request.operation), request.user
        if request.protocol != "s3" or not action or request.in_session or (user.name and not user.has_key):
            return None
        target = {"bucket": request.address.name, "key": request.key.encode()}
        return self.om.call("ExplainAccess", user=user.name, action=action, **target)

    def call_as(self, user: User, method: str, /, **fields: Any) -> Any:
        return self.users_om.call(method, [("authorization", basic(self.logins[user.name].key))], **fields)

    def log_in(self, access_key, secret):
        key = Credentials(access_key, secret)
        token = self.users_om.call("IssueToken", [("authorization", basic(key))])
        return Login(key, (token.identifier, token.password))

    def create(self, scenario):
        call = self.om.call
        for volume in scenario.volumes:
            call("CreateVolume", volume=volume.name, owner=volume.owner, tenant=volume.is_tenant)
        for user in scenario.users:
            self.create_user(user)
        # These entries let the objects' owners write them.
        writers = [Entry(f"user:{user.name}", "a") for user in scenario.users]
        for volume in scenario.volumes:
            self.change_acl({"volume": volume.name}, "SET", writers)
        for bucket in scenario.buckets:
            self.create_bucket(bucket, writers)
        for link in scenario.links:
            call("CreateBucket", address=bucket_address(link), source=bucket_address(link.bucket))
        for volume in scenario.volumes:
            self.change_acl({"volume": volume.name}, "SET", volume.acl)
        for holder in scenario.users + scenario.groups:
            if holder.policy:
                self.attach_policy(holder)

    def change_identity(self, holder: User | Group, change: str, what: str = "") -> None:
        self.om.call("ChangeIdentity", name=holder.name, group=isinstance(holder, Group), change=change, what=what)

    def attach_policy(self, holder: User | Group) -> None:
        self.put_identity_policy(holder)
        self.change_identity(holder, "ATTACH_POLICY", policy_name(holder))

    def detach_policy(self, holder: User | Group) -> None:
        self.change_identity(holder, "DETACH_POLICY", policy_name(holder))
        holder.policy, holder.is_restricted = [], True

    def leave(self, user: User, group: Group) -> None:
        self.change_identity(group, "REMOVE_USER", user.name)
        user.is_restricted |= bool(group.policy) or group.is_restricted

    def create_user(self, user):
        if user.tenant:
            secret = self.change_tenant_user(user, "ASSIGN_USER")
        else:
            secret = self.om.call("GetSecret", user=user.name, create=True)
        if user.is_tenant_admin:
            self.change_tenant_user(user, "ASSIGN_ADMIN")
        for group in user.groups:
            self.change_identity(group, "ADD_USER", user.name)
        self.logins[user.name] = login = self.log_in(secret.access_key, secret.secret_key)
        if user.session_policy:
            keys = s3.key_pair(secret.access_key, secret.secret_key)
            with closing(s3.client(self.environment["OZONE_S3_ENDPOINT"], keys, "sts")) as sts:
                role = {"RoleArn": "arn:aws:iam::000000000000:role/any", "RoleSessionName": "model"}
                issued = sts.assume_role(**role, Policy=document(user.session_policy))["Credentials"]
            login.session = Credentials(issued["AccessKeyId"], issued["SecretAccessKey"], issued["SessionToken"])

    def create_bucket(self, bucket, writers):
        call, address = self.om.call, bucket_address(bucket)
        layout = "FILE_SYSTEM_OPTIMIZED" if bucket.directories else "OBJECT_STORE"
        properties = {"owner": bucket.owner, "layout": layout, "inline": "INLINE_POLICY_ALWAYS"}
        call("CreateBucket", address=address, create_volume=bucket.volume.name == S3_VOLUME, **properties)
        self.put_controls(bucket, "OBJECT_WRITER", frozenset())
        self.change_acl(address, "SET", writers + [entry for entry in bucket.acl if entry.is_default])
        if bucket.directories and not bucket.group:
            call("UpdateBucket", address=address, posix_permissions=False)
        for key in filter(None, bucket.directories):
            call("CreateDirectory", [("ozone-user", bucket.owner)], bucket=address, path=key.encode())
        if bucket.group:
            for key in bucket.directories:
                call("SetAttributes", bucket=address, path=key.encode(), group=bucket.group, mode=0o777)
        for key, stored in bucket.objects.items():
            data = {"length": len(stored.data), "inline": stored.data, "is_inline": True}
            meta = {"acl": s3_acl(stored.grants) if stored.grants else None, "tags": stored.tags}
            call("CommitKey", [("ozone-user", stored.owner)], bucket=address, key=key.encode(), meta=meta, **data)
            self.change_acl({**address, "key": key.encode()}, "SET", stored.acl)
        for key, entry in (bucket.directories | bucket.objects).items():
            if entry.mode:
                call("SetAttributes", bucket=address, path=key.encode(), mode=entry.mode)
            if entry.posix_acl:
                self.set_posix_acl(bucket, key)
        for prefix, acl in bucket.prefixes.items():
            self.change_acl({**address, "key": prefix.encode(), "prefix": True}, "SET", acl)
        self.change_acl(address, "SET", bucket.acl)
        self.put_sharing(bucket)
        if bucket.binding:
            self.bind(bucket)

    def bind(self, bucket):
        binding = {"service": bucket.binding.kind, "ignores_modes": bucket.binding.ignores_modes}
        binding |= {"path": root_of(bucket)} if bucket.binding.kind == "hdfs" else {}
        self.om.call("BindRanger", **bucket_address(bucket), binding=binding)
        self.ranger.buckets.append(bucket)

    def set_posix_acl(self, bucket: Bucket, key: str) -> None:
        entry, letters = bucket.entry(key), ["---", "--x", "-w-", "-wx", "r--", "r-x", "rw-", "rwx"]
        acl = entry.posix_acl | {"user:": entry.mode >> 6, "mask:": entry.mode >> 3, "other:": entry.mode}
        text = ",".join(f"{subject}:{letters[bits & 7]}" for subject, bits in acl.items())
        request = Request("webhdfs", User(self.admin), "", Address(bucket.volume, bucket.name, bucket), key)
        with closing(WebHdfs(self.environment["OZONE_WEBHDFS_ENDPOINT"], "127.0.0.1")) as client:
            client.call(request, self.logins[self.admin], "PUT", "SETACL", aclspec=text)

    def change_tenant_user(self, user, change):
        return self.om.call("ChangeTenantUser", tenant=user.tenant, user=user.name.split("$")[1], change=change)

    def change_acl(self, target, mode, entries):
        self.om.call("ChangeAcl", object=target, mode=f"ACL_MODE_{mode}", entries=[repr(entry) for entry in entries])

    def put_identity_policy(self, holder):
        self.om.call("PutPolicy", name=policy_name(holder), document=document(holder.policy))

    def put_setting(self, bucket, kind, content):
        self.om.call("PutSetting", address=bucket_address(bucket), kind=f"SETTING_KIND_{kind}", document=content)

    def put_controls(self, bucket, ownership, block):
        owners = ownership and self.om.encode("OwnershipControls", ownership=f"OBJECT_OWNERSHIP_{ownership}")
        self.put_setting(bucket, "OWNERSHIP_CONTROLS", owners)
        flags = None if block is None else self.om.encode("PublicAccessBlock", **dict.fromkeys(block, True))
        self.put_setting(bucket, "PUBLIC_ACCESS_BLOCK", flags)

    def put_sharing(self, bucket):
        """Stores the policy and the S3 ACL, and then the controls, which might refuse them."""
        self.put_setting(bucket, "POLICY", document(bucket.policy).encode() if bucket.policy else None)
        self.put_setting(bucket, "ACL", self.om.encode("S3Acl", **s3_acl(bucket.grants)))
        self.put_controls(bucket, bucket.ownership, bucket.public_access_block)

    def remove_grant(self, scenario):
        """Removes a random grant from the model and the cluster, unless that is documented to allow more."""
        candidates = []

        def offer(items, store, is_grant=lambda item: True):
            candidates.extend((items, item, store) for item in items if is_grant(item))

        def offer_acl(acl, target):
            # Directories keep the DEFAULT entries that they inherited.
            offer(acl, lambda entry: self.change_acl(target, "REMOVE", [entry]), lambda entry: not entry.is_default)

        def store_sharing(bucket, _):
            self.put_controls(bucket, "OBJECT_WRITER", frozenset())
            self.put_sharing(bucket)

        def is_allow(statement):
            return statement.effect == "Allow"

        for volume in scenario.volumes:
            offer_acl(volume.acl, {"volume": volume.name})
        for bucket in scenario.buckets:
            offer_acl(bucket.acl, bucket_address(bucket))
            offer(bucket.grants, partial(store_sharing, bucket))
            if bucket.binding:
                offer(bucket.binding.policies, lambda _: None, lambda policy: policy.is_allow)
            # A policy that is no longer public is no longer restricted.
            if not (is_public(bucket.policy) and bucket.blocks_s3("restrict_public_buckets")):
                offer(bucket.policy, partial(store_sharing, bucket), is_allow)
            for prefix, acl in bucket.prefixes.items():
                # A prefix without entries protects nothing.
                if len(acl) > 1:
                    offer_acl(acl, {**bucket_address(bucket), "key": prefix.encode(), "prefix": True})
        for holder in scenario.users + scenario.groups:
            store = self.put_identity_policy if len(holder.policy) > 1 else self.detach_policy
            offer(holder.policy, lambda _, holder=holder, store=store: store(holder), is_allow)
        for user in scenario.users:
            offer(user.groups, partial(self.leave, user), lambda group: all(map(is_allow, group.policy)))
        items, item, store = scenario.random.choice(candidates)
        items.remove(item)
        store(item)
        return item

    def end_credentials(self, user, how):
        """Returns the users who lose a credential."""
        match how:
            case "revoke key":
                self.om.call("RevokeSecret", user=user.name)
            case "cancel tokens":
                self.om.call("CancelUserTokens", user=user.name)
            case "revoke from tenant":
                self.change_tenant_user(user, "REVOKE_USER")
            case "suspend" | "suspend in tenant":
                self.om.call("ChangeUser", user=user.name, change="SUSPEND_USER")
            case "delete":
                self.om.call("ChangeUser", user=user.name, change="DELETE_USER")
        # A revocation of all keys, a suspension or a deletion also covers the same name in every tenant.
        ended = [user, user.member] if user.member and how in ("revoke key", "suspend", "delete") else [user]
        for other in ended:
            # The token has come from the key.
            other.has_key, other.has_token = how == "cancel tokens", False
            other.is_suspended, other.is_revoked = how.startswith("suspend"), how == "revoke from tenant"
        return ended


def policy_name(holder):
    return re.sub("[^a-z0-9]", "-", holder.name)
