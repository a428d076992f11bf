"""Reads the shipped monitoring files and the metric catalog."""

import json
import re
from pathlib import Path
from typing import Any

import yaml

from harness import ROOT
from harness.program import attempt, output
from harness.tools import tool

MONITORING = ROOT / "packaging/monitoring"


def load(name: str) -> Any:
    return yaml.safe_load((MONITORING / name).read_text())


def promtool(*words: str | Path, text: str = "") -> None:
    """Runs promtool, which must find nothing to object to."""
    output(attempt([tool("prometheus").with_name("promtool"), *words], stdin=text))


def rules(document: Any) -> list[Any]:
    return [rule for group in document["groups"] for rule in group["rules"]]


def dashboards() -> dict[str, Any]:
    return {path.name: json.loads(path.read_text()) for path in sorted(MONITORING.glob("dashboards/*.json"))}


def queries(dashboard: Any) -> list[str]:
    return [target["expr"] for panel in dashboard["panels"] for target in panel.get("targets", [])]


def metrics_in(expression: str) -> set[str]:
    """Returns the metrics of O3 that a query reads. Histograms have their names in the catalog."""
    return {name.removesuffix("_bucket") for name in re.findall(r"\b(?:ozone|process)_\w+", expression)}


def catalog() -> set[str]:
    text = "".join(path.read_text() for path in ROOT.glob("server/src/metric_catalog/*.rs"))
    return set(re.findall(r'\b(?:counter|gauge|histogram)\(\s*"(\w+)"', text))
