"""Checks that `ozone admin audit` finds a record for each change that the run has asked for, allowed or refused.

The ledger holds what the clients sent and got back. It knows nothing about the operations that serve a request.
"""

import json
import random
import time
from bisect import bisect_left, bisect_right
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from datetime import UTC, datetime
from typing import Any

from harness.dev import DevCluster
from harness.program import attempt, program
from harness.wait import wait_for
from suites.access_model.protocols import Invalid, Refused

# The number of changes in each check that are also searched by their path, user, key and time.
SEARCHES = 8

type Record = dict[str, Any]


def now_ms() -> int:
    return time.time_ns() // 1_000_000


@dataclass
class Change:
    what: str
    protocol: str
    user: str
    access_key: str
    client: str
    # `/VOLUME/BUCKET/KEY`, or empty if the change has no path.
    path: str = ""
    # The fields `from` and `to` that the record of an allowed change must have.
    other_paths: dict[str, str] = field(default_factory=dict)
    # `SUCCESS`, `deny` or `failure`; for an item of a batch, None if the batch has succeeded.
    outcome: str | None = "SUCCESS"
    period: tuple[int, int] = (0, 0)

    def is_in(self, record: Record) -> bool:
        outcome = next((it for it in ("SUCCESS", "deny") if it in (record["result"], record["decision"])), "failure")
        source = [record.get(name, "") for name in ("user", "access_key", "client", "protocol")]
        paths = {name: record.get(name, "").rstrip("/") for name in ("resource", "from", "to")}
        if outcome == "SUCCESS":
            has_paths = self.path in ("", paths["resource"]) and self.other_paths.items() <= paths.items()
        else:
            # A copy or rename can be refused at either of its paths.
            has_paths = not self.path or bool({self.path, *self.other_paths.values()} & {paths["resource"]})
        is_same = source == [self.user, self.access_key, self.client, self.protocol]
        return is_same and has_paths and self.outcome in (None, outcome)


def wait_for_list_of_logs(cluster: DevCluster) -> None:
    """Waits until the SCM of an upgraded cluster knows all logs from now on."""

    def problems() -> str:
        return attempt([program(), "admin", "audit", f"--since={now_ms()}"], cluster.environment).stderr

    wait_for("a search lacks nothing", problems, expected="")


class Ledger:
    def __init__(self, cluster: DevCluster) -> None:
        self.cluster, self.changes, self.checked, self.is_busy = cluster, [], 0, False

    @contextmanager
    def expect(self, *changes: Change) -> Iterator[None]:
        """Notes the changes that a block asks for. Those of an inner block are its parts."""
        if self.is_busy:
            yield
            return
        self.is_busy, start, outcome = True, now_ms(), None
        try:
            yield
        except (Refused, Invalid) as error:
            outcome = "deny" if isinstance(error, Refused) else "failure"
            raise
        finally:
            self.is_busy = False
            for change in changes:
                change.outcome, change.period = outcome or change.outcome, (start, now_ms())
            self.changes += changes

    def search(self, *options: str) -> list[Record]:
        """Returns the records, each with its time as `ms`. The command fails if any may be missing."""
        records = [json.loads(line) for line in self.cluster.ozone("admin", "audit", "--json", *options).splitlines()]
        for record in records:
            since_epoch = datetime.fromisoformat(record["time"]) - datetime.fromtimestamp(0, UTC)
            record["ms"] = round(since_epoch.total_seconds() * 1000)
        return records

    def check(self, problems: dict[str, list[str]]) -> None:
        """Finds a different record for each change since the last check."""
        changes, self.changes = self.changes, []
        records = self.search(f"--since={changes[0].period[0]}")
        times, used, found = [record["ms"] for record in records], set(), []
        assert times == sorted(times)
        for change in changes:
            during = range(bisect_left(times, change.period[0]), bisect_right(times, change.period[1]))
            index = next((index for index in during if index not in used and change.is_in(records[index])), None)
            if index is None:
                kind = f"{change.what} over {change.protocol} ({change.outcome}) has no audit record"
                problems[kind].append(f"{change}\n{[records[index] for index in during]}")
            else:
                used.add(index)
                found.append(records[index])
        self.checked += len(changes)
        named = [it for it in found if it.get("access_key") and it["resource"].startswith("/")]
        for record in random.Random(self.checked).sample(named, SEARCHES):
            options = [f"--path={record['resource']}", f"--user={record['user']}", f"--key={record['access_key']}"]
            selected = self.search(*options, f"--since={times[0]}")
            keys = [(it["access_key"], it.get("origin_key")) for it in selected]
            if record not in selected or any(record["access_key"] not in it for it in keys):
                problems["a search of the audit log selects other records"].append(f"{record}\n{selected}")
