"""An S3 load that knows which values each of its objects may have, and checks every read against that."""

import math
import random
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any

import boto3
from botocore.config import Config
from botocore.exceptions import BotoCoreError, ClientError, ConnectionClosedError, EndpointConnectionError

BUCKET = "checked"
THREADS = 2
KEYS_PER_THREAD = 40
PAUSE = 0.05
# Inline, small and chunked objects.
SIZES = [100, 20_000, 20_000, 100_000, 1_200_000]

# The seed and the length of an object's contents, or None if the object does not exist.
Value = tuple[int, int] | None


def contents(value: Value) -> bytes | None:
    return None if value is None else random.Random(value[0]).randbytes(value[1])


@dataclass
class Version:
    """A value that an object may have had between two times."""

    value: Value
    since: float
    until: float = math.inf


class Gateways:
    """Stands in for a load balancer: tries the next gateway if one does not accept a request, but retries no error."""

    def __init__(self, addresses: list[str], keys: Mapping[str, str]) -> None:
        config = Config(retries={"total_max_attempts": 1}, s3={"addressing_style": "path"}, proxies={})
        credentials = {name.lower(): keys[name] for name in ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY")}
        self._clients = [
            boto3.client("s3", "us-east-1", endpoint_url=f"http://{address}:9878", config=config, **credentials)
            for address in addresses
        ]

    def call(self, request: Callable[[Any], Any]) -> Any:
        *others, last = random.sample(self._clients, len(self._clients))
        for client in others:
            try:
                return request(client)
            except (EndpointConnectionError, ConnectionClosedError):
                continue
        return request(last)

    def read(self, key: str) -> bytes | None:
        try:
            return bytes(self.call(lambda s3: s3.get_object(Bucket=BUCKET, Key=key)["Body"].read()))
        except ClientError as error:
            if error.response["Error"]["Code"] != "NoSuchKey":
                raise
            return None


class Load:
    """Writes, reads and deletes the objects below a prefix. A failed request is an error outside of an `outage`."""

    def __init__(self, gateways: Gateways, prefix: str, seed: int, is_outage: bool = False) -> None:
        self.acknowledged, self.failed, self.slowest = 0, 0, 0.0
        self._gateways, self._prefix, self._seed = gateways, prefix, seed
        self._history: dict[str, list[Version]] = {}
        self._errors: list[str] = []
        self._outage_until = math.inf if is_outage else 0.0
        self._stop = threading.Event()
        self._threads: list[threading.Thread] = []

    def start(self) -> None:
        self._stop.clear()
        self._seed += THREADS
        self._threads = [threading.Thread(target=self._run, args=[n], daemon=True) for n in range(THREADS)]
        for thread in self._threads:
            thread.start()

    def stop(self) -> None:
        self._stop.set()
        for thread in self._threads:
            thread.join()
        assert not self._errors, "\n".join(self._errors[:10])

    def advance(self, requests: int = 20) -> None:
        """Waits until that many more requests have succeeded."""
        goal, deadline = self.acknowledged + requests, time.monotonic() + 180
        while self.acknowledged < goal and not self._errors:
            assert time.monotonic() < deadline, "the load makes no progress"
            time.sleep(PAUSE)
        assert not self._errors, "\n".join(self._errors[:10])

    def take_summary(self) -> str:
        """Describes the requests since the previous call."""
        summary = f"{self.acknowledged} requests succeeded, {self.failed} failed, slowest {self.slowest:.1f} s"
        self.acknowledged, self.failed, self.slowest = 0, 0, 0.0
        return summary

    @contextmanager
    def outage(self) -> Iterator[None]:
        """Allows requests to fail, but not to return a wrong result."""
        self._outage_until = math.inf
        yield
        self.advance()
        self._outage_until = time.monotonic()

    def verify(self, period: tuple[float, float] | None = None) -> set[str]:
        """Checks that each object has a value that it may have had in the period, by default now.

        The load must be stopped. Returns the keys that exist but cannot be read.
        """
        start, end = period or (time.monotonic(), time.monotonic())
        unreadable = set()
        listed = self._gateways.call(lambda s3: s3.list_objects_v2(Bucket=BUCKET, Prefix=self._prefix))
        existing = {entry["Key"] for entry in listed.get("Contents", [])}
        assert not listed["IsTruncated"] and existing <= self._history.keys(), listed
        for key, versions in self._history.items():
            allowed = [version.value for version in versions if version.since <= end and version.until >= start]
            try:
                found = self._gateways.read(key)
            except (BotoCoreError, ClientError):
                assert key in existing and any(allowed), f"{key} is unreadable, and should not exist"
                unreadable.add(key)
                continue
            assert found in map(contents, allowed), f"{key} has none of the values {allowed}"
            assert (found is not None) == (key in existing), f"the listing is wrong about {key}"
        return unreadable

    def _run(self, thread: int) -> None:
        rng = random.Random(self._seed + thread)
        while not self._stop.wait(PAUSE):
            # Low numbers are chosen more often, so that some objects stay unchanged for long.
            key = f"{self._prefix}{thread}-{int(KEYS_PER_THREAD * rng.random() ** 3)}"
            started = time.monotonic()
            try:
                self._operate(key, rng)
                self.acknowledged += 1
                if started > self._outage_until:
                    self.slowest = max(self.slowest, time.monotonic() - started)
            except (BotoCoreError, ClientError) as error:
                self.failed += 1
                if started > self._outage_until:
                    self._errors.append(f"{time.strftime('%T')} {key}: {error!r}")
            except AssertionError as error:
                self._errors.append(f"{time.strftime('%T')} {error}")

    def _operate(self, key: str, rng: random.Random) -> None:
        versions, choice = self._history.setdefault(key, [Version(None, -math.inf)]), rng.random()
        possible = [version for version in versions if version.until == math.inf]
        if choice < 0.4:
            allowed = [version.value for version in possible]
            assert self._gateways.read(key) in map(contents, allowed), f"{key} has none of the values {allowed}"
            return
        value = (rng.getrandbits(62), rng.choice(SIZES)) if choice < 0.9 else None
        versions.append(Version(value, time.monotonic()))
        if value:
            self._gateways.call(lambda s3: s3.put_object(Bucket=BUCKET, Key=key, Body=contents(value)))
        else:
            self._gateways.call(lambda s3: s3.delete_object(Bucket=BUCKET, Key=key))
        for version in possible:
            version.until = time.monotonic()
