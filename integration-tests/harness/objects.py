"""Objects whose contents a test knows."""

import itertools
import random
from typing import Any

# The seed and the length of an object's contents, or None if the object does not exist.
Value = tuple[int, int] | None


def contents(value: Value) -> bytes | None:
    return None if value is None else random.Random(value[0]).randbytes(value[1])


def read(s3: Any, bucket: str, key: str) -> bytes:
    return bytes(s3.get_object(Bucket=bucket, Key=key)["Body"].read())


class Objects:
    """The objects of a bucket whose writes were acknowledged. `s3` is the client, which a test may replace."""

    # An object of this size is not stored inline in the OM.
    SIZE = 100_000

    def __init__(self, s3: Any, bucket: str) -> None:
        self.s3, self.bucket = s3, bucket
        self.stored: dict[str, Value] = {}
        self._numbers = itertools.count()

    @classmethod
    def create(cls, s3: Any, bucket: str = "kept", **options: str) -> Objects:
        """Creates a bucket with one object. `options` are parameters of PutObject."""
        s3.create_bucket(Bucket=bucket)
        objects = cls(s3, bucket)
        objects.put(None, cls.SIZE, **options)
        return objects

    def put(self, key: str | None = None, size: int = SIZE, **options: str) -> str:
        """Writes new random contents, by default to a new key. Returns the key."""
        number = next(self._numbers)
        key, value = key or f"key{number}", (random.Random(f"{self.bucket}/{number}").getrandbits(62), size)
        self.s3.put_object(Bucket=self.bucket, Key=key, Body=contents(value), **options)
        self.stored[key] = value
        return key

    def delete(self, key: str) -> None:
        self.s3.delete_object(Bucket=self.bucket, Key=key)
        del self.stored[key]

    def check(self, *keys: str) -> None:
        """Reads the given objects, or else all of them."""
        assert self.stored
        for key in keys or list(self.stored):
            is_intact = read(self.s3, self.bucket, key) == contents(self.stored[key])
            assert is_intact, f"{self.bucket}/{key} has wrong contents"

    def check_listing(self) -> None:
        listed = [entry["Key"] for entry in self.s3.list_objects_v2(Bucket=self.bucket).get("Contents", [])]
        assert listed == sorted(self.stored), f"{self.bucket} lists {listed} instead of {sorted(self.stored)}"
