"""An admin sees the background tasks of every role, and the cause of one that fails."""

from harness.program import assert_failed, give_files
from harness.wait import TIMEOUT, wait_for


def test_the_list_and_the_metrics_show_a_failure_and_its_end(servers):
    (server,) = servers(1)
    server.run(f"init --managers {server.address}")
    (table := server.directory / "racks").write_text(f"{server.address} /one\n")
    server.configure("scm", f'topology_table = "{table}"')
    give_files(server.directory)
    server.start()
    server.run(f"health --wait {TIMEOUT}s")

    def tasks(options=""):
        return server.json(f"admin task list {options}")["tasks"]

    def working_roles():
        return {it["role"] for it in tasks() if it["lastSuccessAt"]}

    wait_for("each role has done some work", working_roles, expected={"om", "scm", "datanode", "s3", "fs"})
    assert {it["role"] for it in tasks(f"--role om --host {tasks()[0]['host']}")} == {"om"}
    assert {"conversion of objects", "delivery of access logs"} <= {it["name"] for it in tasks("--role s3")}
    expected = {"fsck", "leadership handover", "rack refresh", "removal of drained disks"}
    wait_for("the roles list these tasks too", lambda: expected <= {it["name"] for it in tasks()})
    assert_failed(server.attempt("admin task list --host nowhere"), "host list")

    def topology():
        return next(it for it in tasks("--role scm") if it["name"] == "topology refresh")

    saved = table.rename(table.with_suffix(".saved"))
    wait_for("the task fails", lambda: topology()["state"], expected="FAILING")
    assert str(table) in topology()["lastError"]
    assert "topology refresh last failed at" in server.run("admin task list")
    assert server.metric("scm", 'ozone_task_failures_total{role="scm",task="topology refresh"}') > 0
    saved.rename(table)
    wait_for("the task works again", lambda: topology()["state"] != "FAILING")
