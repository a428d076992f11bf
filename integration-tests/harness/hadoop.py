"""Installs, configures and runs Hadoop's Java programs."""

import hashlib
import re
from collections.abc import Mapping
from pathlib import Path
from xml.etree import ElementTree

from . import ROOT
from .dev import DevCluster
from .paths import CACHE, CLIENTS
from .program import Variables, run
from .tools import install, tool


def require_jdk() -> None:
    install("a JDK and Maven", "require_jdk")


def java_21() -> Path:
    """Returns the home of a JDK for programs that do not run on Java 25, such as Hadoop before 3.4.3."""
    return tool("java21").parents[1]


def class_path(module: str, *properties: str) -> str:
    """Returns the dependencies of a Maven module in integration-tests/clients. Each property is `NAME=VALUE`."""
    require_jdk()
    pom, options = CLIENTS / module / "pom.xml", "".join(f" -D{it}" for it in properties)
    file = CACHE / f"maven-{hashlib.sha256(pom.read_bytes() + options.encode()).hexdigest()[:12]}.classpath"
    maven = f"mvn -q -B -Dstyle.color=never{options} -f '{pom}'"
    resolve = f"{maven} dependency:build-classpath '-Dmdep.outputFile={file}' >&2"
    return install(f"the libraries of {module}", f"{{ [ -s '{file}' ] || {resolve}; }} && cat '{file}'")


def stored_blocks(cluster: DevCluster, address: str) -> list[int]:
    """Returns the offsets of a file's blocks on datanodes, which differ from the blocks that HDFS clients see."""
    return [int(offset) for offset in re.findall(r"(?m)^\d+/\d+\s+(\d+)", cluster.ozone("sh", "key", "info", address))]


def write_site(path: Path, properties: Mapping[str, object]) -> None:
    """Writes a configuration file such as core-site.xml."""
    configuration = ElementTree.Element("configuration")
    for name, value in properties.items():
        element = ElementTree.SubElement(configuration, "property")
        ElementTree.SubElement(element, "name").text = name
        ElementTree.SubElement(element, "value").text = str(value)
    path.parent.mkdir(exist_ok=True)
    ElementTree.ElementTree(configuration).write(path)


def script(name: str, *arguments: str | Path, variables: Variables | None = None) -> str:
    """Runs a script that runs a Java client against a cluster, such as `hive.sh`, and returns its stdout."""
    require_jdk()
    return run([ROOT / "scripts" / name, *arguments], {"OZONE_CACHE": str(CACHE), **(variables or {})}, timeout=2100)


def check_contract(*arguments: str | Path, variables: Variables | None = None) -> None:
    """Requires that Hadoop's filesystem contract tests pass. The arguments are those of scripts/hadoop-contract.sh."""
    print(output := script("hadoop-contract.sh", *arguments, variables=variables))
    if not re.search(r"^[1-9]\d* passed, 0 failed", output, re.MULTILINE):
        raise AssertionError(output)
