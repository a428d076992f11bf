"""What a bucket shows, and what a restore must make of it. A *state* maps each path to its `Entry`."""

from dataclasses import dataclass, field, replace
from hashlib import sha256


@dataclass(frozen=True)
class Entry:
    """A key, or without `data` a directory. Only buckets with directories have the fields from `group` on."""

    data: bytes | None = field(repr=False)
    owner: str
    etag: str = ""
    content_type: str = ""
    metadata: tuple = ()
    tags: tuple = ()
    is_encrypted: bool = False
    s3_readers: tuple = ()
    native_acl: tuple = ()
    group: str = ""
    mode: int = 0
    posix_acl: tuple = ()
    xattrs: tuple = ()
    # Whether the directory exists only as the parent of a key, so that S3 does not list it.
    is_implicit: bool = False

    @property
    def is_directory(self):
        return self.data is None

    def describe(self):
        """Returns the fields, with a digest in place of the data."""
        return vars(self) | {"data": self.data and f"{len(self.data)} bytes, {sha256(self.data).hexdigest()[:12]}"}


@dataclass(frozen=True)
class Selection:
    """The part of a bucket that a restore covers. An empty `path` is the whole bucket."""

    path: str = ""
    # "tree" is a file or a directory, "key" is one flat key, and "prefix" is all keys that start with the path.
    kind: str = "prefix"
    to: str = ""
    keeps_new: bool = False

    @property
    def target(self):
        return self.to or self.path

    def part(self, state, root):
        """Returns the entries at or below `root`."""
        if self.kind == "prefix":
            return {path: entry for path, entry in state.items() if path.startswith(root)}
        return subtree(state, root) if self.kind == "tree" else {path: state[path] for path in state.keys() & {root}}

    def arguments(self, bucket):
        flags = ["--keep-new"] * self.keeps_new + [f"--to={bucket}/{self.to}", "--overwrite"] * bool(self.to)
        flags += ["--prefix"] * (self.kind == "prefix" and self.path[-1:] not in ("", "/"))
        return [f"{bucket}/{self.path}".removesuffix("/" * (not self.path)), *flags]


def ancestors(path):
    return [path[:index] for index, letter in enumerate(path) if letter == "/"]


def subtree(state, root):
    return {path: entry for path, entry in state.items() if f"{path}/".startswith(f"{root}/")}


def is_empty(state, directory):
    return not any(path.startswith(f"{directory}/") for path in state)


def made_explicit(state, paths):
    return state | {path: replace(state[path], is_implicit=False) for path in paths if path in state}


def with_emptied_kept(state):
    """An implicit directory cannot be empty. If a filesystem client or a restore empties one, it becomes explicit."""
    return made_explicit(state, [path for path, entry in state.items() if entry.is_implicit and is_empty(state, path)])


def with_parents_kept(state, target, wanted):
    """Returns `state` once the `target` has made way for a `wanted` entry of the other type, if it must."""
    if target not in state.keys() & wanted.keys() or state[target].is_directory == wanted[target].is_directory:
        return state
    removed = subtree(state, target)
    return state | with_emptied_kept({path: entry for path, entry in state.items() if path not in removed})


def restored(current, source, selection, has_directories):
    """Returns the state after a restore, and the paths that it must report as skipped."""
    wanted = selection.part(source, selection.path)
    wanted = {selection.target + path.removeprefix(selection.path): entry for path, entry in wanted.items()}
    if selection.keeps_new:
        wanted = made_explicit(wanted, [path for path, entry in current.items() if not entry.is_implicit])
    else:
        current = with_parents_kept(current, selection.target, wanted)
    removed = {} if selection.keeps_new else selection.part(current, selection.target)
    kept = {path: entry for path, entry in current.items() if path not in removed}
    # A file and a directory cannot have the same name, so the one that is kept wins.
    skipped = {path for path in wanted.keys() & kept.keys() if wanted[path].is_directory != kept[path].is_directory}
    wanted = {path: entry for path, entry in wanted.items() if not skipped & {path, *ancestors(path)}}
    parents = ancestors(selection.target) if has_directories and wanted else []
    return {path: source[path] for path in parents if path not in kept} | kept | wanted, skipped


def undone(current, before, target):
    """Returns the state after the undo of a restore of `target`, which has changed `before` to `current`."""
    current = with_parents_kept(current, target, before)
    # The directories above the target are not part of it, but an implicit one vanishes with its last entry.
    parents = [path for path in ancestors(target) if path in current and current[path].is_directory]
    state = before | {path: current[path] for path in parents}
    for path in reversed(parents):
        if path not in before and state[path].is_implicit and is_empty(state, path):
            del state[path]
    return state


def differences(found, expected):
    """Returns one line for each path at which two states differ."""
    lines = [f"{path} is missing" for path in expected.keys() - found.keys()]
    lines += [f"{path} should not exist" for path in found.keys() - expected.keys()]
    for path in (path for path in found.keys() & expected.keys() if found[path] != expected[path]):
        one, other = found[path].describe(), expected[path].describe()
        lines += [f"{path} has {name} {one[name]!r}, not {other[name]!r}" for name in one if one[name] != other[name]]
    return sorted(lines)
