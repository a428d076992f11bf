"""Checks the monitoring files without a cluster."""

import re
import sys

from harness import ROOT
from harness.program import run
from suites.deployment.monitoring_files import (
    MONITORING,
    catalog,
    dashboards,
    load,
    metrics_in,
    promtool,
    queries,
    rules,
)


def anchors(text: str) -> set[str]:
    """Returns the anchors that GitHub gives to the headings of a page."""
    headings = re.findall(r"^#+ (.*)$", text, re.MULTILINE)
    return {re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings}


def test_alert_rules_are_valid_documented_and_tested(prometheus_installed):
    promtool("check", "config", MONITORING / "prometheus.yml")
    promtool("check", "rules", MONITORING / "alerts.yml")
    promtool("test", "rules", MONITORING / "alerts_test.yml")
    cases = [case for test in load("alerts_test.yml")["tests"] for case in test["alert_rule_test"]]
    known = catalog()
    for rule in rules(load("alerts.yml")):
        name, annotations = rule["alert"], rule["annotations"]
        assert rule["labels"]["severity"] in ("warning", "critical") and annotations["summary"], name
        assert metrics_in(rule["expr"]) <= known, f"{name} reads a metric that is not in the catalog"
        page, anchor = annotations["runbook_url"].split("#")
        text = (ROOT / page).read_text()
        assert anchor in anchors(text), f"{name}: {page} has no section #{anchor}"
        section = next(part for part in re.split(r"\n(?=#)", text) if anchor in anchors(part))
        assert f"`{name}`" in section, f"{page}#{anchor} does not mention {name}"
        outcomes = {bool(case["exp_alerts"]) for case in cases if case["alertname"] == name}
        assert outcomes == {True, False}, f"{name} needs a test case in which it fires, and one in which it does not"


def test_dashboards_are_current_and_read_known_metrics():
    run([sys.executable, ROOT / "scripts/dashboards.py", "--check"])
    known = catalog()
    for name, dashboard in dashboards().items():
        variables = {variable["name"] for variable in dashboard["templating"]["list"]}
        for query in queries(dashboard):
            assert metrics_in(query) <= known, f"{name}: {query} reads a metric that is not in the catalog"
            assert set(re.findall(r"\$(\w+)", query)) <= variables | {"__rate_interval"}, f"{name}: {query}"
