"""Checks the manifests that the Helm chart renders, without a cluster."""

import json
from typing import Any

import pytest
import yaml

from harness import ROOT
from harness.program import attempt, output
from harness.tools import tool
from suites.deployment.monitoring_files import MONITORING, promtool

HA = {"image": {"repository": "localhost/ozone"}, "secretName": "ozone", "mode": "ha"}
SECRETS = "/run/secrets/ozone"


@pytest.fixture(scope="session", autouse=True)
def helm_installed():
    tool("helm")


def render(kind: str, values: Any, release: str = "a") -> list[Any]:
    command = [tool("helm"), "template", release, ROOT / "packaging/helm/ozone", "--namespace=ns", "--values=-"]
    documents = yaml.safe_load_all(output(attempt(command, stdin=json.dumps(HA | values))))
    return [document for document in documents if document and document["kind"] == kind]


def pods(values: Any) -> dict[str, Any]:
    templates = [stateful_set["spec"]["template"] for stateful_set in render("StatefulSet", values)]
    return {pod["metadata"]["labels"]["app.kubernetes.io/component"]: pod["spec"] for pod in templates}


def secret_keys(values: Any) -> dict[str, set[str] | None]:
    """Returns the keys of the Secret that the server of each component mounts. None stands for all."""
    keys: dict[str, set[str] | None] = {}
    for component, pod in pods(values).items():
        mounted = {mount["name"] for mount in pod["containers"][0]["volumeMounts"]}
        secrets = [volume["secret"] for volume in pod["volumes"] if volume["name"] in mounted and "secret" in volume]
        has_all = any(not secret.get("items") for secret in secrets)
        keys[component] = None if has_all else {item["key"] for secret in secrets for item in secret["items"]}
    return keys


def test_image_may_come_from_a_registry_with_a_port():
    pod = pods({"image": {"repository": "localhost:5000/ozone", "tag": "1.0"}})["manager"]
    assert pod["containers"][0]["image"] == "localhost:5000/ozone:1.0"


def test_pods_mount_only_the_secrets_of_their_roles():
    assert secret_keys({}) == {"manager": None, "datanode": set(), "gateway": set()}
    assert secret_keys({"mode": "single"}) == {"single": None}
    values = {
        "settings": f's3.kms = "file:{SECRETS}/kms.keys"\nbackup.key_file = "{SECRETS}/backup-key"',
        "extraEnv": [
            {"name": "OZONE__FS__KERBEROS__KEYTAB", "value": f"{SECRETS}/keytab"},
            {"name": "SSL_CERT_FILE", "value": f"{SECRETS}/ca.pem"},
            {"name": "NODE", "valueFrom": {"fieldRef": {"fieldPath": "spec.nodeName"}}},
        ],
        "extraVolumeMounts": [{"name": "secrets", "mountPath": "/etc/krb5.conf", "subPath": "krb5.conf"}],
    }
    shared = {"ca.pem", "krb5.conf"}
    assert secret_keys(values) == {"manager": None, "datanode": shared, "gateway": shared | {"kms.keys", "keytab"}}
    assert {component: pod["containers"][0]["command"][-1] for component, pod in pods(values).items()} == {
        "manager": f"--bootstrap-secret-file={SECRETS}/bootstrap-secret",
        "datanode": "server",
        "gateway": "server",
    }


def test_only_managers_refer_to_the_secret_and_the_others_to_their_own_join_secret():
    """A node can read every key of a Secret that any volume of its pods names."""

    def secrets(pod: Any) -> set[str]:
        sources = [source for volume in pod["volumes"] for source in volume.get("projected", {}).get("sources", [])]
        whole = {volume["secret"]["secretName"] for volume in pod["volumes"] if "secret" in volume}
        return whole | {source["secret"]["name"] for source in sources}

    datanode, gateway = "a-ozone-datanode-join", "a-ozone-gateway-join"
    found = {component: secrets(pod) for component, pod in pods({}).items()}
    assert found == {"manager": {"ozone", datanode, gateway}, "datanode": {datanode}, "gateway": {gateway}}
    made = {secret["metadata"]["name"]: secret["data"] for secret in render("Secret", {})}
    assert made.keys() == {datanode, gateway} and made[datanode]["datanode"] != made[gateway]["host"]
    for component in ("datanode", "gateway"):
        assert "join" not in [mount["name"] for mount in pods({})[component]["containers"][0]["volumeMounts"]]
    assert not render("Secret", {"mode": "single"})


def test_single_sign_on_uses_the_s3_service_if_the_pod_has_no_gateway():
    def endpoints(values: Any) -> dict[str, str]:
        variables = [(name, entry) for name, pod in pods(values).items() for entry in pod["containers"][0]["env"]]
        return {name: entry["value"] for name, entry in variables if entry["name"] == "OZONE__CONSOLE__STS_ENDPOINT"}

    assert "a-ozone-s3" in [service["metadata"]["name"] for service in render("Service", {})]
    for values in (
        {"settings": '[console.oidc]\nissuer = "https://idp.test"'},
        {"settings": '[console]\noidc.issuer = "https://idp.test"'},
        {"extraEnv": [{"name": "OZONE__CONSOLE__OIDC__ISSUER", "value": "https://idp.test"}]},
    ):
        assert endpoints(values) == {"manager": "https://a-ozone-s3.ns.svc.cluster.local:9879"}
    for values in (
        {},
        {"settings": "[console.oidc]", "mode": "single"},
        {"settings": "[console.oidc]", "tlsSecretName": "tls"},
        # The variable would override the file.
        {"settings": '[console]\nsts_endpoint = "https://s3.test"\n[console.oidc]'},
    ):
        assert endpoints(values) == {}


def target_labels(release: str, relabelings: list[Any]) -> dict[str, dict[str, str]]:
    """Returns the labels that the Prometheus Operator gives to one pod's target of each role."""
    values = {"serviceMonitor": {"enabled": True, "relabelings": relabelings}}
    (monitor,) = render("ServiceMonitor", values, release)
    services = {port["name"]: one for one in render("Service", values, release) for port in one["spec"]["ports"]}
    targets = {}
    for endpoint in monitor["spec"]["endpoints"]:
        service = services[endpoint["port"]]["metadata"]["name"]
        labels = {"job": service, "namespace": "ns", "instance": f"{service}-0:{endpoint['port']}"}
        for rule in endpoint["relabelings"]:
            assert rule.keys() == {"action", "targetLabel", "replacement"} and rule["action"] == "replace"
            labels[rule["targetLabel"]] = rule["replacement"]
        targets[endpoint["port"].removeprefix("status-")] = labels
    return targets


def test_alerts_tell_roles_and_releases_apart(prometheus_installed, tmp_path):
    """Release `a` has lost its OMs and its SCMs' quorum, and its datanodes cannot be scheduled. `b` is healthy."""
    broken = target_labels("a", [])
    healthy = target_labels("b", [])
    renamed = target_labels("b", [{"action": "replace", "targetLabel": "cluster", "replacement": "prod"}])
    assert renamed["om"]["cluster"] == "prod"

    def series(name: str, labels: dict[str, str], values: str) -> Any:
        return {"series": name + "{" + ",".join(f'{k}="{v}"' for k, v in labels.items()) + "}", "values": values}

    def alert(summary: str, anchor: str, **labels: str) -> Any:
        annotations = {"summary": summary, "runbook_url": f"docs/operations/troubleshooting.md#{anchor}"}
        return {"exp_labels": {"severity": "critical", "cluster": "ns/a"} | labels, "exp_annotations": annotations}

    inputs = [series("up", labels, "1x90") for labels in healthy.values()]
    outages = {"om": "1 0x90", "datanode": "1 stale"}
    inputs += [series("up", labels, outages.get(role, "1x90")) for role, labels in broken.items()]
    for targets, values in ((broken, "0x90"), (healthy, "1x90")):
        inputs.append(series("ozone_consensus_has_leader", targets["scm"] | {"group": "scm"}, values))
    down = [
        alert(f"Prometheus cannot scrape any instance of {job}.", "a-role-is-down-or-restarts", job=job)
        for job in ("ozone-om", "ozone-datanode")
    ]
    no_leader = alert("The scm group has no leader.", "a-group-has-no-leader", group="scm")
    cases = [
        {"alertname": "OzoneServiceDown", "eval_time": "5m", "exp_alerts": down},
        {"alertname": "OzoneServiceDown", "eval_time": "70m", "exp_alerts": down[:1]},
        {"alertname": "OzoneNoLeader", "eval_time": "5m", "exp_alerts": [no_leader]},
    ]
    test = {"interval": "1m", "input_series": inputs, "alert_rule_test": cases}
    (tmp_path / "test.yml").write_text(json.dumps({"rule_files": [str(MONITORING / "alerts.yml")], "tests": [test]}))
    promtool("test", "rules", tmp_path / "test.yml")
