"""Installs, configures and runs Hadoop's Java programs."""

import hashlib
import re
from collections.abc import Mapping
from pathlib import Path
from xml.etree import ElementTree

from . import ROOT
from .paths import CACHE, CLIENTS
from .program import Variables, run
from .tools import install


def require_jdk() -> None:
    install("a JDK and Maven", "require javac default-jdk-headless && require mvn maven")


def class_path(module: str) -> str:
    """Returns the dependencies of a Maven module in integration-tests/clients."""
    require_jdk()
    pom = CLIENTS / module / "pom.xml"
    file = CACHE / f"maven-{hashlib.sha256(pom.read_bytes()).hexdigest()[:12]}.classpath"
    resolve = f"mvn -q -B -Dstyle.color=never -f '{pom}' dependency:build-classpath '-Dmdep.outputFile={file}' >&2"
    return install(f"the libraries of {module}", f"{{ [ -s '{file}' ] || {resolve}; }} && cat '{file}'")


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
