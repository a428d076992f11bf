"""Validates the Compose files with Compose, and runs the services that it describes."""

import json
import os
import secrets
import shutil
import subprocess
from pathlib import Path
from typing import Any

from common import ROOT, ROOT_VARIABLES, first_object, run, s3, wait_for
from container import Container, Image, Mount, Spec

VARIABLES = ROOT_VARIABLES | {"OZONE_BOOTSTRAP_SECRET": secrets.token_hex(32)}


class Project:
    def __init__(self, image: Image, file: str) -> None:
        command = [os.environ["DOCKER_COMPOSE"], "--file", str(ROOT / "packaging/container" / file), "config"]
        unset = subprocess.run(command, env={}, capture_output=True, text=True, check=False)
        assert unset.returncode != 0 and "OZONE_ROOT_" in unset.stderr, "there must be no default credentials"
        self._config = json.loads(run(*command, "--format=json", env=VARIABLES))
        self._image, self._directory = image, image.directory / self._config["name"]
        self._directory.mkdir()
        self.containers: dict[str, Container] = {}
        for service in self._config["services"].values():
            if build := service.get("build"):
                assert Path(os.path.normpath(Path(build["context"], build["dockerfile"]))).is_file(), build

    def _spec(self, name: str, service: Any) -> Spec:
        mounts = []
        for volume in service["volumes"]:
            path = self._directory / volume["source"]
            if not path.exists():
                # A new volume starts as a copy of the image's directory.
                run("cp", "-a", f"{self._image.files}{volume['target']}", path)
            mounts.append(Mount(path, volume["target"]))
        assert self._image.volume in [mount.target for mount in mounts]
        for secret in service.get("secrets", []):
            path = self._directory / f"{name}-{secret['source']}"
            path.write_text(VARIABLES[self._config["secrets"][secret["source"]]["environment"]])
            shutil.chown(path, int(secret["uid"]), int(secret["gid"]))
            path.chmod(int(secret["mode"], 8))
            mounts.append(Mount(path, secret["target"]))
        command = self._image.entrypoint + service.get("command", self._image.command)
        # Without `hostname`, each new container has a random one.
        host = service.get("hostname", secrets.token_hex(6))
        return Spec(host, command, service["environment"], mounts, self._image.user, service.get("read_only", False))

    def up(self) -> None:
        """Creates the missing containers, and waits until all are healthy."""
        services = self._config["services"]
        new = {
            name: Container(self._image, self._spec(name, services[name])) for name in services - self.containers.keys()
        }
        self.containers |= new
        for container in self.containers.values():
            container.set_names({name: peer.address for name, peer in self.containers.items()})
        for container in new.values():
            container.start()

        def is_healthy(container: Container) -> bool:
            assert container.process and container.process.poll() is None, f"{container.spec.name} exited"
            return container.exec(self._image.health_check).returncode == 0

        wait_for("healthy containers", lambda: all(map(is_healthy, self.containers.values())))

    def remove(self, name: str) -> None:
        assert self.containers.pop(name).stop(180) == 0, f"{name} did not stop cleanly"

    def s3(self, name: str) -> Any:
        (port,) = self._config["services"][name]["ports"]
        assert port["host_ip"] == "127.0.0.1"
        return s3(f"http://{self.containers[name].address}:{port['target']}")


def test(directory: Path) -> None:
    image = Image(directory)
    for file in ("compose.yaml", "compose.cluster.yaml"):
        project = Project(image, file)
        try:
            project.up()
            first, *others = sorted(project.containers)
            objects = first_object(project.s3(first))
            project.remove(first)
            for name in others:
                objects.put(project.s3(name))
                objects.check(project.s3(name))
            project.up()
            objects.put(project.s3(first))
            objects.check(project.s3(first))
            listed = project.containers[first].exec(["ozone", "admin", "datanode", "list", "--json"])
            assert len(json.loads(listed.stdout)) == len(project.containers), listed
        finally:
            for container in project.containers.values():
                container.stop(0)
