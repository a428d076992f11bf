"""`ozone admin upgrade check` names every bucket in which the upgrade changes the result of a request.

The latest release and the current build answer the same requests in buckets with random rules. `OZONE_TEST_SEED`
repeats a run.
"""

import json
import os
from functools import partial
from random import Random

import pytest

from harness.program import attempt, program, run
from suites.upgrade.stored import access, development

pytestmark = pytest.mark.soak

BUCKETS = [f"random-{number}" for number in range(40)]
USERS = ["anonymous", "alice", "bob", "carol"]
ENTRIES = ["user:bob:r", "user:bob:rl", "user:bob:rwl", "user:bob:a", "user:carol:rwld", "world::rl", "anonymous::rl"]
ACTIONS = [["s3:GetObject"], ["s3:GetObject", "s3:ListBucket"], ["s3:Get*", "s3:List*"], ["s3:PutObject"], ["s3:*"]]
TRASHED = "trashed"
EFFECTS = {True: {"GAIN", "LOSE_OR_GAIN"}, False: {"LOSE", "LOSE_OR_GAIN"}}


def statement(random, bucket):
    resources = [f"arn:aws:s3:::{bucket}", f"arn:aws:s3:::{bucket}/*"]
    return {"Effect": "Allow", "Action": random.choice(ACTIONS), "Resource": resources}


def create_bucket(admin, random, bucket):
    """Returns the bucket's keys. The release refuses some combinations of settings, which are then left out."""
    path, alice, layout = f"/s3v/{bucket}", access.client(admin, "alice"), random.choice(["OBS", "FSO"])
    admin.ozone(f"sh bucket create {path} --owner alice --layout {layout}")
    if random.random() < 0.6:
        alice.delete_public_access_block(Bucket=bucket)
    if random.random() < 0.3:
        rules = {"Rules": [{"ObjectOwnership": "ObjectWriter"}]}
        alice.put_bucket_ownership_controls(Bucket=bucket, OwnershipControls=rules)
        access.result(partial(alice.put_bucket_acl, Bucket=bucket, ACL=random.choice(["private", "public-read"])))
    if layout == "OBS" and random.random() < 0.4:
        alice.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    for entry in random.sample(ENTRIES, random.randrange(3)):
        entries = random.choice([entry, f"{entry},{entry}[DEFAULT]"])
        attempt([program(), "sh", "bucket", "addacl", "--acl", entries, path], admin.environment)
    if random.random() < 0.5:
        allow = statement(random, bucket) | {"Principal": random.choice(["*", {"AWS": "arn:aws:iam:::user/bob"}])}
        policy = json.dumps({"Version": "2012-10-17", "Statement": [allow]})
        access.result(partial(alice.put_bucket_policy, Bucket=bucket, Policy=policy))

    keys = ["by-alice", "by-bob"]
    for key in ("by-alice", TRASHED):
        alice.put_object(Bucket=bucket, Key=key, Body=b"x")
    access.result(partial(access.client(admin, "bob").put_object, Bucket=bucket, Key="by-bob", Body=b"x"))
    if random.random() < 0.6:
        admin.ozone(f"sh snapshot create {path} s")
        keys += [f".snapshot/s/{key}" for key in keys]
    if layout == "FSO":
        admin.ozone(f"fs -rm {path}/{TRASHED}")
        keys += [it["Key"] for it in alice.list_objects_v2(Bucket=bucket)["Contents"] if it["Key"].endswith(TRASHED)]
    return keys


def decisions(admin, keys, new_key):
    """Returns whether each request is allowed. `new_key` must differ between the calls."""
    found = {}
    for user in USERS:
        s3 = access.client(admin, user)
        for bucket in BUCKETS:
            requests = {f"reads {key}": partial(s3.get_object, Key=key) for key in keys[bucket]}
            requests |= {f"lists /{it}": partial(s3.list_objects_v2, Prefix=it) for it in ("by-", ".snapshot/s/")}
            for request in (s3.put_object, s3.get_object, s3.delete_object):
                requests[f"{request.__name__} of her own"] = partial(request, Key=f"{new_key}-{user}")
            if ".snapshot/s/by-alice" not in keys[bucket]:
                del requests["lists /.snapshot/s/"]
            for name, request in requests.items():
                found[bucket, user, name] = access.result(partial(request, Bucket=bucket)) == "allowed"
    return found


def is_expected(findings, is_prepared, user, request, is_allowed):
    """Returns whether a bucket's findings explain that the result of a request has become `is_allowed`."""
    if not is_allowed and (".snapshot/" in request or request.endswith(TRASHED)):
        policies = "SNAPSHOT_POLICIES" if ".snapshot/" in request else "TRASH_POLICIES"
        past = {"PUBLIC_PAST"} if user == "anonymous" else {policies, "PUBLIC_ACLS", "WRITERS"}
        return bool(past & {finding["code"] for finding in findings})
    if not is_prepared:
        return bool(EFFECTS[is_allowed] & {finding["effect"] for finding in findings})
    # The commands publish nothing. Only a writer may lose access, if no command can keep it.
    if is_allowed:
        return user != "anonymous"
    return user != "anonymous" and any(it["code"] == "WRITERS" and not it["commands"] for it in findings)


@pytest.mark.parametrize("is_prepared", [False, True], ids=["unprepared", "prepared"])
@pytest.mark.parametrize("level", [0, 1, 2])
def test_each_changed_decision_is_reported(previous_program, directory, level, is_prepared):
    random = Random(f"{os.environ.get('OZONE_TEST_SEED', '1')} {level} {is_prepared}")
    development.unpack(f"7ef85f68-level-{level}", directory)
    with development.started(directory, server=previous_program) as cluster:
        admin = development.connect(cluster)
        admin.ozone(f"s3 setsecret -u carol -s {access.SECRET}")
        allows = [statement(random, bucket) for bucket in random.sample(BUCKETS, 10)]
        admin.ozone("s3 policy create carols -", json.dumps({"Version": "2012-10-17", "Statement": allows}))
        admin.ozone("s3 policy attach carols --user carol")
        keys = {bucket: create_bucket(admin, random, bucket) for bucket in BUCKETS}
        before = decisions(admin, keys, "before")

        checked = attempt([program(), "admin", "upgrade", "check", "--all", "--json"], cluster.environment)
        findings = {bucket: [] for bucket in BUCKETS}
        for change in json.loads(checked.stdout)["changes"]:
            for finding in change["findings"]:
                findings.get(finding["subject"].removeprefix("bucket /s3v/"), []).append(change | finding)
        commands = [command for found in findings.values() for finding in found for command in finding["commands"]]
        # The other commands only show a policy.
        for command in (it for it in commands if is_prepared and it.startswith(("ozone sh", "printf"))):
            run(["bash", "-c", f'ozone() {{ "{program()}" "$@"; }}; {command}'], cluster.environment)
        admin.ozone(f"admin upgrade accept --yes {' '.join(access.SAME_USERS if level == 0 else [])}")
    with development.started(directory) as cluster:
        after = decisions(development.connect(cluster), keys, "after")

    changed = [(*request, is_allowed) for request, is_allowed in after.items() if is_allowed != before[request]]
    wrong = [change for change in changed if not is_expected(findings[change[0]], is_prepared, *change[1:])]
    assert changed and not wrong, "\n".join(f"{it}: {[one['code'] for one in findings[it[0]]]}" for it in wrong)
