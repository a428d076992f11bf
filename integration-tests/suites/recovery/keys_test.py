"""The restore of a backup does not undo the replacement of stolen keys and roots (docs/operations/certificates.md)."""

import shutil

import pytest
from botocore.exceptions import ClientError

from harness.s3 import temporary_keys
from harness.server import Server, form_cluster, join_command
from harness.wait import wait_for

DATA_PURPOSES = ("object-encryption", "stored-secret")


def back_up(host: Server) -> str:
    host.run("admin backup keygen")
    (target := host.directory / "backups").mkdir()
    target.chmod(0o777)
    return str(host.json(f"admin backup create {target}")["location"])


def start_restored(host: Server) -> None:
    host.start()
    host.wait_until_ready()
    wait_for("the OM accepts changes", lambda: host.json("admin restore status")["accepted"])


def key_states(host: Server) -> dict[tuple[str, int], str]:
    return {(key["purpose"], key["id"]): key["state"] for key in host.json("admin key list")}


@pytest.mark.parametrize("lost", ["", "certificates/scm", "certificates"])
def test_dropped_keys_stay_dropped_and_stored_data_stays_readable(servers, lost):
    (host,) = servers(1)
    form_cluster([host], managers=1).wait_until_healthy()
    keys, where = host.access_key(), {"Bucket": "pay", "Key": "k"}
    host.s3(keys).create_bucket(Bucket="pay")
    host.s3(keys).put_object(**where, Body=b"private", ServerSideEncryption="AES256")
    session = temporary_keys(host.s3(keys, "sts"))
    location, stolen = back_up(host), key_states(host)
    host.run("admin key rotate --all --drop-old --yes")
    rotated = key_states(host)
    host.kill()
    if lost:
        shutil.rmtree(host.data / lost)

    # The second restore replaces a state that the first one has made.
    for _ in range(2):
        host.run(f"restore {location} --yes")
        start_restored(host)
        restored = key_states(host)
        assert {key: restored[key] for key in stolen if key in restored} == {
            key: "RETIRED" for key in stolen if key[0] in DATA_PURPOSES
        }
        if lost != "certificates":
            assert restored == rotated
        with pytest.raises(ClientError, match="InvalidToken"):
            host.s3(session).get_object(**where)
        renewed = host.s3(temporary_keys(host.s3(keys, "sts")))
        assert renewed.get_object(**where)["Body"].read() == b"private"
        renewed.put_object(Bucket="pay", Key="new", Body=bytes(200_000), ServerSideEncryption="AES256")
        assert renewed.get_object(Bucket="pay", Key="new")["Body"].read() == bytes(200_000)
        host.kill()


@pytest.mark.parametrize("managers", [1, pytest.param(3, marks=pytest.mark.soak)])
def test_a_retired_root_stays_retired(servers, managers):
    first, *others = hosts = servers(managers)
    form_cluster(hosts, managers).wait_until_healthy()
    first.run(f"admin cert issue thief {first.directory}/thief")
    thief = {"OZONE_CERTIFICATES": str(first.directory / "thief")}
    first.run("admin cert list", **thief)
    location = back_up(first)
    for line in ("rotate-ca --wait", "renew", "retire-ca --force --wait"):
        first.run(f"admin cert {line}")
    (root,) = first.json("admin cert roots")
    for host in reversed(hosts):
        host.kill()

    printed = first.run(f"restore {location} --yes")
    first.start()
    for host in others:
        host.run(f"{join_command(printed)} --yes")
        host.start()
    first.wait_until_ready()
    first.wait_for_voters(managers)
    assert [(it["fingerprint"], it["state"]) for it in first.json("admin cert roots")] == [
        (root["fingerprint"], "ACTIVE")
    ]
    assert first.attempt("admin cert list", **thief).returncode != 0
