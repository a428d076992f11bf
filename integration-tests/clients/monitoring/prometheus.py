"""Runs Prometheus with the shipped configuration and rules, changed only in addresses and intervals."""

import json
import subprocess
import time
import urllib.error
import urllib.parse
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import yaml
from hosts import HTTP, STATUS_PORTS, Host
from shipped import PROMETHEUS, load, rules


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

    def is_ready(self) -> bool:
        try:
            HTTP.open(f"http://{self.address}/-/ready", timeout=5).close()
        except OSError:
            return False
        return True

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
        eventually(self.alerts, {("firing", *alert) for alert in expected})


def eventually(observe: Callable[[], object], expected: object) -> None:
    """Waits for at most a minute until `observe` returns `expected`."""
    deadline = time.monotonic() + 60
    while (actual := observe()) != expected:
        assert time.monotonic() < deadline, f"expected {expected}, but got {actual}"
        time.sleep(0.25)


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
        group["targets"] = [f"{host.address}:{ports[host.directory.name]}" for host in hosts if role in host.processes]
    (directory / "alerts.yml").write_text(yaml.safe_dump(alerts))
    (directory / "prometheus.yml").write_text(yaml.safe_dump(config))
    return directory / "prometheus.yml"


@contextmanager
def scrape(directory: Path, hosts: list[Host]) -> Iterator[Prometheus]:
    """Yields a Prometheus that scrapes the roles which run on the hosts. It listens on the first host's address."""
    directory.mkdir()
    prometheus, log_file = Prometheus(f"{hosts[0].address}:9090"), directory / "prometheus.log"
    command = [str(PROMETHEUS), f"--config.file={write_configuration(directory, hosts)}"]
    command += [f"--storage.tsdb.path={directory / 'data'}", f"--web.listen-address={prometheus.address}"]
    with log_file.open("wb") as log, subprocess.Popen(command, stdout=log, stderr=log) as process:
        try:
            eventually(lambda: process.poll() is not None or prometheus.is_ready(), True)
            assert process.poll() is None, log_file.read_text()
            yield prometheus
        finally:
            process.kill()
