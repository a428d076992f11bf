"""Stands in for the kubelets, the volume provisioner and the DNS server of a Kubernetes cluster."""

import base64
import os
import re
import subprocess
import tempfile
import threading
import time
from concurrent.futures import Future, ThreadPoolExecutor
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from harness.host import HTTP
from harness.program import run
from suites.artifacts.container import Container, Image, Mount, Spec
from suites.artifacts.control_plane import CORE, NAMESPACE, Api


class Kubelet:
    """Runs each scheduled pod. A server that exits or fails its liveness probe fails the test."""

    def __init__(self, api: Api, image: Image, nodes: int) -> None:
        self.containers: dict[str, Container] = {}
        # The names of pods that must not start yet.
        self.held: set[str] = set()
        # The images of other tags than the chart's.
        self.tagged: dict[str, Image] = {}
        self._api, self._image = api, image
        self._pods: dict[str, Any] = {}
        self._runs: dict[str, Future[None]] = {}
        self._stopping = threading.Event()
        for number in range(nodes):
            resources = {"cpu": "64", "memory": "256Gi", "pods": "110"}
            metadata = {"name": f"node{number}", "labels": {"kubernetes.io/hostname": f"node{number}"}}
            status = {"capacity": resources, "conditions": [{"type": "Ready", "status": "True"}]}
            api.call("POST", "/api/v1/nodes", {"metadata": metadata, "status": status})
        self._threads = ThreadPoolExecutor(64)
        self._runs["loop"] = self._threads.submit(self._loop)

    def check(self) -> None:
        """Raises the first failure of a pod."""
        for future in list(self._runs.values()):
            if future.done():
                future.result()

    def erase_volumes(self, pod: str) -> None:
        for volume in (self._image.directory / "volumes").glob(f"*-{pod}"):
            run(["find", volume, "-mindepth", "1", "-not", "-name", "lost+found", "-delete"])

    def stop(self) -> None:
        self._stopping.set()
        self._threads.shutdown()

    def _loop(self) -> None:
        while not self._stopping.wait(0.5):
            self._provision()
            self._pods = {pod["metadata"]["uid"]: pod for pod in self._api.list(f"{CORE}/pods")}
            for uid, pod in self._pods.items():
                if uid not in self._runs and pod["spec"].get("nodeName") and pod["metadata"]["name"] not in self.held:
                    self._runs[uid] = self._threads.submit(self._run_pod, pod)
            self._publish_names()

    def _provision(self) -> None:
        """Gives each new claim a directory that looks like a new filesystem."""
        for claim in self._api.list(f"{CORE}/persistentvolumeclaims"):
            name, spec = claim["metadata"]["name"], claim["spec"]
            path = self._image.directory / "volumes" / name
            if not (path / "lost+found").exists():
                (path / "lost+found").mkdir(0o700, parents=True)
                volume = {
                    "capacity": spec["resources"]["requests"],
                    "accessModes": spec["accessModes"],
                    "hostPath": {"path": str(path)},
                    "claimRef": {"namespace": NAMESPACE, "name": name},
                }
                self._api.call("POST", "/api/v1/persistentvolumes", {"metadata": {"name": name}, "spec": volume})

    def _publish_names(self) -> None:
        """Resolves a pod's name only while an EndpointSlice lists the pod as ready, as the cluster's DNS does."""
        names = {}
        for endpoints in self._api.endpoint_slices():
            service = endpoints["metadata"]["labels"]["kubernetes.io/service-name"]
            for endpoint in endpoints["endpoints"] or []:
                if "hostname" in endpoint and endpoint["conditions"]["ready"]:
                    names[f"{endpoint['hostname']}.{service}.{NAMESPACE}.svc.cluster.local"] = endpoint["addresses"][0]
        for container in list(self.containers.values()):
            container.set_names(names)

    def _volume(self, volume: Any, group: int) -> Path:
        """Returns a volume's directory, with the ownership that `fsGroup` and `OnRootMismatch` give it."""
        if "persistentVolumeClaim" in volume:
            path = self._image.directory / "volumes" / volume["persistentVolumeClaim"]["claimName"]
            if path.stat().st_gid != group or path.stat().st_mode & 0o2770 != 0o2770:
                script = f"chgrp -R {group} .; chmod -R ug+rwX .; find . -type d -exec chmod g+s {{}} +"
                run(["sh", "-ec", script], cwd=path)
            return path
        path = Path(tempfile.mkdtemp(dir=self._image.directory))
        os.chown(path, 0, group)
        path.chmod(0o2777)
        if "secret" in volume:
            data = self._api.call("GET", f"{CORE}/secrets/{volume['secret']['secretName']}")["data"]
            items = volume["secret"].get("items") or [{"key": key, "path": key} for key in data]
            paths = {item["key"]: item["path"] for item in items}
            assert volume["secret"].get("optional") or paths.keys() <= data.keys(), volume
            files = {paths[key]: base64.b64decode(value) for key, value in data.items() if key in paths}
            mode = volume["secret"]["defaultMode"]
        elif "projected" in volume:
            names = [source["secret"]["name"] for source in volume["projected"]["sources"]]
            items = [item for name in names for item in self._api.call("GET", f"{CORE}/secrets/{name}")["data"].items()]
            files, mode = {key: base64.b64decode(value) for key, value in items}, volume["projected"]["defaultMode"]
        elif "configMap" in volume:
            data = self._api.call("GET", f"{CORE}/configmaps/{volume['configMap']['name']}")["data"]
            files, mode = {name: value.encode() for name, value in data.items()}, volume["configMap"]["defaultMode"]
        else:
            assert "emptyDir" in volume, volume
            return path
        (path / "..data").mkdir()
        for name, contents in files.items():
            (path / "..data" / name).write_bytes(contents)
            (path / "..data" / name).chmod(mode | 0o440)
            (path / name).symlink_to(f"..data/{name}")
        return path

    def _spec(self, pod: Any, container: Any, volumes: dict[str, Path]) -> Spec:
        security = pod["spec"]["securityContext"]
        assert security["fsGroupChangePolicy"] == "OnRootMismatch"
        environment: dict[str, str] = {}
        for variable in container["env"]:
            if "valueFrom" in variable:
                value = pod["metadata"][variable["valueFrom"]["fieldRef"]["fieldPath"].removeprefix("metadata.")]
            else:
                value = re.sub(r"\$\((\w+)\)", lambda match: environment[match[1]], variable["value"])
            environment[variable["name"]] = value
        mounts = []
        for mount in container["volumeMounts"]:
            source = (volumes[mount["name"]] / mount.get("subPath", "")).resolve()
            mounts.append(Mount(source, mount["mountPath"], mount.get("readOnly", False)))
        user = f"{security['runAsUser']}:{security['runAsGroup']}"
        read_only = container["securityContext"]["readOnlyRootFilesystem"]
        name = pod["spec"].get("hostname", pod["metadata"]["name"])
        return Spec(name, container["command"], environment, mounts, user, read_only, [security["fsGroup"]])

    def _run_pod(self, pod: Any) -> None:
        name, uid = pod["metadata"]["name"], pod["metadata"]["uid"]
        (definition,) = pod["spec"]["containers"]
        image = self.tagged.get(definition["image"].rpartition(":")[2], self._image)
        group = pod["spec"]["securityContext"]["fsGroup"]
        volumes = {volume["name"]: self._volume(volume, group) for volume in pod["spec"]["volumes"]}
        for init in pod["spec"].get("initContainers", []):
            container = self.containers[name] = Container(image, self._spec(pod, init, volumes))
            try:
                container.start()
                assert container.process and container.process.wait(300) == 0, f"{init['name']} of {name} failed"
            finally:
                del self.containers[name]
                container.stop(0)
        container = self.containers[name] = Container(image, self._spec(pod, definition, volumes))
        if pod["spec"]["restartPolicy"] == "Never":
            self._run_once(name, container)
            return
        try:
            container.start()
            self._report(name, container, False)
            probes = Probes(container, definition)
            while not self._stopping.wait(0.2) and "deletionTimestamp" not in self._pods[uid]["metadata"]:
                assert container.process and container.process.poll() is None, f"{name} exited"
                if probes.update():
                    self._report(name, container, probes.ready)
        finally:
            code = container.stop(0 if self._stopping.is_set() else pod["spec"]["terminationGracePeriodSeconds"])
            del self.containers[name]
        if not self._stopping.is_set():
            assert code == 0, f"{name} ended with {code} after SIGTERM"
            self._api.call("DELETE", f"{CORE}/pods/{name}", {"gracePeriodSeconds": 0, "preconditions": {"uid": uid}})

    def _run_once(self, name: str, container: Container) -> None:
        try:
            # The other pods' names must resolve from the start.
            self._publish_names()
            container.start()
            assert container.process
            phase = "Failed" if container.process.wait(300) else "Succeeded"
        finally:
            del self.containers[name]
            container.stop(0)
        self._api.call("PATCH", f"{CORE}/pods/{name}/status", {"status": {"phase": phase}})

    def _report(self, name: str, container: Container, ready: bool) -> None:
        now = datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
        conditions = [{"type": "Ready", "status": str(ready), "lastTransitionTime": now}]
        addresses = {"podIP": container.address, "podIPs": [{"ip": container.address}]}
        status = {"phase": "Running", "conditions": conditions} | addresses
        self._api.call("PATCH", f"{CORE}/pods/{name}/status", {"status": status})


class Probes:
    """Runs a container's probes with their periods and thresholds."""

    def __init__(self, container: Container, definition: Any) -> None:
        self.ready = False
        self._container, self._definition, self._started = container, definition, False
        self._due: dict[str, float] = {}
        self._failures: dict[str, int] = {}

    def update(self) -> bool:
        """Runs the probes that are due, and returns whether the readiness changed."""
        was_ready = self.ready
        if not self._started:
            result = self._probe("startupProbe")
            assert result is not False, f"{self._container.spec.name} failed its startup probe"
            self._started = bool(result)
        else:
            assert self._probe("livenessProbe") is not False, f"{self._container.spec.name} failed its liveness probe"
            result = self._probe("readinessProbe")
            self.ready = was_ready if result is None else result
        return self.ready != was_ready

    def _probe(self, kind: str) -> bool | None:
        """Returns None if the probe is not due, or has not failed often enough."""
        probe = self._definition.get(kind)
        if probe is None:
            return True
        if time.monotonic() < self._due.get(kind, 0):
            return None
        self._due[kind] = time.monotonic() + probe["periodSeconds"]
        self._failures[kind] = 0 if self._passes(probe) else self._failures.get(kind, 0) + 1
        if self._failures[kind] == 0:
            return True
        return False if self._failures[kind] >= probe["failureThreshold"] else None

    def _passes(self, probe: Any) -> bool:
        try:
            if "exec" in probe:
                return self._container.exec(probe["exec"]["command"]).returncode == 0
            ports = {port["name"]: port["containerPort"] for port in self._definition["ports"]}
            url = f"http://{self._container.address}:{ports[probe['httpGet']['port']]}{probe['httpGet']['path']}"
            HTTP.open(url, timeout=probe["timeoutSeconds"]).close()
            return True
        except (OSError, subprocess.TimeoutExpired):
            return False
