"""Usage: run_suite.py TESTS DIRECTORY (PATH | NAME:VALUE)...

Runs one Robot Framework suite on a new cluster, in an empty network namespace. Fails unless exactly the cases that
aside.tsv marks with `differs` fail.
"""

import fnmatch
import io
import os
import re
import secrets
import shutil
import sys
from pathlib import Path

import robot
from robot.api import ExecutionResult, SuiteVisitor

from harness.dev import dev_cluster
from harness.program import program, run

# The settings of Ozone's own test cluster.
SETTINGS = [
    "om.trash_interval=1h",
    "om.admins=hadoop,root",
    "scm.admins=hadoop,root",
    "fs.root=/",
    "s3.accept_any_region=true",
]
ASIDE = [line.split("\t") for line in Path(__file__).with_name("aside.tsv").read_text().splitlines() if line[0] != "#"]


def label(case):
    return f"{case.source.parent.name}/{case.source.stem}: {case.name}"


def verdict(case):
    return next((what for what, pattern, _ in ASIDE if fnmatch.fnmatchcase(label(case), pattern)), "passes")


class Select(SuiteVisitor):
    def start_suite(self, suite):
        suite.tests = [case for case in suite.tests if verdict(case) != "excluded"]
        for case in suite.tests:
            # The case still fails, but it creates the data that later cases read.
            case.tags.add("robot:recursive-continue-on-failure")

    def end_suite(self, suite):
        suite.suites = [child for child in suite.suites if child.test_count]


def copy_tests(source, home, cluster, secret):
    """Replaces the addresses, paths and credentials of Ozone's Compose cluster."""
    replacements = {
        r"""(?:(?<=[ =@>'"])|(?<=://))/tmp\b""": f"{home}/tmp",
        "/opt/hadoop": str(home),
        r"\bom:9862": cluster.environment["OZONE_OM_ADDRESS"],
        "http://s3g:9878": cluster.environment["OZONE_S3_ENDPOINT"],
        "http://httpfs:14000": cluster.environment["OZONE_WEBHDFS_ENDPOINT"],
        # Python requires the flags at the start of a regular expression.
        r"\^\(\?m\)": "(?m)^",
    }
    keys = {r"(?m)(?<=aws_access_key_id )[a-z]+$": "hadoop", r"(?m)(?<=aws_secret_access_key )[a-z]+$": secret}
    for path in shutil.copytree(source, home / "smoketest").rglob("*"):
        if path.suffix in (".robot", ".resource", ".py"):
            text = path.read_text()
            for pattern, value in (replacements | (keys if path.stem == "commonawslib" else {})).items():
                text = re.sub(pattern, value, text)
            path.write_text(text)


def enter_home(home, cluster, secret):
    """Creates the files and the environment of the user `hadoop`."""
    os.chdir(home)
    for name in ("tmp", ".aws"):
        Path(name).mkdir()
    for name in ("NOTICE.txt", "README.md", "LICENSE.txt"):
        Path(name).write_text("".join(f"{name}, line {number}\n" for number in range(500)))
    # The tests change the key with `aws configure`, so it must not be in the environment.
    Path(".aws/credentials").write_text(f"[default]\naws_access_key_id = hadoop\naws_secret_access_key = {secret}\n")
    Path(".aws/config").write_text("[default]\nregion = us-east-1\ns3 =\n  signature_version = s3v4\n")
    search_path = f"{program().parent}:{Path(sys.executable).parent}:{os.environ['PATH']}"
    os.environ.clear()
    os.environ.update({name: value for name, value in cluster.environment.items() if "_ACCESS_KEY" not in name})
    os.environ.update(HOME=str(home), TMPDIR=f"{home}/tmp", PATH=search_path, AWS_EC2_METADATA_DISABLED="true")
    os.environ.update(OZONE_COMPAT="ozone", OZONE_USER="hadoop", OZONE__CLIENT__SERVICE_IDS="om,scmservice")
    os.environ.update(OM_SERVICE_ID="om", LANG="C.UTF-8")


def main(source, directory, arguments):
    run(["ip", "link", "set", "lo", "up"])
    home, report, secret = directory / "home", directory / "output.xml", secrets.token_hex(16)
    with dev_cluster(directory, "--datanodes=9", settings=SETTINGS) as cluster:
        cluster.ozone("s3", "setsecret", "--user=hadoop", f"--secret={secret}")
        # The tests of `ozone admin` expect a container.
        cluster.ozone("freon", "ockg", "-n1", "-t1")
        copy_tests(source, home, cluster, secret)
        enter_home(home, cluster, secret)
        variables = ["SECURITY_ENABLED:false", "OZONE_S3_SET_CREDENTIALS:false"]
        variables += [f"SCM:{cluster.environment['OZONE_SCM_ADDRESS']}", *(word for word in arguments if ":" in word)]
        paths = [f"smoketest/{word}" for word in arguments if ":" not in word]
        quiet = {"log": None, "report": None, "stdout": io.StringIO(), "stderr": io.StringIO()}
        robot.run(*paths, variable=variables, output=report, prerunmodifier=Select(), **quiet)
    cases = list(ExecutionResult(report).suite.all_tests)
    unexpected = [case for case in cases if case.passed != (verdict(case) == "passes")]
    for case in unexpected:
        print(f"unexpected {case.status}: {label(case)}: {case.message[:1000]}")
    print(f"{sum(case.passed for case in cases)} of {len(cases)} pass")
    return 1 if unexpected or not cases else 0


if __name__ == "__main__":
    sys.exit(main(Path(sys.argv[1]), Path(sys.argv[2]), sys.argv[3:]))
