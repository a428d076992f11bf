"""Runs schemathesis on the admin API as an admin: no input may cause a server error or an undocumented response."""

import os
import pathlib
import subprocess
import sys
import tempfile

from api import ADMIN, ENDPOINT, basic, call, create_examples

CHECKS = "not_a_server_error,status_code_conformance,content_type_conformance,response_schema_conformance"

if os.environ.get("OZONE_TEST_LONG"):
    effort = ["--phases=examples,coverage,fuzzing", "--max-examples=100"]
else:
    effort = ["--phases=examples,fuzzing", "--max-examples=4", "--no-shrink"]
generated = create_examples()
directory = pathlib.Path(__file__).parent
environment = {
    **os.environ,
    "PYTHONPATH": str(directory),
    "SCHEMATHESIS_HOOKS": "fuzz_hooks",
    "FUZZ_NODE": generated["node"],
    "FUZZ_UPLOAD": generated["uploadId"],
    "FUZZ_RESTORE": generated["restore"],
}
with tempfile.TemporaryDirectory() as scratch:
    command = [
        *[pathlib.Path(sys.executable).with_name("schemathesis"), "run", f"{ENDPOINT}/api/v1/openapi.json"],
        *[f"--checks={CHECKS}", f"--seed={os.environ.get('OZONE_TEST_SEED', '1')}", *effort, *sys.argv[1:]],
        *["--generation-database=none", "--suppress-health-check=all", "--max-redirects=0", "--no-color"],
    ]
    subprocess.run(command, env=environment, cwd=scratch, check=True)
nodes = call("GET", "/nodes", basic(*ADMIN), expect=200).json()["items"]
assert all(node["state"] == "IN_SERVICE" for node in nodes), nodes
