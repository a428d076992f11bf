"""Installs, disrupts, upgrades and restores releases of the Helm chart."""

import functools
import json
import random
import secrets
import subprocess
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from harness import ROOT
from harness.host import fetch
from harness.load import Load
from harness.machine import NETWORK
from harness.objects import Objects
from harness.program import assert_failed, attempt, output, run
from harness.s3 import client
from harness.tools import self_signed_certificate, tool
from harness.wait import wait_for
from suites.artifacts.control_plane import CORE, NAMESPACE, Api, control_plane
from suites.artifacts.kubelet import Kubelet
from suites.artifacts.root_user import ACCESS_KEY, ROOT_KEYS, SECRET_KEY

pytestmark = pytest.mark.soak

CHART = ROOT / "packaging/helm/ozone"
MONITORS = f"/apis/monitoring.coreos.com/v1/namespaces/{NAMESPACE}/servicemonitors"
REQUIRED = {"image": {"repository": "localhost/ozone"}, "secretName": "ozone"}
HA = REQUIRED | {
    "mode": "ha",
    "apply": "[buckets.declared]",
    "backup": {"claimName": "backups"},
    "datanode": {"disks": {"count": 2}},
    "serviceMonitor": {"enabled": True, "tokenKey": "metrics-token"},
}
cached_client = functools.cache(lambda endpoint: client(endpoint, ROOT_KEYS))


class Release:
    """The release `ozone`, and the cluster that it runs in."""

    def __init__(self, api: Api, kubelet: Kubelet, directory: Path) -> None:
        self.api, self.kubelet, self.directory = api, kubelet, directory

    def helm(self, *words: str | Path, values: Any = None) -> subprocess.CompletedProcess[str]:
        command = [tool("helm"), *words, *([] if values is None else ["--values", "-"])]
        environment = {"KUBECONFIG": str(self.api.kubeconfig), "HOME": str(self.directory)}
        return attempt(command, stdin=json.dumps(values), base=environment)

    def upgrade(self, values: Any) -> None:
        output(self.helm("upgrade", "--install", "ozone", CHART, values=values))

    def refuses(self, values: Any, reason: str) -> None:
        assert_failed(self.helm("upgrade", "--install", "ozone", CHART, values=values), reason)

    def uninstall(self) -> None:
        output(self.helm("uninstall", "ozone"))
        self.wait("the pods have ended", lambda: not self.pods())

    def wait(self, condition: str, is_met: Callable[[], Any]) -> None:
        wait_for(condition, lambda: self.kubelet.check() or is_met(), 600)

    def pods(self) -> dict[str, Any]:
        return {pod["metadata"]["name"]: pod for pod in self.api.list(f"{CORE}/pods")}

    def addresses(self) -> set[str]:
        return {pod["status"].get("podIP") for pod in self.pods().values()}

    def wait_for_rollout(self, *components: str) -> None:
        def is_complete(stateful_set: Any) -> bool:
            status, replicas = stateful_set["status"], stateful_set["spec"]["replicas"]
            counts = {status.get(name, 0) for name in ("replicas", "updatedReplicas", "availableReplicas")}
            return status.get("observedGeneration") == stateful_set["metadata"]["generation"] and counts == {replicas}

        def all_complete() -> bool:
            sets = self.api.list(f"/apis/apps/v1/namespaces/{NAMESPACE}/statefulsets")
            sets = [one for one in sets if not components or one["metadata"]["name"].endswith(components)]
            is_ending = any("deletionTimestamp" in pod["metadata"] for pod in self.pods().values())
            return bool(sets) and all(map(is_complete, sets)) and not is_ending

        self.wait("the rollout is complete", all_complete)

    def targets(self, service: str, port_name: str) -> list[str]:
        """Returns the addresses to which the Service sends connections."""
        return [
            f"{endpoint['addresses'][0]}:{port['port']}"
            for endpoints in self.api.endpoint_slices(service)
            for port in endpoints["ports"] or []
            for endpoint in endpoints["endpoints"] or []
            if port["name"] == port_name and endpoint["conditions"]["ready"]
        ]

    def exec(self, pod: str, line: str) -> str:
        return output(self.kubelet.containers[pod].exec(line.split()))

    def evict(self, pod: str) -> int:
        eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod}}
        return self.api.attempt("POST", f"{CORE}/pods/{pod}/eviction", eviction)[0]

    def delete_pods(self, component: str) -> None:
        self.api.call("DELETE", f"{CORE}/pods?labelSelector=app.kubernetes.io/component={component}")


class Service:
    """Sends each S3 request once, to a random pod behind the release's Service."""

    def __init__(self, release: Release) -> None:
        self._release = release

    def __getattr__(self, operation: str) -> Any:
        return getattr(cached_client(f"http://{random.choice(self._release.targets('ozone-s3', 'http'))}"), operation)


@pytest.fixture(scope="session")
def kubernetes(privileges):
    """The directory of the control plane's programs."""
    tool("helm")
    return tool("kube-apiserver").parent


@pytest.fixture
def release(kubernetes, image, directory, cleanup):
    api = cleanup.enter_context(control_plane(directory, kubernetes))
    prepare(api, directory)
    kubelet = Kubelet(api, image, nodes=4)
    cleanup.callback(kubelet.stop)
    yield Release(api, kubelet, directory)
    kubelet.check()


def prepare(api: Api, directory: Path) -> None:
    """Creates what the chart expects of the cluster."""
    keys = {"root-access-key": ACCESS_KEY, "root-secret-key": SECRET_KEY, "bootstrap-secret": secrets.token_hex(32)}
    run([directory / "image/usr/bin/ozone", "admin", "backup", "keygen", directory / "backup.key"])
    keys["backup-key"] = (directory / "backup.key").read_text()
    api.call("POST", f"{CORE}/secrets", {"metadata": {"name": "ozone"}, "stringData": keys})
    self_signed_certificate(directory / "tls", *(f"{NETWORK}.{number}" for number in range(1, 254)))
    files = {"tls.key": (directory / "tls.key").read_text(), "tls.crt": (directory / "tls.pem").read_text()}
    api.call("POST", f"{CORE}/secrets", {"metadata": {"name": "tls"}, "type": "kubernetes.io/tls", "stringData": files})
    claim = {"accessModes": ["ReadWriteMany"], "resources": {"requests": {"storage": "1Gi"}}}
    api.call("POST", f"{CORE}/persistentvolumeclaims", {"metadata": {"name": "backups"}, "spec": claim})
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    definition = {
        "group": "monitoring.coreos.com",
        "scope": "Namespaced",
        "names": {"kind": "ServiceMonitor", "plural": "servicemonitors"},
        "versions": [{"name": "v1", "served": True, "storage": True, "schema": schema}],
    }
    metadata = {"name": "servicemonitors.monitoring.coreos.com"}
    api.call(
        "POST", "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", {"metadata": metadata, "spec": definition}
    )


def test_chart_refuses_invalid_values(release):
    pod = {"metadata": {"name": "unrestricted"}, "spec": {"containers": [{"name": "a", "image": "localhost/a"}]}}
    status, response = release.api.attempt("POST", f"{CORE}/pods", pod)
    assert status == 403 and "restricted" in response["message"], "the namespace does not enforce Pod Security"
    for values in (REQUIRED, HA):
        output(release.helm("lint", "--strict", CHART, values=values))
    release.refuses({"secretName": "ozone"}, "set image.repository")
    release.refuses(HA | {"image": {"repository": "localhost:5000/ozone:1.0"}}, "move it to image.tag")
    release.refuses(HA | {"image": {"repository": f"localhost/ozone@sha256:{'0' * 64}"}}, "TAG@DIGEST")
    release.refuses({"image": REQUIRED["image"]}, "set secretName")
    release.refuses(HA | {"secretName": "absent"}, f"the Secret absent in the namespace {NAMESPACE} does not exist")
    release.refuses(HA | {"secretName": "tls"}, "has no key root-access-key")
    release.refuses(HA | {"tlsSecretName": "ozone"}, "has no key tls.crt")
    output(release.helm("template", CHART, values=HA | {"secretName": "absent"}))
    release.refuses(HA | {"datanodes": {"replicas": 4}}, "datanodes")
    release.refuses(HA | {"manager": {"replicas": 2}}, "replicas")
    release.refuses(HA | {"datanode": {"replicas": 2}}, "replicas")
    release.refuses(HA | {"datanode": {"disks": {"size": "500"}}}, "size")
    release.refuses(HA | {"backup": {"target": "/tmp/backups"}}, "target")
    release.refuses(HA | {"backup": {"target": "s3://b", "claimName": "b"}}, "only one of")
    assert not release.api.endpoint_slices()


def test_single_pod_keeps_its_objects_through_an_eviction(release):
    release.upgrade(REQUIRED | {"tlsSecretName": "tls"})
    release.wait_for_rollout()
    objects, before = Objects.create(Service(release)), release.addresses()
    objects.check()
    assert release.evict("ozone-single-0") == 201
    release.wait_for_rollout()
    assert not before & release.addresses()
    objects.put()
    endpoint = f"https://{release.targets('ozone-s3', 'https')[0]}"
    objects.s3 = client(endpoint, ROOT_KEYS, ca_file=release.directory / "tls.pem")
    objects.check()
    release.refuses(HA, "the mode cannot change")
    release.uninstall()


def placement_and_metrics(release: Release) -> None:
    for component in ("manager", "datanode"):
        nodes = {pod["spec"]["nodeName"] for name, pod in release.pods().items() if component in name}
        assert len(nodes) == 3, f"{component}: {nodes}"
    (monitor,) = release.api.list(MONITORS)
    selector = ",".join(f"{name}={value}" for name, value in monitor["spec"]["selector"]["matchLabels"].items())
    urls = [
        f"http://{target}{endpoint['path']}"
        for service in release.api.list(f"{CORE}/services?labelSelector={selector}")
        for endpoint in monitor["spec"]["endpoints"]
        for target in release.targets(service["metadata"]["name"], endpoint["port"])
    ]
    # A manager has an SCM, an OM and a console, and a gateway has the roles s3g and httpfs.
    assert len(urls) == 3 * 3 + 3 + 2 * 2, urls
    for url in urls:
        assert "\nozone_" in (fetch(url) or ""), url


def evictions(release: Release) -> None:
    """Drains one pod of each component. Until they are back, nothing else may stop."""
    before, names = release.addresses(), {"ozone-manager-0", "ozone-datanode-0", "ozone-gateway-0"}
    release.kubelet.held |= names
    for name in names:
        assert release.evict(name) == 201
        assert release.evict(name.replace("-0", "-1")) == 429

    def are_pending() -> bool:
        return {name for name, pod in release.pods().items() if pod["status"]["phase"] == "Pending"} == names

    release.wait("the evicted pods have ended", are_pending)
    release.refuses(HA | {"settings": "# changed"}, "only 2 of the 3 pods")
    release.kubelet.held.clear()
    release.wait_for_rollout()
    assert len(release.addresses() - before) == len(names)


def lost_node(release: Release, objects: Objects) -> None:
    """Replaces the volumes of one pod of each component with empty ones."""
    before, names = release.addresses(), ("ozone-manager-0", "ozone-datanode-0", "ozone-gateway-0")
    release.kubelet.held.update(names)
    for name in names:
        release.api.call("DELETE", f"{CORE}/pods/{name}")
    release.wait("the pods have ended", lambda: release.kubelet.containers.keys().isdisjoint(names))
    for name in names:
        release.kubelet.erase_volumes(name)
    release.kubelet.held.clear()
    release.wait_for_rollout()
    assert len(release.addresses() - before) == len(names)
    objects.put()
    objects.check()


def restore(release: Release, objects: Objects) -> None:
    """Takes the manual's steps to get back a deleted object."""

    def pause(*numbers: int) -> None:
        release.upgrade(HA | {"pausedManagers": numbers, "upgradeChecks": False})
        release.delete_pods("manager")
        release.wait_for_rollout("manager")

    release.exec("ozone-manager-0", "ozone admin backup create")
    objects.s3.delete_object(Bucket=objects.bucket, Key=next(iter(objects.stored)))
    pause(0, 1, 2)
    release.exec("ozone-manager-0", "ozone restore /mnt/backup --yes")
    pause(1, 2)
    release.exec("ozone-manager-0", "ozone health --wait 4min")
    for number in (1, 2):
        release.exec(f"ozone-manager-{number}", "ozone recover rejoin --yes")
    pause()
    release.wait_for_rollout()
    objects.check()


def test_highly_available_release_survives_disruptions_upgrades_and_a_restore(release):
    release.upgrade(HA)
    release.wait_for_rollout()
    objects = Objects(Service(release), "declared")
    objects.check(objects.put())
    placement_and_metrics(release)
    release.wait(
        "a backup exists", lambda: "COMPLETE" in release.exec("ozone-manager-0", "ozone admin backup list").split()
    )

    def write_and_read() -> None:
        objects.put()
        objects.check(random.choice(list(objects.stored)))

    with Load(write_and_read, pause=0.5) as load:
        evictions(release)
        before = release.addresses()
        release.upgrade(HA | {"settings": '[telemetry]\nlog_filter = "info"\n'})
        release.wait_for_rollout()
        assert not before & release.addresses()
        load.advance(1)
    objects.check()

    # The volumes outlive the release.
    release.uninstall()
    four = HA | {"datanode": {"replicas": 4, "disks": {"count": 2}}}
    release.upgrade(four)
    release.wait_for_rollout()
    objects.check()
    datanodes = json.loads(release.exec("ozone-manager-1", "ozone admin datanode list --json"))
    assert len(datanodes) == 4, datanodes
    release.refuses(four | {"manager": {"replicas": 5}}, "this number cannot change")
    release.refuses(HA, "decommission")
    name = f"ozone-datanode-3.ozone-datanode.{NAMESPACE}.svc.cluster.local"
    release.exec("ozone-manager-0", f"ozone admin datanode decommission {name}")
    listing = functools.partial(release.exec, "ozone-manager-0", "ozone admin datanode list")
    release.wait("the datanode is drained", lambda: "DECOMMISSIONED" in listing())
    release.upgrade(HA | {"upgradeChecks": False})
    release.wait_for_rollout()
    restore(release, objects)
    lost_node(release, objects)
