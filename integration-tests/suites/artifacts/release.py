"""A release of the Helm chart in a Kubernetes cluster of its own."""

import functools
import json
import random
import secrets
import subprocess
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from harness import ROOT
from harness.machine import NETWORK
from harness.program import assert_failed, attempt, output, run
from harness.s3 import client
from harness.tools import self_signed_certificate, tool
from harness.wait import wait_for
from suites.artifacts.container import Image
from suites.artifacts.control_plane import CORE, NAMESPACE, Api, control_plane
from suites.artifacts.kubelet import Kubelet
from suites.artifacts.root_user import ACCESS_KEY, ROOT_KEYS, SECRET_KEY

CHART = ROOT / "packaging/helm/ozone"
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

    def upgrade(self, values: Any, chart: Path = CHART) -> None:
        output(self.helm("upgrade", "--install", "ozone", chart, values=values))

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


@contextmanager
def running_release(image: Image, directory: Path) -> Iterator[Release]:
    """Starts a cluster in which the chart can be installed."""
    with control_plane(directory, tool("kube-apiserver").parent) as api:
        prepare(api, directory)
        kubelet = Kubelet(api, image, nodes=4)
        try:
            yield Release(api, kubelet, directory)
            kubelet.check()
        finally:
            kubelet.stop()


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
