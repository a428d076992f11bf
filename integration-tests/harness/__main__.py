"""Runs a development cluster for tests in another language: `python3 -m harness FLAG...`.

The flags are those of `ozone dev`. Once the cluster is ready, the first line of stdout describes it in JSON. Each line
of stdin is then a request, `["ozone" | "create_user" | "kill" | "restart", ARGUMENT...]`, which calls that method of
`DevCluster`. The response is one line with `roles`, and with `result` or `error`.

SIGTERM or the end of stdin stops the cluster and removes its directory, so the cluster never outlives the caller.
"""

import json
import os
import signal
import sys
from collections.abc import Callable
from dataclasses import asdict

from . import logs
from .dev import DevCluster, dev_cluster

STOP_SIGNALS = (signal.SIGTERM, signal.SIGINT)


def respond(cluster: DevCluster, **fields: object) -> None:
    print(json.dumps({"roles": list(cluster.roles.values()), **fields}, default=asdict), flush=True)


def serve(cluster: DevCluster) -> None:
    methods: list[Callable[..., object]] = [cluster.ozone, cluster.create_user, cluster.kill, cluster.restart]
    methods_by_name = {method.__name__: method for method in methods}
    respond(cluster, result={"directory": str(cluster.directory), "environment": cluster.environment})
    for line in sys.stdin:
        name, *arguments = json.loads(line)
        try:
            respond(cluster, result=methods_by_name[name](*arguments))
        except Exception as error:
            respond(cluster, error=f"{type(error).__name__}: {error}")


def stop(*_: object) -> None:
    # A second signal must not interrupt the clean-up.
    for number in STOP_SIGNALS:
        signal.signal(number, signal.SIG_IGN)
    sys.exit()


def main() -> None:
    for number in STOP_SIGNALS:
        signal.signal(number, stop)
    with logs.scratch_directory() as directory:
        try:
            with dev_cluster(directory, *sys.argv[1:]) as cluster:
                serve(cluster)
        finally:
            logs.keep(f"harness-{os.getpid()}")


if __name__ == "__main__":
    main()
