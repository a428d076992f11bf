"""An HDFS block token ends with the access key from which its delegation token comes."""

from harness.wait import TIMEOUT, wait_for
from suites.directory.testbed import DATA, secure_cluster

# The time for which the gateway trusts its last check of a delegation token, in seconds.
RECHECK_INTERVAL = 60


def test_an_open_file_cannot_be_read_on_after_a_revocation(directory):
    with secure_cluster(directory, []) as testbed:
        testbed.create_bucket("lake", "a")
        readers = {}
        # ann's block token is the older one, so it has had its check by the time that bob's is refused.
        for name in ("ann", "bob"):
            testbed.cluster.ozone("sh", "bucket", "grant", "/s3v/lake", f"--user={name}", "--read")
            readers[name] = testbed.shell(testbed.access_key(name)).hdfs().open("lake", "a")

        def can_read(name):
            try:
                return readers[name].read_range(0, len(DATA)) == DATA
            except RuntimeError as error:
                assert "All DataNodes failed" in str(error)
                return False

        assert can_read("bob")
        testbed.cluster.ozone("s3", "revokesecret", "--user=bob")
        wait_for("bob is refused", lambda: not can_read("bob"), RECHECK_INTERVAL + TIMEOUT)
        assert can_read("ann")
