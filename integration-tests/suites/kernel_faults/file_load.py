"""A WebHDFS load on one directory and its snapshots, which checks every read against a model and never retries."""

import http.client
import json
import random
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial

from harness import SEED
from harness.load import Load
from harness.wait import wait_for

NAMES = [f"file{n}" for n in range(6)]
SNAPSHOTS_MAX = 3
# Inline, small and chunked writes.
SIZES = [100, 20_000, 20_000, 100_000, 100_000, 1_200_000]

Files = dict[str, bytes]


@dataclass
class State:
    """The contents of the directory and of each of its snapshots."""

    files: Files = field(default_factory=dict)
    snapshots: dict[str, Files] = field(default_factory=dict)


class FileLoad(Load):
    """Creates, appends to, renames, deletes and reads files, and creates, reads and deletes snapshots."""

    # An outage may only interrupt the connection. The interrupted operation must still leave a valid state.
    REQUEST_ERRORS = (OSError, http.client.HTTPException)

    def __init__(self, address: str) -> None:
        super().__init__(self._step)
        self._connection = http.client.HTTPConnection(address, 14000, timeout=60)
        self._rng, self._state = random.Random(SEED), State()
        self._request("PUT", "", "MKDIRS")
        self._request("PUT", "", "ALLOWSNAPSHOT")

    def verify(self) -> None:
        """Compares all files and snapshots with the model. The load must be stopped."""
        assert self._read_state() == self._state, "the files or snapshots differ from the model"

    def _request(self, method: str, path: str, operation: str, body: bytes | None = None) -> bytes:
        url = f"/webhdfs/v1/checked{path}?user.name=root&op={operation}"
        with self.timed():
            self._connection.request(method, url, body, {"Content-Type": "application/octet-stream"})
            response = self._connection.getresponse()
            data = response.read()
        assert response.status in (200, 201), f"{url}: {response.status} {data!r}"
        assert operation == "OPEN&data=true" or b"false}" not in data[:20], f"{url} changed nothing"
        return data

    def _list(self, directory: str) -> list[str]:
        statuses = json.loads(self._request("GET", directory, "LISTSTATUS"))["FileStatuses"]["FileStatus"]
        return [status["pathSuffix"] for status in statuses]

    def _read_files(self, directory: str) -> Files:
        return {name: self._request("GET", f"{directory}/{name}", "OPEN&data=true") for name in self._list(directory)}

    def _read_state(self) -> State:
        snapshots = {name: self._read_files(f"/.snapshot/{name}") for name in self._list("/.snapshot")}
        return State(self._read_files(""), snapshots)

    def _check(self, directory: str, expected: Files) -> None:
        assert self._list(directory) == sorted(expected), f"the listing of `{directory}` differs from the model"
        for name in self._rng.sample(sorted(expected), min(1, len(expected))):
            found = self._request("GET", f"{directory}/{name}", "OPEN&data=true")
            assert found == expected[name], f"{directory}/{name} differs from the model"

    def _choose(self, after: State) -> tuple[Callable[[], object], str | None]:
        """Applies a random operation to `after`. Returns its request, and the file that it writes, if any."""
        rng, files, snapshots = self._rng, after.files, after.snapshots
        name, other = rng.sample(NAMES, 2)
        kind = rng.choice(["write", "write", "append", "rename", "delete", "read", "snapshot", "read snapshot"])
        if kind == "read":
            return partial(self._check, "", files), None
        if kind == "read snapshot" and snapshots:
            snapshot = rng.choice(sorted(snapshots))
            return partial(self._check, f"/.snapshot/{snapshot}", snapshots[snapshot]), None
        if kind == "snapshot" and len(snapshots) == SNAPSHOTS_MAX:
            snapshots.pop(snapshot := rng.choice(sorted(snapshots)))
            return partial(self._request, "DELETE", "", f"DELETESNAPSHOT&snapshotname={snapshot}"), None
        if kind == "snapshot":
            snapshots[snapshot := f"s{rng.getrandbits(48)}"] = dict(files)
            return partial(self._request, "PUT", "", f"CREATESNAPSHOT&snapshotname={snapshot}"), None
        if kind == "rename" and name in files and other not in files:
            files[other] = files.pop(name)
            return partial(self._request, "PUT", f"/{name}", f"RENAME&destination=/checked/{other}"), None
        if kind == "delete" and name in files:
            del files[name]
            return partial(self._request, "DELETE", f"/{name}", "DELETE"), None
        data = rng.randbytes(rng.choice(SIZES))
        if kind == "append" and name in files:
            files[name] += data
            return partial(self._request, "POST", f"/{name}", "APPEND&data=true", data), name
        files[name] = data
        return partial(self._request, "PUT", f"/{name}", "CREATE&overwrite=true&data=true", data), name

    def _step(self) -> None:
        self._after = State(dict(self._state.files), dict(self._state.snapshots))
        request, self._written = self._choose(self._after)
        request()
        self._state = self._after

    def recover(self) -> None:
        """Checks that an interrupted operation happened completely or not at all. A write may have stored a prefix."""

        def reconnect() -> State | None:
            self._connection.close()
            try:
                return self._read_state()
            except self.REQUEST_ERRORS:
                return None

        before, after, written = self._state, self._after, self._written
        found = wait_for("the gateway is back", reconnect)
        if written and written in found.files:
            data, old, new = found.files.pop(written), before.files.pop(written, b""), after.files.pop(written)
            shortest = len(old) if new.startswith(old) else 0
            assert data == old or new.startswith(data) and len(data) >= shortest, f"{written} has foreign data"
            # The dead gateway may still hold the file's lease.
            self._request("DELETE", f"/{written}", "DELETE")
        assert found in (before, after), "an interrupted operation left a partial result"
        self._state = found
