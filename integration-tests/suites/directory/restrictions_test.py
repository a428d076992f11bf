"""A restriction that O3 accepts has effect on every protocol, and a part of a policy that has none is named."""

import base64
import json
import secrets

import pytest
from botocore.exceptions import ClientError

from harness import s3
from harness.logs import scratch_directory
from harness.program import assert_failed, attempt, output, program
from harness.wait import wait_for
from suites.directory.clients import S3, Console, Refused, WebHdfs, send
from suites.directory.oidc_test import create_provider, log_in
from suites.directory.testbed import DATA, can_read, secure_cluster

ALLOW = {"Effect": "Allow", "Action": "s3:*", "Resource": "*"}
KEY = "arn:aws:kms:::key/payroll"


@pytest.fixture(scope="module")
def testbed():
    with scratch_directory() as directory:
        (keys := directory / "kms.keys").touch(0o600)
        keys.write_text(f"payroll 1 {base64.b64encode(secrets.token_bytes(32)).decode()}\n")
        settings = [f"s3.kms=file:{keys}", "fs.simple_auth_networks=127.0.0.0/8", *create_provider(directory)]
        with secure_cluster(directory, settings) as started:
            yield started


def policy(*statements):
    return json.dumps({"Version": "2012-10-17", "Statement": statements})


def deny(action, resource="*"):
    return {"Effect": "Deny", "Action": action, "Resource": resource}


def create_policy(testbed, name, *statements):
    (file := testbed.directory / f"{name}.json").write_text(policy(*statements))
    return testbed.attempt("s3", "policy", "create", name, file)


def user_with(testbed, name, *statements):
    output(create_policy(testbed, name, *statements))
    testbed.ozone("s3", "policy", "attach", name, "-u", name)
    return testbed.access_key(name)


def sts(testbed, keys):
    return s3.client(testbed.cluster.environment["OZONE_S3_ENDPOINT"], keys, "sts")


def assume(testbed, keys, role, *statements):
    limit = {"Policy": policy(*statements)} if statements else {}
    response = sts(testbed, keys).assume_role(RoleArn=f"arn:aws:iam::1:role/{role}", RoleSessionName="test", **limit)
    issued = response["Credentials"]
    return s3.key_pair(issued["AccessKeyId"], issued["SecretAccessKey"]) | {"AWS_SESSION_TOKEN": issued["SessionToken"]}


def encrypt(testbed, bucket):
    rule = {"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "aws:kms", "KMSMasterKeyID": "payroll"}}
    testbed.admin.client.put_bucket_encryption(Bucket=bucket, ServerSideEncryptionConfiguration={"Rules": [rule]})


def encrypted_bucket(testbed, name):
    testbed.ozone("sh", "bucket", "create", "--layout=FSO", f"/s3v/{name}")
    # An object without any encryption would get the bucket's key in the background.
    testbed.admin.client.put_object(Bucket=name, Key="plain", Body=DATA, ServerSideEncryption="AES256")
    encrypt(testbed, name)
    testbed.admin.write(name, "pay", DATA)


def can_write(client, bucket):
    try:
        client.write(bucket, secrets.token_hex(8), DATA)
    except Refused:
        return False
    return True


def can_copy(gateway, bucket):
    try:
        gateway.client.copy_object(Bucket=bucket, Key=secrets.token_hex(8), CopySource=f"{bucket}/pay")
    except ClientError as error:
        assert "kms:" in str(error)
        return False
    return True


def check_access(testbed, keys, bucket, reads, writes):
    """Checks the use of the SSE-KMS key over each protocol that takes these keys."""
    gateway, shell = S3(testbed.cluster, keys), testbed.shell(keys)
    readers, writers = [gateway, shell], [gateway]
    if "AWS_SESSION_TOKEN" not in keys:
        login = {"accessKey": keys["AWS_ACCESS_KEY_ID"], "secretKey": keys["AWS_SECRET_ACCESS_KEY"]}
        readers += [hdfs := shell.hdfs(), Console(testbed.cluster, "/session", **login)]
        readers.append(web := WebHdfs(testbed.cluster, keys["AWS_ACCESS_KEY_ID"]))
        writers += [hdfs, web]
    for client in readers:
        assert [can_read(client, bucket, key) for key in ("plain", "pay")] == [True, reads], client
    for client in writers:
        assert can_write(client, bucket) == writes, client
    (shell.home / "file").write_bytes(DATA)
    put = shell.attempt("sh", "key", "put", f"/s3v/{bucket}/{secrets.token_hex(8)}", "file")
    assert (put.returncode == 0, "kms:GenerateDataKey" in put.stderr) == (writes, not writes), put.stderr
    assert can_copy(gateway, bucket) == (reads and writes)
    for command in ("sh key cp /s3v/{0} pay {1}", "fs -cp /s3v/{0}/pay /s3v/{0}/{1}"):
        copy = shell.attempt(*command.format(bucket, secrets.token_hex(8)).split())
        assert (copy.returncode == 0) == (reads and writes) == ("kms:" not in copy.stderr), copy.stderr


@pytest.mark.parametrize(
    ("name", "statement", "reads", "writes"),
    [
        ("other", deny("kms:*", "arn:aws:kms:::key/other"), True, True),
        ("decrypt", deny("kms:Decrypt", KEY), False, True),
        ("generate", deny("kms:GenerateDataKey"), True, False),
        ("rest", {"Effect": "Deny", "NotAction": "s3:*", "Resource": "*"}, False, False),
    ],
)
def test_a_deny_of_a_key_applies_in_every_kind_of_policy(testbed, name, statement, reads, writes):
    encrypted_bucket(testbed, name)
    check_access(testbed, user_with(testbed, f"{name}-own", ALLOW, statement), name, reads, writes)
    keys = user_with(testbed, f"{name}-free", ALLOW)
    check_access(testbed, assume(testbed, keys, "any", ALLOW, statement), name, reads, writes)
    shared = statement | {"Principal": {"AWS": f"{name}-free"}}
    testbed.admin.client.put_bucket_policy(Bucket=name, Policy=policy(shared))
    check_access(testbed, keys, name, reads, writes)


def test_replication_and_access_logs_obey_their_authors_deny_of_a_key(testbed):
    admin, environment = testbed.admin.client, testbed.cluster.environment
    author = S3(testbed.cluster, user_with(testbed, "author", ALLOW, deny("kms:*", KEY))).client
    for bucket in ("sent", "received", "logs"):
        author.create_bucket(Bucket=bucket, ObjectLockEnabledForBucket=bucket != "logs")
    encrypt(testbed, "logs")
    logging = {"LoggingEnabled": {"TargetBucket": "logs", "TargetPrefix": ""}}
    with pytest.raises(ClientError, match="kms:GenerateDataKey"):
        author.put_bucket_logging(Bucket="sent", BucketLoggingStatus=logging)

    remote = {name.replace("AWS", "REMOTE"): value for name, value in environment.items()}
    command = [program(), "site", "remote", "set", "self", environment["OZONE_S3_ENDPOINT"], "--allow=/s3v"]
    output(attempt(command, remote | environment))
    rule = {"Status": "Enabled", "Prefix": "", "Destination": {"Bucket": "arn:aws:s3:::received"}}
    author.put_bucket_replication(Bucket="sent", ReplicationConfiguration={"Role": "self", "Rules": [rule]})
    admin.put_object(Bucket="sent", Key="plain", Body=DATA)
    admin.put_object(Bucket="sent", Key="pay", Body=DATA, ServerSideEncryption="aws:kms", SSEKMSKeyId="payroll")

    def received():
        return [it["Key"] for it in admin.list_objects_v2(Bucket="received").get("Contents", [])]

    wait_for("the key fails", lambda: "kms:Decrypt" in testbed.attempt("site", "status", "sent", "--keys").stdout)
    wait_for("the other key is sent", received, expected=["plain"])
    output(create_policy(testbed, "author", ALLOW))
    testbed.ozone("site", "resync", "sent")
    wait_for("both keys are sent", received, expected=["pay", "plain"])


def test_restores_and_conversions_keep_the_key_that_a_deny_names(testbed):
    encrypted_bucket(testbed, "moved")
    keys = user_with(testbed, "mover", ALLOW, deny("kms:*", KEY))
    shell = testbed.shell(keys)
    testbed.ozone("sh", "snapshot", "create", "/s3v/moved", "s")
    testbed.admin.client.delete_bucket_encryption(Bucket="moved")
    testbed.ozone("sh", "bucket", "update", "/s3v/moved", "--user=mover")
    output(shell.attempt(*"sh snapshot restore /s3v/moved/pay --from s --to /s3v/moved/restored --yes".split()))
    output(shell.attempt(*"sh bucket convert /s3v/moved -r ONE@SSD --copy-retained --wait --yes".split()))
    assert "SSD" in testbed.ozone("sh", "key", "info", "/s3v/moved/pay")
    for key in ("pay", "restored"):
        assert testbed.admin.client.head_object(Bucket="moved", Key=key)["SSEKMSKeyId"].endswith("payroll")
        assert can_read(testbed.admin, "moved", key)
        assert not any(can_read(client, "moved", key) for client in (shell, S3(testbed.cluster, keys)))


def test_the_deny_of_a_tenants_user_applies_to_her_plain_name_behind_a_link(testbed):
    testbed.ozone("tenant", "create", "acme")
    member = json.loads(testbed.ozone("tenant", "user", "assign", "dora", "--tenant=acme", "--json"))
    own = S3(testbed.cluster, s3.key_pair(member["accessKey"], member["secretKey"])).client
    own.create_bucket(Bucket="files")
    testbed.ozone("sh", "bucket", "link", "/acme/files", "/s3v/linked")
    testbed.ozone("s3", "user", "resume", "dora")
    plain = S3(testbed.cluster, testbed.access_key("dora")).client
    target, encrypted = {"Bucket": "linked", "Key": "k"}, {"ServerSideEncryption": "aws:kms", "SSEKMSKeyId": "payroll"}
    calls = [(plain.put_object, encrypted), (plain.create_multipart_upload, encrypted), (plain.get_object, {})]
    for call, fields in calls:
        call(**target, **fields)
    output(create_policy(testbed, "member", ALLOW, deny("kms:*")))
    testbed.ozone("s3", "policy", "attach", "member", "-u", "acme$dora")
    for call, fields in calls:
        with pytest.raises(ClientError, match="kms:"):
            call(**target, **fields)


def test_anonymous_requests_use_no_key(testbed):
    encrypted_bucket(testbed, "public")
    testbed.admin.client.delete_public_access_block(Bucket="public")
    testbed.admin.client.put_bucket_policy(Bucket="public", Policy=policy(ALLOW | {"Principal": "*"}))
    endpoint = testbed.cluster.environment["OZONE_S3_ENDPOINT"]
    requests = [("GET", "/public/plain"), ("GET", "/public/pay"), ("PUT", "/public/new", "x")]
    assert [send(endpoint, *request)[0].status for request in requests] == [200, 403, 403]


def test_a_role_limits_its_session_together_with_the_session_policy(testbed):
    admin = testbed.cluster.environment
    testbed.create_bucket("roles", "a", "b", "c")
    output(create_policy(testbed, "a-and-b", ALLOW | {"Resource": ["arn:aws:s3:::roles/a", "arn:aws:s3:::roles/b"]}))
    b_and_c = ALLOW | {"Resource": ["arn:aws:s3:::roles/b", "arn:aws:s3:::roles/c"]}
    for role, statements, readable, writes in [
        ("any", [], "abc", True),
        ("readonly", [], "abc", False),
        ("team/a-and-b", [], "ab", False),
        ("a-and-b", [b_and_c], "b", False),
        ("readonly", [ALLOW], "abc", False),
        ("unknown", [b_and_c], "bc", False),
    ]:
        keys = assume(testbed, admin, role, *statements)
        for client in (S3(testbed.cluster, keys), testbed.shell(keys)):
            assert "".join(key for key in "abc" if can_read(client, "roles", key)) == readable, (role, client)
        assert can_write(S3(testbed.cluster, keys), "roles") == writes, role
        assert (testbed.shell(keys).attempt("s3", "policy", "list").returncode == 0) == (role == "any")
    # A role gives nothing.
    testbed.admin.client.create_bucket(Bucket="closed")
    assert not can_write(S3(testbed.cluster, assume(testbed, testbed.access_key("ann"), "readwrite")), "closed")


def test_a_misspelt_or_deleted_role_is_refused(testbed):
    output(create_policy(testbed, "retired", ALLOW))
    assume(testbed, keys := testbed.access_key("typist"), "retired")
    testbed.ozone("s3", "policy", "delete", "retired")
    for role in ("readonyl", "retired"):
        for caller in (keys, testbed.cluster.environment):
            with pytest.raises(ClientError, match=f"no policy is named `{role}`"):
                assume(testbed, caller, role)


def test_a_role_limits_the_login_with_a_token(testbed):
    testbed.create_bucket("federated", "a")
    output(create_policy(testbed, "staff", ALLOW))
    output(create_policy(testbed, "guests", deny("sts:AssumeRoleWithWebIdentity", "arn:aws:iam:::role/any")))
    for group in ("staff", "guests"):
        testbed.ozone("s3", "policy", "attach", group, "--group", group)
    # `ozone login` of release 0.3.0 sends the role `login`.
    for role, reads, writes in [("any", 1, 1), ("login", 1, 1), ("readonly", 1, 0), ("writeonly", 0, 1)]:
        keys = log_in(testbed.cluster, "olga", ["staff"], role)
        gateway = S3(testbed.cluster, keys)
        assert [can_read(client, "federated", "a") for client in (gateway, testbed.shell(keys))] == [reads] * 2, role
        assert can_write(gateway, "federated") == writes, role
    with pytest.raises(ClientError, match="no policy is named `readonyl`"):
        log_in(testbed.cluster, "olga", ["staff"], "readonyl")
    log_in(testbed.cluster, "olga", ["staff", "guests"], "readonly")
    for role in ("any", "login"):
        with pytest.raises(ClientError, match="may not perform sts:AssumeRoleWithWebIdentity"):
            log_in(testbed.cluster, "olga", ["staff", "guests"], role)


def test_a_deny_of_a_role_applies(testbed):
    only_readonly = {"Effect": "Deny", "Action": "sts:AssumeRole", "NotResource": "arn:aws:iam:::role/readonly"}
    keys = user_with(testbed, "no-sessions", ALLOW, only_readonly)
    assume(testbed, keys, "readonly")
    with pytest.raises(ClientError, match="sts:AssumeRole on `any`"):
        assume(testbed, keys, "any")
    # A role without a policy is `any` under another name.
    keys = user_with(testbed, "only-roles", ALLOW, deny("sts:AssumeRole", "arn:aws:iam:::role/any"))
    with pytest.raises(ClientError, match="sts:AssumeRole on `any`"):
        assume(testbed, keys, "unknown", ALLOW)


def test_a_statement_that_matches_nothing_is_refused_or_reported_wherever_it_is_set(testbed):
    admin, cure = testbed.cluster.environment, "add `arn:aws:s3:::data/*`"
    testbed.admin.client.create_bucket(Bucket="data")
    login = {"accessKey": admin["AWS_ACCESS_KEY_ID"], "secretKey": admin["AWS_SECRET_ACCESS_KEY"]}
    console = Console(testbed.cluster, "/session", **login)

    def apply(section, statement):
        (file := testbed.directory / "apply.toml").write_text(f"{section} = '{policy(statement)}'")
        return testbed.attempt("apply", "--dry-run", file)

    def over_s3(call, **fields):
        try:
            return True, call(**fields)["ResponseMetadata"]["HTTPHeaders"]["x-ozone-policy-warning"]
        except ClientError as error:
            return False, str(error)

    for effect in ("Deny", "Allow"):
        own = {"Effect": effect, "Action": "s3:GetObject", "Resource": "arn:aws:s3:::data"}
        shared = own | {"Principal": {"AWS": "bob"}}
        commands = [apply("policies.new.document", own), apply('buckets."/s3v/data".policy', shared)]
        results = [(it.returncode == 0, it.stderr) for it in (*commands, create_policy(testbed, "dead", own))]
        results.append(over_s3(testbed.admin.client.put_bucket_policy, Bucket="data", Policy=policy(shared)))
        session = {"RoleArn": "arn:aws:iam::1:role/any", "RoleSessionName": "test", "Policy": policy(own)}
        results.append(over_s3(sts(testbed, admin).assume_role, **session))
        assert [(is_set, cure in text) for is_set, text in results] == [(effect == "Allow", True)] * 5, results
    for route in ("/policy?name=dead", "/volumes/s3v/buckets/data/policy"):
        assert cure in console.call("GET", route)["warnings"][0]
    with pytest.raises(ClientError, match="MalformedPolicy.*unknown action `s3:GetObjct`"):
        testbed.admin.client.put_bucket_policy(Bucket="data", Policy=policy(shared | {"Action": "s3:GetObjct"}))


def test_only_a_named_grant_allows_replica_writes_and_an_import_adds_it_to_an_empty_bucket(testbed):
    endpoint, keys = testbed.cluster.environment["OZONE_S3_ENDPOINT"], testbed.access_key("owner")
    owner = S3(testbed.cluster, keys)
    for bucket in ("source", "used"):
        owner.client.create_bucket(Bucket=bucket)
        owner.write(bucket, bucket, DATA)
    wildcard = ALLOW | {"Principal": {"AWS": "owner"}}
    for bucket in ("source", "used"):
        owner.client.put_bucket_policy(Bucket=bucket, Policy=policy(wildcard))

    def pull(target, *options):
        variables = keys | {name.replace("AWS", "SOURCE"): value for name, value in keys.items()}
        command = [program(), "s3", "import", f"{endpoint}/source", target, f"--endpoint={endpoint}", *options]
        return attempt(command, variables)

    assert_failed(refused := pull("used"), "add this statement to the bucket policy")
    grant, _ = json.JSONDecoder().raw_decode(refused.stderr.split("bucket policy: ")[1])
    owner.client.put_bucket_policy(Bucket="used", Policy=policy(wildcard, grant))
    output(pull("used"))
    output(pull("new"))
    owner.write("source", "later", DATA)
    output(pull("new"))
    assert not (verified := pull("new", "--verify")).stderr and verified.returncode == 0, verified
    statements = json.loads(owner.client.get_bucket_policy(Bucket="new")["Policy"])["Statement"]
    assert statements == [wildcard, grant | {"Resource": "arn:aws:s3:::new/*"}]
