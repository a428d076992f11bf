"""Measures what the audit log costs a batch delete. See "Audit log" in docs/operations/monitoring.md."""

from pathlib import Path
from statistics import median

from harness.wait import wait_for
from suites.directory.testbed import Testbed, secure_cluster

KEYS, ROUNDS = 10_000, 5
# Whether the OM has an audit file, and its further setting.
MODES = {
    "off": (False, "telemetry.log_filter=info,audit=off"),
    "text": (True, "telemetry.log_format=text"),
    "json": (True, "telemetry.log_format=json"),
    "log": (False, "telemetry.log_format=text"),
}


def cpu_ns(testbed: Testbed) -> dict[str, int]:
    """Returns the CPU time of each thread of the servers."""
    paths = [path for role in testbed.cluster.roles.values() for path in Path(f"/proc/{role.pid}/task").iterdir()]
    return {path.name: int((path / "schedstat").read_text().split()[0]) for path in paths}


def measure(testbed: Testbed, bucket: str, has_file: bool, setting: str) -> float:
    """Returns the servers' CPU time in µs for each key that DeleteObjects deletes."""

    def edit(command: list[str]) -> list[str]:
        kept = [it if has_file or "audit_file=" not in it else "telemetry.audit_to_log=true" for it in command]
        return [*kept, f"--set={setting}"]

    testbed.cluster.restart("om", edit)
    wait_for("the OM responds", lambda: testbed.attempt("whoami").returncode == 0, timeout=60)
    testbed.ozone("sh", "bucket", "create", "--layout=OBS", f"/s3v/{bucket}")
    testbed.ozone("freon", "ommg", "--volume=s3v", f"--bucket={bucket}", "--operation=create", f"--number={KEYS}")
    pages = testbed.admin.client.get_paginator("list_objects_v2").paginate(Bucket=bucket)
    batches = [[{"Key": it["Key"]} for it in page["Contents"]] for page in pages]
    before = cpu_ns(testbed)
    for batch in batches:
        assert len(testbed.admin.client.delete_objects(Bucket=bucket, Delete={"Objects": batch})["Deleted"]) == 1000
    return sum(ns - before.get(thread, 0) for thread, ns in cpu_ns(testbed).items()) / 1000 / KEYS


def test_audit_of_a_batch_delete(directory: Path) -> None:
    with secure_cluster(directory, [], "--processes") as testbed:
        rounds = [{mode: measure(testbed, f"{mode}{n}", *MODES[mode]) for mode in MODES} for n in range(ROUNDS)]
    for mode in MODES:
        ratios = sorted(costs[mode] / costs["off"] for costs in rounds)
        cost = median(costs[mode] for costs in rounds)
        spread = f"{ratios[0]:.2f} to {ratios[-1]:.2f}"
        print(f"\nRESULT {mode}: {cost:.2f} µs per key, ratio {median(ratios):.2f} ({spread})")
