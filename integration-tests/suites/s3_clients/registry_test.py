"""Docker's registry with its S3 driver. The requests are those of `docker push` and `docker pull`."""

import hashlib
import json

import pytest

from harness.daemon import daemon, free_ports, is_listening
from harness.program import run
from harness.tools import tool
from suites.s3_clients.support import content, keys_in, request

pytestmark = pytest.mark.soak

MANIFEST = "application/vnd.docker.distribution.manifest.v2+json"
CONFIG = "application/vnd.docker.container.image.v1+json"
LAYER = "application/vnd.docker.image.rootfs.diff.tar.gzip"


def digest(blob):
    return f"sha256:{hashlib.sha256(blob).hexdigest()}"


def push_blob(repository, blob, media_type):
    """Uploads a blob in two requests, so that the driver has to resume its multipart upload."""
    headers, _ = request("POST", f"{repository}/blobs/uploads/", 202, b"")
    middle = len(blob) // 2
    for chunk in (blob[:middle], blob[middle:]):
        headers, _ = request("PATCH", headers["Location"], 202, chunk, {"Content-Type": "application/octet-stream"})
    request("PUT", f"{headers['Location']}&digest={digest(blob)}", 201, b"")
    return {"mediaType": media_type, "size": len(blob), "digest": digest(blob)}


def test_registry(directory, environment, endpoint, s3):
    bucket = "app-registry"
    registry, [port], settings = tool("registry"), free_ports(1), directory / "config.yml"
    driver = {"regionendpoint": endpoint, "region": environment["AWS_REGION"], "bucket": bucket}
    driver |= {"accesskey": environment["AWS_ACCESS_KEY_ID"], "secretkey": environment["AWS_SECRET_ACCESS_KEY"]}
    storage = {"s3": driver, "delete": {"enabled": True}}
    settings.write_text(json.dumps({"version": 0.1, "storage": storage, "http": {"addr": f"127.0.0.1:{port}"}}))
    api = f"http://127.0.0.1:{port}/v2"
    repository = f"{api}/team/app"
    # The driver moves a blob of more than 32 MiB into place with a multipart copy.
    layers = [content("small", 1000), content("large", 33 << 20)]
    print(run([registry, "--version"]))

    s3.create_bucket(Bucket=bucket)
    with daemon([registry, "serve", settings], directory / "registry.log", lambda: is_listening(port)):
        manifest = {"schemaVersion": 2, "mediaType": MANIFEST, "config": push_blob(repository, b"{}", CONFIG)}
        manifest["layers"] = [push_blob(repository, layer, LAYER) for layer in layers]
        manifest = json.dumps(manifest).encode()
        request("PUT", f"{repository}/manifests/v1", 201, manifest, {"Content-Type": MANIFEST})

        assert request("GET", f"{repository}/manifests/v1", 200, headers={"Accept": MANIFEST})[1] == manifest
        for layer in layers:
            # The registry redirects to a presigned URL.
            assert request("GET", f"{repository}/blobs/{digest(layer)}", 200)[1] == layer

        assert json.loads(request("GET", f"{api}/_catalog", 200)[1]) == {"repositories": ["team/app"]}
        assert json.loads(request("GET", f"{repository}/tags/list", 200)[1])["tags"] == ["v1"]

        request("DELETE", f"{repository}/manifests/{digest(manifest)}", 202)
    run([registry, "garbage-collect", settings])
    assert [key for key in keys_in(s3, bucket) if key.endswith("/data")] == []
