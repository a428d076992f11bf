"""A server with three `cluster.disks`, which stores files, accounts, a warehouse and an unfinished conversion."""

import json

from harness.wait import wait_for

from . import administration, conversion, files, warehouse
from .responses import Responses, assert_same, select
from .server import BASE, StoredServer

DISKS = [BASE / f"disk{number}/ozone" for number in (1, 2, 3)]
# Each module has `fill`, which the release runs, `describe`, which both builds run, and `resume` for the later build.
CONTENTS = {"conversion": conversion, "files": files, "warehouse": warehouse, "administration": administration}
HOST_FILES_LAYOUT = 3
TABLES = "work work_queue work_state part_run move snapshot_scope held retained pinned".split()


def describe_roles(server: StoredServer) -> Responses:
    server.wait_for_voters(len(DISKS))
    disks = sorted(server.json(f"admin datanode disk list {server.address}"), key=lambda disk: disk["path"])
    found: Responses = {"disks": [select(disk, "path", "id", "state") for disk in disks]}
    for role in ("om", "scm"):
        group = server.json(f"admin {role} roles")
        found[role] = {"layout": group["layout"], "members": {it["address"]: it["id"] for it in group["members"]}}
    return found


def record() -> Responses:
    server = StoredServer("host", "127.0.0.1")
    server.configure("cluster", f"disks = {json.dumps(DISKS, default=str)}")
    with server.running():
        server.wait_for_voters(len(DISKS))
    # The second start has `--standalone`, which stores the cluster's default replication.
    with server.running():
        for module in CONTENTS.values():
            module.fill(server)
        contents = {name: module.describe(server) for name, module in CONTENTS.items()}
        # A clean stop flushes the rows to the stores. The later ones are only in the Raft logs.
        server.stop("server")
    with server.running(with_gateways=False):
        conversion.queue_the_rest(server)
        found = {"roles": describe_roles(server), "progress": conversion.progress(server), "contents": contents}
        server.require_rows(DISKS[0] / "manager/om", *TABLES)
    return found


def check(recorded: Responses) -> None:
    server = StoredServer("host", "127.0.0.1")
    # The record of a release lacks the contents that later releases added.
    contents = {name: CONTENTS[name] for name in recorded["contents"]}

    def describe() -> Responses:
        return {name: module.describe(server) for name, module in contents.items()}

    with server.running(with_gateways=False):
        assert_same(conversion.progress(server), recorded["progress"])
    with server.running():
        assert_same(describe(), recorded["contents"])
        for module in contents.values():
            module.resume(server)
        changed = describe()
    with server.running():
        assert_same(describe_roles(server), recorded["roles"])
        assert_same(describe(), changed)
        # Until the upgrade is finalized, the release must find no file that it does not know.
        saved = DISKS[0] / "manager/settings.toml"
        assert saved.exists() == (recorded["roles"]["scm"]["layout"] >= HOST_FILES_LAYOUT)
        server.run("admin upgrade finalize --yes")
        wait_for("the settings are saved", saved.exists)
