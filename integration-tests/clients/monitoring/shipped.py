"""Reads the shipped monitoring files and the metric catalog, and finds Prometheus."""

import json
import re
import subprocess
from pathlib import Path
from typing import Any

import yaml

ROOT = Path(__file__).resolve().parents[3]
MONITORING = ROOT / "packaging/monitoring"
PROMETHEUS = Path(subprocess.check_output([ROOT / "scripts/program.sh", "prometheus"], text=True).strip())


def load(name: str) -> Any:
    return yaml.safe_load((MONITORING / name).read_text())


def promtool(*words: str | Path, text: str = "") -> None:
    """Runs promtool, which must find nothing to object to."""
    command = [PROMETHEUS.with_name("promtool"), *words]
    done = subprocess.run(command, input=text, capture_output=True, text=True, timeout=120, check=False)
    assert done.returncode == 0, f"promtool {words}:\n{done.stdout}{done.stderr}"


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
