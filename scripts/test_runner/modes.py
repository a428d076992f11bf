"""The steps of each mode. `.config/nextest.toml` has the profiles of the Rust tests."""

import shlex
from collections.abc import Sequence
from pathlib import Path

from .crates import Crate
from .results import from_cargo_test, from_simulator
from .steps import Step
from .tools import ACTIONLINT, BROWSER, CLIENTS, END_TO_END, GO, JDK, NPM, SHELLCHECK

PROGRAMS = '"$CARGO_TARGET_DIR"/debug'
SEED = "--seed $OZONE_TEST_SEED"


def _nextest(profile: str, is_end_to_end: bool = True, tests: str = "") -> Step:
    return Step(
        f"{profile} tests",
        f"scripts/nextest.sh --profile {profile}",
        needs=[CLIENTS] if is_end_to_end else [],
        optional=END_TO_END if is_end_to_end else [],
        tests=tests,
        report=Path(f"target/nextest/{profile}/junit.xml"),
    )


def _cargo_test(name: str, arguments: str) -> Step:
    return Step(name, f"cargo test --locked --no-fail-fast {arguments}", parse=from_cargo_test)


def _pytest(name: str, arguments: str) -> Step:
    report = Path(f"target/pytest/{name}.xml")
    return Step(f"{name} suite", f"scripts/pytest.sh {arguments} --junitxml={report}", [CLIENTS], report=report)


def _simulate(name: str, arguments: str, in_background: bool = False) -> Step:
    command = f"{PROGRAMS}/ozone-cluster-sim {arguments} --verbose"
    return Step(name, command, parse=from_simulator, in_background=in_background)


def _browser(name: str, specs: str = "") -> Step:
    report = Path("target/playwright/junit.xml")
    command = f'PLAYWRIGHT_JUNIT_OUTPUT_FILE="$PWD/{report}" scripts/console.sh test --reporter=list,junit {specs}'
    return Step(name, command, [NPM, BROWSER], report=report)


def _datanode_faults(name: str, arguments: str = "") -> Step:
    return Step(f"datanode faults, {name}", f"{PROGRAMS}/datanode-faults --time 900 {SEED} {arguments}", [CLIENTS])


# One build serves all tests. Building packages separately would enable different features and compile them again.
BUILD = Step("build", "cargo build --workspace --bins --tests --locked")

UNIT = [
    _nextest("unit", is_end_to_end=False),
    Step("tests of the benchmark", "scripts/benchmark.sh test"),
    Step("tests of this runner", "python3 -m unittest discover -q -t scripts -s scripts/test_runner -p '*_test.py'"),
]
LINTS = [
    Step("lint of JavaScript and TypeScript", "scripts/lint.sh javascript typescript", [NPM], in_background=True),
    Step("tidy", f"{PROGRAMS}/xtask tidy"),
    Step("format", "cargo fmt --all --check"),
    Step("lint of Python", "scripts/lint.sh python"),
    Step("lint of shell scripts", "scripts/lint.sh shell", [SHELLCHECK]),
    Step("lint of Go", "scripts/lint.sh go", [GO]),
    Step("lint of Java", "scripts/lint.sh java", [JDK]),
    Step("lint of workflows", "scripts/lint.sh workflows", [SHELLCHECK, ACTIONLINT]),
    Step("mutations of the simulator apply", "scripts/simulate-mutations.sh --check"),
    Step("clippy", "cargo clippy --workspace --all-targets --locked --quiet -- -D warnings"),
]
QUICK = [BUILD, *UNIT, *LINTS]

# These run only in the soak. A scenario that catches a mutation or checks a guarantee
# (docs/development/testing.md#guarantees) does not belong here.
SLOW_SCENARIOS = [
    "clock-jump-on-datanode",
    "deleted-bytes-leave",
    "expiry-at-midnight",
    "full-links",
    "growth-and-host-loss",
    "key-and-certificate-rotation",
    "kill-random-roles",
    "late-mount",
    "lossy-network",
    "manager-disk-stall",
    "one-way-partition",
    "packing-under-load",
    "partial-partition",
    "rack-briefly-offline",
    "rack-stays-offline",
    "restore-scm",
    "scm-failover-during-repair",
    "stall-ends-in-error",
    "storage-stall",
    "unused-container",
]
FULL = [
    BUILD,
    _simulate("simulated scenarios", f"scenario {SEED} --except {','.join(SLOW_SCENARIOS)}", in_background=True),
    _simulate("simulated seeds, each twice", f"run {SEED} --count 2 --check-determinism", in_background=True),
    *UNIT,
    # Only the names of doc examples contain this text. With --doc, Cargo would compile most libraries again.
    _cargo_test("doc examples", "--workspace --profile dev --quiet -- '(line'"),
    *LINTS,
    # The build includes the test support, which a release must compile without.
    Step("production features", "cargo clippy --locked --quiet -p ozone-cli -- -D warnings"),
    _nextest("end-to-end"),
    _pytest("short", "-m 'not soak' -n $((2 * $(nproc)))"),
    _browser("browser journey", "journey"),
]


def of_crate(crate: Crate, names: Sequence[str]) -> list[Step]:
    """Returns the steps that run a crate's tests, or those whose names contain one of `names`."""
    if crate.directory == Path("integration-tests"):
        return [BUILD, _nextest("end-to-end", tests=" | ".join(f"test({name})" for name in names))]
    # Only the simulators run for long enough to repay an optimized build.
    profile = "dev" if crate.directory.parts[0] == "testing" else "test"
    arguments = ["--package", crate.package, "--profile", profile, "--", "--quiet", *names]
    return [_cargo_test(f"tests of {crate.short_name}", shlex.join(arguments))]


# The start of the names of each part's end-to-end tests. The part `clients` runs all others.
END_TO_END_PARTS = {
    "hadoop": "hadoop|kerberos|webhdfs",
    "repair": "(decommission|erasure|fsck|packed|repair)::",
    "rollback": "kill_|manager_|rollback|stale_replicas",
    "limits": "(memory|slow_clients)::",
}
SUITES = sorted({path.parent for path in Path("integration-tests/suites").glob("*/*_test.py")})
SOAK = {
    "unit": [_nextest("soak-unit", is_end_to_end=False)],
    "raft": [
        Step(f"{kind} simulation", f"{PROGRAMS}/ozone-sim {kind} {SEED} --count 5000 --threads $(nproc)")
        for kind in ("raft", "group")
    ],
    "scenarios": [
        _simulate("simulated scenarios", f"scenario {SEED}"),
        _simulate("simulated seeds, each twice", f"run {SEED} --count 5 --check-determinism"),
        _simulate("fixed seeds", "run --seed 1 --count 100"),
    ],
    "seeds": [
        _simulate("fresh seeds", f"run {SEED} --count 1000000 --time 900"),
        _simulate("fresh seeds, default timers", f"run {SEED} --count 1000000 --time 900 --default-timers"),
    ],
    "mutations": [Step("mutations of the simulator", "scripts/simulate-mutations.sh")],
    **{part: [_nextest("soak-end-to-end", tests=f"test(/^({names})/)")] for part, names in END_TO_END_PARTS.items()},
    "clients": [_nextest("soak-end-to-end", tests=f"not test(/^({'|'.join(END_TO_END_PARTS.values())})/)")],
    "ranger-engine": [Step("comparison with Ranger's engine", "scripts/ranger-engine.sh $OZONE_TEST_SEED", [JDK])],
    "browser": [_browser("browser tests")],
    "crashes": [
        Step("kill -9 of all processes", f"{PROGRAMS}/load-checker --rounds 20 {SEED}", [CLIENTS]),
        Step("linearizability under faults", f"{PROGRAMS}/judged-faults --time 600 {SEED}", [CLIENTS, GO]),
    ],
    "datanode-faults": [
        _datanode_faults("replicated"),
        _datanode_faults("erasure-coded", "--replication rs-3-2-1024k --datanodes 7"),
    ],
}
for suite in SUITES:
    SOAK.setdefault(suite.name.replace("_", "-"), []).append(_pytest(suite.name, str(suite)))
