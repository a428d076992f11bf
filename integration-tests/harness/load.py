"""Loads that run while a test injects faults. They retry no error."""

import math
import random
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from typing import Any, Self

from botocore.exceptions import BotoCoreError, ClientError, ConnectionClosedError, EndpointConnectionError

from . import SEED
from .objects import Value, contents, read
from .wait import wait_for

BUCKET = "checked"
THREADS = 2
KEYS_PER_THREAD = 40
# Inline, small and chunked objects.
SIZES = [100, 20_000, 20_000, 100_000, 1_200_000]


class Load:
    """Repeats each step in its own thread. Any exception fails the test, except a failed request during an `outage`."""

    REQUEST_ERRORS: tuple[type[Exception], ...] = (BotoCoreError, ClientError)

    def __init__(self, *steps: Callable[[], object], pause: float = 0.05) -> None:
        self.slowest, self.is_outage = 0.0, False
        self._steps, self._pause = steps, pause
        self._succeeded, self._failed = [0] * len(steps), 0
        self._errors: list[tuple[str, Exception]] = []
        self._stop = threading.Event()
        self._threads: list[threading.Thread] = []

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    def start(self) -> None:
        self._stop.clear()
        self._threads = [threading.Thread(target=self._repeat, args=[n], daemon=True) for n in range(len(self._steps))]
        for thread in self._threads:
            thread.start()

    def stop(self) -> None:
        self._stop.set()
        for thread in self._threads:
            thread.join()
        self._raise_errors()

    def advance(self, count: int = 10) -> None:
        """Waits until each step has succeeded that many more times."""
        before = list(self._succeeded)

        def has_advanced() -> bool:
            self._raise_errors()
            return all(now >= earlier + count for now, earlier in zip(self._succeeded, before, strict=True))

        wait_for("the load has made progress", has_advanced)

    @contextmanager
    def outage(self) -> Iterator[None]:
        """Allows requests to fail, but not to return a wrong result."""
        self.is_outage = True
        yield
        self.advance()
        self.is_outage = False

    @contextmanager
    def timed(self) -> Iterator[None]:
        """Counts a request for `slowest`, unless it starts during an outage."""
        started, is_outage = time.monotonic(), self.is_outage
        yield
        if not is_outage:
            self.slowest = max(self.slowest, time.monotonic() - started)

    def take_summary(self) -> str:
        """Describes the steps since the previous call."""
        summary = f"{sum(self._succeeded)} steps succeeded, {self._failed} failed, slowest request {self.slowest:.1f} s"
        self._succeeded, self._failed, self.slowest = [0] * len(self._steps), 0, 0.0
        return summary

    def recover(self) -> None:
        """Runs in a step's thread after the step has failed during an outage."""

    def _repeat(self, index: int) -> None:
        try:
            while not self._stop.wait(self._pause):
                try:
                    self._steps[index]()
                    self._succeeded[index] += 1
                except self.REQUEST_ERRORS:
                    self._failed += 1
                    if not self.is_outage:
                        raise
                    self.recover()
        except Exception as error:
            self._errors.append((time.strftime("%T"), error))

    def _raise_errors(self) -> None:
        if errors := self._errors:
            raise AssertionError("\n".join(f"load failed at {at}: {error!r}" for at, error in errors)) from errors[0][1]


@dataclass
class Version:
    """A value that an object may have had between two times."""

    value: Value
    since: float
    until: float = math.inf


class Gateways:
    """Stands in for a load balancer: tries the next gateway if one does not accept a request, but retries no error."""

    def __init__(self, clients: Sequence[Any]) -> None:
        self._clients = clients

    def __getattr__(self, operation: str) -> Callable[..., Any]:
        def call(**parameters: Any) -> Any:
            *others, last = random.sample(self._clients, len(self._clients))
            for client in others:
                try:
                    return getattr(client, operation)(**parameters)
                except (EndpointConnectionError, ConnectionClosedError):
                    continue
            return getattr(last, operation)(**parameters)

        return call


class CheckedLoad(Load):
    """Writes, reads and deletes the objects below a prefix, and checks each read against the possible values."""

    def __init__(self, s3: Any, prefix: str) -> None:
        super().__init__(*(partial(self._step, n, random.Random(f"{SEED}/{prefix}{n}")) for n in range(THREADS)))
        self._s3, self._prefix = s3, prefix
        self._history: dict[str, list[Version]] = {}

    def read(self, key: str) -> bytes | None:
        try:
            return read(self._s3, BUCKET, key)
        except ClientError as error:
            if error.response["Error"]["Code"] != "NoSuchKey":
                raise
            return None

    def verify(self, period: tuple[float, float] | None = None) -> set[str]:
        """Checks that each object has a value that it may have had in the period, by default now.

        The load must be stopped. Returns the keys that exist but cannot be read.
        """
        start, end = period or (time.monotonic(), time.monotonic())
        unreadable = set()
        listed = self._s3.list_objects_v2(Bucket=BUCKET, Prefix=self._prefix)
        existing = {entry["Key"] for entry in listed.get("Contents", [])}
        assert not listed["IsTruncated"] and existing <= self._history.keys(), listed
        for key, versions in self._history.items():
            allowed = [version.value for version in versions if version.since <= end and version.until >= start]
            try:
                found = self.read(key)
            except (BotoCoreError, ClientError):
                assert key in existing and any(allowed), f"{key} is unreadable, and should not exist"
                unreadable.add(key)
                continue
            assert found in map(contents, allowed), f"{key} has none of the values {allowed}"
            assert (found is not None) == (key in existing), f"the listing is wrong about {key}"
        return unreadable

    def _step(self, thread: int, rng: random.Random) -> None:
        # Low numbers are chosen more often, so that some objects stay unchanged for long.
        key = f"{self._prefix}{thread}-{int(KEYS_PER_THREAD * rng.random() ** 3)}"
        with self.timed():
            self._operate(key, rng)

    def _operate(self, key: str, rng: random.Random) -> None:
        versions, choice = self._history.setdefault(key, [Version(None, -math.inf)]), rng.random()
        possible = [version for version in versions if version.until == math.inf]
        if choice < 0.4:
            allowed = [version.value for version in possible]
            assert self.read(key) in map(contents, allowed), f"{key} has none of the values {allowed}"
            return
        value = (rng.getrandbits(62), rng.choice(SIZES)) if choice < 0.9 else None
        versions.append(Version(value, time.monotonic()))
        if value:
            self._s3.put_object(Bucket=BUCKET, Key=key, Body=contents(value))
        else:
            self._s3.delete_object(Bucket=BUCKET, Key=key)
        for version in possible:
            version.until = time.monotonic()
