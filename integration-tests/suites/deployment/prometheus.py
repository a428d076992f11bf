"""Runs Prometheus with the shipped configuration and rules, changed only in addresses and intervals."""

import json
import urllib.error
import urllib.parse
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import yaml

from harness.host import HTTP, STATUS_PORTS, Host, fetch
from harness.program import spawn
from harness.tools import tool
from harness.wait import wait_for
from suites.deployment.monitoring_files import load, rules

METRICS_TOKEN = "only-for-this-test"


class Prometheus:
    def __init__(self, address: str) -> None:
        self.address = address

    def get(self, path: str, **parameters: str) -> Any:
        url = f"http://{self.address}/api/v1/{path}?{urllib.parse.urlencode(parameters)}"
        try:
            with HTTP.open(url, timeout=30) as response:
                return json.load(response)["data"]
        except urllib.error.HTTPError as error:
            raise AssertionError(f"{path} {parameters}: {error.read().decode()}") from None

    def query(self, expression: str) -> list[Any]:
        return list(self.get("query", query=expression)["result"])

    def values(self, expression: str) -> list[float]:
        return [float(sample["value"][1]) for sample in self.query(expression)]

    def alerts(self) -> set[tuple[str, str, str]]:
        """Returns the state, the name and the subject of each pending or firing alert."""
        found = set()
        for alert in self.get("alerts")["alerts"]:
            labels, summary = alert["labels"], alert["annotations"]["summary"]
            assert "<" not in summary and "  " not in summary, f"a template has failed: {alert}"
            subject = next(labels[name] for name in ("instance", "member", "address", "cluster") if name in labels)
            found.add((alert["state"], labels["alertname"], subject))
        return found

    def expect_alerts(self, expected: set[tuple[str, str]]) -> None:
        """Waits until exactly these alerts fire, and no other one is pending."""
        wait_for("the expected alerts fire", self.alerts, 60, {("firing", *alert) for alert in expected})


def write_configuration(directory: Path, hosts: list[Host]) -> Path:
    config, alerts = load("prometheus.yml"), load("alerts.yml")
    config["global"] = {"scrape_interval": "2s", "evaluation_interval": "1s"}
    for rule in rules(alerts):
        if "for" in rule:
            rule["for"] = "4s"
    assert {job["job_name"] for job in config["scrape_configs"]} == {f"ozone-{role}" for role in STATUS_PORTS}
    for job in config["scrape_configs"]:
        (group,) = job["static_configs"]
        role, ports = job["job_name"].removeprefix("ozone-"), dict(target.split(":") for target in group["targets"])
        if role == "om":
            job["authorization"] = {"credentials": METRICS_TOKEN}
        group["targets"] = [f"{host.address}:{ports[host.directory.name]}" for host in hosts if role in host.processes]
    (directory / "alerts.yml").write_text(yaml.safe_dump(alerts))
    (directory / "prometheus.yml").write_text(yaml.safe_dump(config))
    return directory / "prometheus.yml"


@contextmanager
def scrape(directory: Path, hosts: list[Host]) -> Iterator[Prometheus]:
    """Yields a Prometheus that scrapes the roles which run on the hosts. It listens on the first host's address."""
    directory.mkdir()
    prometheus = Prometheus(f"{hosts[0].address}:9090")
    command = [tool("prometheus"), f"--config.file={write_configuration(directory, hosts)}"]
    command += [f"--storage.tsdb.path={directory / 'data'}", f"--web.listen-address={prometheus.address}"]
    with spawn(command, directory / "prometheus.log") as process:
        try:
            ready = f"http://{prometheus.address}/-/ready"
            wait_for("Prometheus is ready", lambda: process.poll() is not None or fetch(ready))
            assert process.poll() is None
            yield prometheus
        finally:
            process.kill()
