"""Builds and downloads the programs that the benchmark runs, and caches them under OZONE_CACHE."""

import hashlib
import json
import os
import shutil
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

from .errors import BenchmarkError
from .machine import scratch
from .processes import Command, run

ROOT = Path(__file__).resolve().parents[2]
HADOOP_SOURCES = Path(__file__).resolve().parent / "hadoop"
DEFAULT_BASELINE = "d36e603"  # Release 0.1.0.
DIST_SOURCE = "tools/xtask/src/dist"
BUILD_NOTES = {True: "`cargo xtask dist` build", False: "plain release build"}


def cache() -> Path:
    """Returns the benchmark's cache directory."""
    default = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "ozone"
    directory = Path(os.environ.get("OZONE_CACHE") or default).resolve() / "benchmark"
    directory.mkdir(parents=True, exist_ok=True)
    return directory


def install(goal: str, command: Command, directory: Path = ROOT, variables: dict[str, str] | None = None) -> str:
    """Runs a build or download with the user's environment and without a time limit. Returns its output."""
    try:
        done = subprocess.run(
            command, cwd=directory, env=os.environ | (variables or {}), stdout=subprocess.PIPE, text=True
        )
    except OSError as error:
        raise BenchmarkError(f"failed to {goal}: cannot run `{command[0]}`: {error.strerror}") from error
    if done.returncode != 0:
        print(done.stdout, end="", file=sys.stderr)
        raise BenchmarkError(f"failed to {goal}: `{Path(command[0]).name}` exited with {done.returncode}")
    return done.stdout.strip()


@dataclass(frozen=True)
class Build:
    """A program of O3, the commit of its source, and a phrase that says how it was built."""

    program: Path
    commit: str
    note: str


def _given(path: Path, commit: str) -> Build:
    run([path.resolve(), "--version"])
    return Build(path.resolve(), commit, "supplied build")


def build(source: Path, destination: Path, packaged: bool, variables: dict[str, str] | None = None) -> None:
    """Builds a source tree into `destination`/bin/ozone, which comes from the tarball if `packaged` is true."""
    program = destination / "bin/ozone"
    program.parent.mkdir(parents=True, exist_ok=True)
    program.unlink(missing_ok=True)
    if packaged:
        with scratch(destination, "dist") as out:
            script = '. scripts/env.sh && cargo xtask dist --only tarball --out "$0"'
            script += ' && tar -xf "$0"/*.tar.gz -C "$1" --strip-components=1 --wildcards "*/bin/ozone"'
            install(f"build {source}", ["bash", "-c", script, out, destination], source, variables)
    else:
        # Older trees have no profile `dist`, and do link-time optimization in `release`.
        profile = "dist" if "[profile.dist]" in (source / "Cargo.toml").read_text() else "release"
        script = f". scripts/env.sh && cargo build --profile {profile} --locked -p ozone-cli"
        script += f' && cp "$CARGO_TARGET_DIR/{profile}/ozone" "$0"'
        install(f"build {source}", ["bash", "-c", script, program], source, variables)
    if "librocksdb.so => not found" in run(["ldd", program]):  # The program's run path is ../lib.
        library = Path(install("fetch RocksDB", [source / "scripts/rocksdb-prebuilt.sh"], source)) / "librocksdb.so"
        (destination / "lib").mkdir(exist_ok=True)
        shutil.copy(library, destination / "lib")


def current(given: Path | None, given_commit: str | None, plain: bool) -> Build:
    """Returns the program under test, which is a new build of the working tree unless one is given."""
    if given:
        return _given(given, resolve_commit(given_commit) if given_commit else current_commit())
    packaged, commit = not plain, current_commit()
    print(f"building the working tree ({BUILD_NOTES[packaged]})", file=sys.stderr)
    directory = cache() / "ozone-working-tree"
    if directory.exists():
        shutil.rmtree(directory)
    build(ROOT, directory, packaged)
    return Build(directory / "bin/ozone", commit, BUILD_NOTES[packaged])


def baseline(given: Path | None, revision: str, plain: bool) -> Build:
    """Returns the program of a revision. Only the program and its library stay in the cache."""
    commit = resolve_commit(revision)
    if given:
        return _given(given, commit)
    packaged = not plain and bool(run(["git", "-C", ROOT, "ls-tree", commit, DIST_SOURCE]))
    directory = cache() / f"ozone-{commit}-{'packaged' if packaged else 'plain'}"
    if not directory.exists():
        print(f"building commit {commit} once ({BUILD_NOTES[packaged]})", file=sys.stderr)
        with scratch(cache(), "build") as work:
            run(["git", "clone", "--quiet", "--shared", "--no-checkout", ROOT, work / "source"])
            run(["git", "-C", work / "source", "checkout", "--quiet", "--detach", commit])
            build(work / "source", work / "result", packaged, {"CARGO_TARGET_DIR": str(work / "target")})
            (work / "result").rename(directory)
    return Build(directory / "bin/ozone", commit, BUILD_NOTES[packaged])


def version(program: Path) -> str:
    """Returns the version number that a program of O3 reports."""
    return run([program, "--version"]).split()[1]


def current_commit() -> str:
    """Names the commit of the working tree, and says if the tree has changes outside the documentation."""
    commit = run(["git", "-C", ROOT, "rev-parse", "--short=7", "HEAD"]).strip()
    changes = run(["git", "-C", ROOT, "status", "--porcelain", "--untracked-files=no", "--", ":!docs", ":!*.md"])
    return f"{commit} with changes" if changes else commit


def resolve_commit(revision: str) -> str:
    """Returns the short hash of a revision."""
    try:
        return run(["git", "-C", ROOT, "rev-parse", "--verify", "--short=7", f"{revision}^{{commit}}"]).strip()
    except BenchmarkError as error:
        raise BenchmarkError(f"`{revision}` is not a commit of this repository") from error


def peer(name: str) -> Path:
    """Returns a program of scripts/program.sh."""
    return Path(install(f"install {name}", [ROOT / "scripts/program.sh", name]))


def peer_version(program: Path, package: str) -> str:
    """Returns the version of the conda package that a program came from. Garage itself reports only a commit."""
    for file in program.parents[1].glob(f"conda-meta/{package}-*.json"):
        return str(json.loads(file.read_text())["version"])
    raise BenchmarkError(f"{program} was not installed from the conda package {package}")


def _digest(*files: Path) -> str:
    return hashlib.sha256(b"".join(file.read_bytes() for file in files)).hexdigest()[:12]


def hadoop_classpath(version: str = "") -> str:
    """Returns the class path of Hadoop's servers, client and jobs, and of the benchmark's Java client.

    `version` selects another release of Hadoop than that of pom.xml.
    """
    jars = cache() / f"hadoop{version}-{_digest(HADOOP_SOURCES / 'pom.xml')}"
    if not jars.exists():
        with scratch(cache(), "download") as work:
            goal = ["dependency:copy-dependencies", f"-DoutputDirectory={work}/jars"]
            goal += [f"-Dhadoop.version={version}"] if version else []
            install("download Hadoop", ["mvn", "-q", "-B", "-f", HADOOP_SOURCES, *goal])
            (work / "jars").rename(jars)
    sources = sorted(HADOOP_SOURCES.glob("*.java"))
    classes = cache() / f"classes{version}-{_digest(HADOOP_SOURCES / 'pom.xml', *sources)}"
    if not classes.exists():
        with scratch(cache(), "compile") as work:
            install("compile the Java client", ["javac", "-proc:none", "-cp", f"{jars}/*", "-d", work / "c", *sources])
            # The servers require these directories, which only Hadoop's binary distribution contains.
            for server in ("hdfs", "datanode"):
                (work / "c/webapps" / server).mkdir(parents=True)
            (work / "c").rename(classes)
    return f"{classes}:{HADOOP_SOURCES}:{jars}/*"
