"""Follows the operations manual on test hosts. scripts/operations-tests.sh prepares the arguments and the namespace."""

import argparse
import os
import shutil
import tempfile
from pathlib import Path

from cluster import cluster, relabel
from first_release import upgrade_from_first_release
from procedures import Procedures

# The short form shortens the timers that it would otherwise wait for. The other forms keep the defaults.
SHORT_TIMERS = {
    "OZONE__OM__READ_TOKEN_TTL": "3s",
    "OZONE__SCM__HEARTBEAT": "200ms",
    "OZONE__SCM__REPLICATION_INTERVAL": "200ms",
    "OZONE__S3__CLIENT__EXCLUDE_FOR": "1s",
    "OZONE__S3__DRAIN_DELAY": "0s",
    "OZONE__FS__DRAIN_DELAY": "0s",
}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("form", choices=["short", "long", "from-0.1.0"])
    parser.add_argument("package", type=Path)
    parser.add_argument("--previous", type=Path, help="the package to upgrade from; by default a relabelled copy")
    parser.add_argument("--first-release", type=Path, help="the directory with bin/ozone of release 0.1.0")
    parser.add_argument("--omit", nargs="*", default=[], metavar="STEP", help="steps to leave out while debugging")
    arguments = parser.parse_args()
    os.environ |= {"AWS_EC2_METADATA_DISABLED": "true", "AWS_CONFIG_FILE": os.devnull}
    seed, is_short = int(os.environ.get("PROPTEST_RNG_SEED", "1")), arguments.form == "short"
    logs = Path(os.environ.get("OZONE_KEEP_LOGS", tempfile.gettempdir())) / f"ozone-operations-{os.getpid()}"

    with tempfile.TemporaryDirectory() as work, cluster(Path(work), SHORT_TIMERS if is_short else {}, logs) as hosts:
        shutil.copy(arguments.package, hosts.packages / "current.deb")
        if arguments.form == "from-0.1.0":
            shutil.copytree(arguments.first_release, hosts.packages / "0.1.0")
            upgrade_from_first_release(hosts, seed)
        else:
            (shutil.copy if arguments.previous else relabel)(
                arguments.previous or arguments.package, hosts.packages / "previous.deb"
            )
            Procedures(hosts, not is_short, seed, read_token_ttl=3 if is_short else 60).run(arguments.omit)
    print(f"{arguments.form}: passed")


if __name__ == "__main__":
    main()
