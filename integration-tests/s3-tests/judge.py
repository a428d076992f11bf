"""What pytest does differently for suites/s3_conformance: cases that say nothing about this server do not run, and results are shown by group."""

import collections
import pathlib
import re

import pytest

ASIDE = pathlib.Path(__file__).with_name("aside.tsv")

# The first whose pattern is in a case's name has it.
GROUPS = [
    ("atomicity", r"atomic_|versioned_concurrent|versioning_concurrent"),
    ("post-form", r"post_object"),
    ("encryption", r"_enc_|encrypt|sse_"),
    ("presign-anon", r"raw_|anon|presigned|object_put_authenticated"),
    ("object-lock", r"object_lock"),
    ("lifecycle-config", r"lifecycle"),
    ("cors", r"cors"),
    ("public-access-block", r"public_block|block_public|ignore_public|policy_status"),
    ("object-ownership", r"ownership|bucket_owner_enforced|bucket_owner_preferred|object_writer"),
    ("bucket-policy", r"policy"),
    ("object-attributes", r"object_attributes"),
    ("tagging", r"tags|tagging"),
    ("checksum", r"checksum|cksum"),
    ("conditional-read", r"get_object_if"),
    ("conditional-write", r"if_?(none_?|non)?match"),
    ("acl", r"acl|access_bucket"),
    ("versioning", r"version|delete_marker"),
    ("copy", r"copy"),
    ("listing", r"bucket_list|list_buckets|buckets_list|basic_key_count"),
    ("multi-delete", r"multi_object|delete_objects"),
    ("multipart", r"multipart|get_part"),
    ("range-get", r"ranged"),
    ("auth-headers", r"create_(bad|contentlength|date|amz)|100_continue"),
    ("bucket", r"bucket"),
    ("object", r""),
]


def group_of(name):
    return next(group for group, pattern in GROUPS if re.search(pattern, name))


def read_aside():
    """Rules in order: (whether matching cases run, pattern of the whole name, reason)."""
    lines = [line.split("\t") for line in ASIDE.read_text().splitlines() if line and not line.startswith("#")]
    return [(verdict, re.compile(pattern), reason) for verdict, pattern, reason in lines]


def pytest_addoption(parser):
    parser.addoption("--verdicts", help="write one line a case to this file")
    parser.addoption("--before", help="such a file of an earlier run, to compare with")
    parser.addoption("--excluded-too", action="store_true", help="run what aside.tsv leaves out, too")
    parser.addoption("--secure", action="store_true", help="the cluster is secure: the cases marked `differs` must fail")


def pytest_configure(config):
    config.pluginmanager.register(Judge(config), "ozone-judge")


class Judge:
    def __init__(self, config):
        self.config = config
        self.rules = read_aside()
        self.verdicts = {}

    def rule(self, name):
        return next((verdict for verdict, pattern, _ in self.rules if pattern.fullmatch(name.split("[")[0])), "counts")

    def pytest_collection_modifyitems(self, config, items):
        for item in items:
            if config.getoption("secure") and self.rule(item.originalname) == "differs":
                item.add_marker(pytest.mark.xfail(raises=AssertionError, strict=True))
        if config.getoption("excluded_too"):
            return
        left_out = [item for item in items if self.rule(item.originalname) == "excluded"]
        config.hook.pytest_deselected(items=left_out)
        gone = set(left_out)
        items[:] = [item for item in items if item not in gone]

    def pytest_runtest_logreport(self, report):
        name = report.nodeid.rsplit("::", 1)[-1]
        if report.when == "call" or report.outcome != "passed":
            crash = getattr(report.longrepr, "reprcrash", None)
            why = crash.message.splitlines()[0][:200] if crash and crash.message else ""
            # What goes wrong around a case is its failure too, but does not hide its own.
            if self.verdicts.get(name, ("passed",))[0] == "passed":
                outcome = "differs" if hasattr(report, "wasxfail") else report.outcome
                self.verdicts[name] = (outcome, why if report.when == "call" else f"{report.when}: {why}".rstrip(": "))

    def pytest_sessionfinish(self, session, exitstatus):
        """Lets the run succeed if every case ran and only contested ones failed."""
        failed = [name for name, (outcome, _) in self.verdicts.items() if outcome == "failed"]
        is_complete = exitstatus == pytest.ExitCode.TESTS_FAILED and not session.shouldfail
        if is_complete and failed and all(self.rule(name) == "contested" for name in failed):
            session.exitstatus = pytest.ExitCode.OK

    def pytest_terminal_summary(self, terminalreporter):
        write = terminalreporter.write_line
        counts = collections.defaultdict(collections.Counter)
        for name, (outcome, why) in sorted(self.verdicts.items()):
            contested = self.rule(name) == "contested"
            counts[group_of(name)]["contested" if contested else outcome] += 1
            if outcome != "passed":
                write(f"{'contested' if contested else outcome}\t{group_of(name)}\t{name}\t{why}")
        write("")
        total = collections.Counter()
        for group, _ in GROUPS:
            count = counts[group]
            total.update(count)
            judged = count["passed"] + count["failed"]
            if judged or count["contested"]:
                write(f"{group:20} {count['passed']:4} of {judged:4}" + (f", {count['contested']} contested" if count["contested"] else ""))
        write(f"{'all':20} {total['passed']:4} of {total['passed'] + total['failed']:4}, {total['differs']} different, {total['contested']} contested, {total['skipped']} skipped")
        if before := self.config.getoption("before"):
            earlier = dict(line.split("\t")[:2] for line in pathlib.Path(before).read_text().splitlines())
            for name, (outcome, _) in sorted(self.verdicts.items()):
                if earlier.get(name, outcome) != outcome:
                    write(f"{name}: {earlier[name]} before, {outcome} now")
        if verdicts := self.config.getoption("verdicts"):
            lines = [f"{name}\t{outcome}\t{group_of(name)}\t{why}\n" for name, (outcome, why) in sorted(self.verdicts.items())]
            pathlib.Path(verdicts).write_text("".join(lines))
