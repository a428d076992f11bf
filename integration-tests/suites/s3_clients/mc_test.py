"""MinIO's client, `mc`."""

import json
import shlex

import pytest

from harness.program import attempt, output, run
from harness.tools import tool
from suites.s3_clients.support import content, request

pytestmark = pytest.mark.soak


def test_mc(directory, environment, endpoint):
    bucket = "app-mc"
    executable, source, remote = tool("mc"), directory / "source", f"o3/{bucket}"

    def mc(*arguments, stdin=""):
        command = [executable, "--config-dir", directory / "config", *arguments]
        # MC_UPDATE=off: do not look for a newer release.
        return output(attempt(command, {"MC_UPDATE": "off"}, stdin=stdin))

    def records(*arguments):
        return [json.loads(line) for line in mc("--json", *arguments).splitlines()]

    files = {"a b+c ü%2F.txt": b"text", "empty": b"", "sub/large": content("large", 17 << 20)}
    (source / "sub").mkdir(parents=True)
    for name, data in files.items():
        (source / name).write_bytes(data)
    # conda-forge's build does not know its own version.
    print(next(executable.parents[1].glob("conda-meta/minio-client-*.json")).stem)

    mc("alias", "set", "o3", endpoint, environment["AWS_ACCESS_KEY_ID"], environment["AWS_SECRET_ACCESS_KEY"])
    assert "is ready" in mc("ready", "o3") and "is ready" in mc("ready", "--cluster-read", "o3")
    mc("mb", remote)
    for arguments, page in [
        (["admin", "info", "o3"], "migration.md"),
        (["admin", "user", "add", "o3", "bob", "secret-of-bob"], "migration.md"),
        (["watch", remote], "not supported"),
    ]:
        result = attempt([executable, "--config-dir", directory / "config", *arguments], {"MC_UPDATE": "off"})
        assert page in result.stderr, result
    mc("mirror", source, f"{remote}/tree")
    assert mc("diff", source, f"{remote}/tree") == ""
    mc("mirror", f"{remote}/tree", directory / "back")
    assert {name: (directory / "back" / name).read_bytes() for name in files} == files

    assert {entry["key"]: entry["size"] for entry in records("ls", "--recursive", f"{remote}/tree/")} == {
        name: len(data) for name, data in files.items()
    }
    assert records("du", remote)[0]["size"] == sum(map(len, files.values()))
    assert records("stat", remote)[0]["status"] == "success"

    mc("pipe", f"{remote}/piped", stdin="first")
    mc("cp", f"{remote}/piped", f"{remote}/copy")
    mc("mv", f"{remote}/copy", f"{remote}/moved")
    assert mc("cat", f"{remote}/moved") == "first"

    mc("tag", "set", f"{remote}/moved", "team=data")
    assert records("tag", "list", f"{remote}/moved")[0]["tagset"] == {"team": "data"}
    mc("ilm", "rule", "add", "--expire-days", "30", "--prefix", "logs/", remote)
    assert records("ilm", "rule", "ls", remote)[0]["config"]["Rules"][0]["Expiration"]["Days"] == 30

    mc("version", "enable", remote)
    mc("pipe", f"{remote}/moved", stdin="second")
    assert len(records("ls", "--versions", f"{remote}/moved")) == 2
    mc("undo", f"{remote}/moved")
    assert mc("cat", f"{remote}/moved") == "first"

    assert request("GET", records("share", "download", f"{remote}/moved")[0]["share"], 200)[1] == b"first"
    upload = records("share", "upload", f"{remote}/form")[0]["share"].replace("<FILE>", "form")
    (directory / "form").write_text("text")
    run([*shlex.split(upload), "--fail-with-body", "--silent", "--noproxy", "*"], cwd=directory)
    assert mc("cat", f"{remote}/form") == "text"

    mc("rb", "--force", remote)
    assert bucket not in mc("ls", "o3")
