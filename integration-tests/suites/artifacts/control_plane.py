"""A real Kubernetes control plane on loopback: etcd, the API server, the controller manager and the scheduler."""

import json
import secrets
import ssl
import urllib.error
import urllib.request
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

from harness.program import spawn
from harness.tools import self_signed_certificate
from harness.wait import wait_for

SERVER = "https://127.0.0.1:6443"
NAMESPACE = "storage"
CORE = f"/api/v1/namespaces/{NAMESPACE}"
# Without the node lifecycle controller, the nodes need no heartbeats.
CONTROLLERS = "statefulset,endpointslice,disruption,serviceaccount,garbagecollector,persistentvolume-binder"


class Api:
    def __init__(self, token: str, certificate: Path, kubeconfig: Path) -> None:
        self.kubeconfig, self._token = kubeconfig, token
        tls = urllib.request.HTTPSHandler(context=ssl.create_default_context(cafile=certificate))
        self._opener = urllib.request.build_opener(urllib.request.ProxyHandler({}), tls)

    def is_ready(self) -> bool:
        try:
            self._opener.open(f"{SERVER}/readyz", timeout=60).close()
            return True
        except OSError:
            return False

    def attempt(self, method: str, path: str, body: Any = None) -> tuple[int, Any]:
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": f"Bearer {self._token}", "Content-Type": kind}
        data = None if body is None else json.dumps(body).encode()
        try:
            with self._opener.open(
                urllib.request.Request(SERVER + path, data, headers, method=method), timeout=60
            ) as r:
                return r.status, json.load(r)
        except urllib.error.HTTPError as error:
            return error.code, json.load(error)

    def call(self, method: str, path: str, body: Any = None) -> Any:
        status, response = self.attempt(method, path, body)
        assert status < 300, f"{method} {path}: {response}"
        return response

    def list(self, path: str) -> Any:
        return self.call("GET", path)["items"]

    def endpoint_slices(self, service: str | None = None) -> Any:
        query = f"?labelSelector=kubernetes.io/service-name={service}" if service else ""
        return self.list(f"/apis/discovery.k8s.io/v1/namespaces/{NAMESPACE}/endpointslices{query}")


@contextmanager
def control_plane(directory: Path, programs: Path) -> Iterator[Api]:
    """Yields the API of a cluster whose namespace enforces the Pod Security level `restricted`."""
    token, certificate = secrets.token_hex(16), directory / "api.pem"
    (directory / "tokens.csv").write_text(f"{token},admin,admin,system:masters\n")
    self_signed_certificate(directory / "api", "127.0.0.1")
    kubeconfig = directory / "kubeconfig"
    config = {
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{"name": "test", "cluster": {"server": SERVER, "certificate-authority": str(certificate)}}],
        "users": [{"name": "test", "user": {"token": token}}],
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test", "namespace": NAMESPACE}}],
        "current-context": "test",
    }
    kubeconfig.touch(0o600)
    kubeconfig.write_text(json.dumps(config))
    api = Api(token, certificate, kubeconfig)

    with ExitStack() as stack:

        def start(name: str, flags: str) -> None:
            command = ["env", "-C", directory, programs / name, *flags.split()]
            process = spawn(command, directory / f"{name}.log", base={})
            stack.callback(process.wait)
            stack.callback(process.kill)

        start("etcd", "--data-dir=etcd --unsafe-no-fsync")
        start(
            "kube-apiserver",
            "--etcd-servers=http://127.0.0.1:2379 --bind-address=127.0.0.1 --advertise-address=127.0.0.1"
            " --endpoint-reconciler-type=none --service-cluster-ip-range=198.51.100.0/24 --token-auth-file=tokens.csv"
            " --tls-cert-file=api.pem --tls-private-key-file=api.key --authorization-mode=RBAC"
            " --service-account-issuer=test --service-account-key-file=api.key"
            " --service-account-signing-key-file=api.key --disable-admission-plugins=TaintNodesByCondition",
        )
        wait_for("the API server is ready", api.is_ready, 300)
        common = "--kubeconfig=kubeconfig --leader-elect=false --secure-port=0"
        start("kube-controller-manager", f"{common} --controllers={CONTROLLERS} --pvclaimbinder-sync-period=1s")
        start("kube-scheduler", common)
        labels = {"pod-security.kubernetes.io/enforce": "restricted"}
        api.call("POST", "/api/v1/namespaces", {"metadata": {"name": NAMESPACE, "labels": labels}})
        wait_for("the service account exists", lambda: api.list(f"{CORE}/serviceaccounts"))
        yield api
