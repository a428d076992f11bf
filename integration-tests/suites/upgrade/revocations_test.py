"""A restore keeps the revocations of the previous release, which has not recorded them."""

import pytest

from harness.program import program
from harness.server import form_cluster
from harness.wait import wait_for

pytestmark = pytest.mark.soak


def test_a_restore_over_the_metadata_of_the_previous_release_keeps_its_revocations(servers, previous_program):
    (host,) = servers(1)
    host.words = [previous_program]
    form_cluster([host], managers=1).wait_until_healthy()
    host.run("admin backup keygen")
    for user in ("ann", "bob", "eve"):
        host.access_key(user)
    older = host.json(f"admin backup create {host.data}/backups")["location"]
    host.access_key("new")
    newer = host.json(f"admin backup create {host.data}/backups")["location"]
    host.run("s3 revokesecret -u bob")
    host.run("s3 user suspend eve")

    def restore(location: str):
        host.kill()
        host.words = [program()]
        kept = host.json(f"restore {location} --yes")["keptRevoked"]
        # The upgrade is not finalized, so the way back is still open.
        host.words = [previous_program]
        host.start()
        host.wait_until_ready()
        wait_for("the OM accepts changes", lambda: host.json("admin restore status")["accepted"])
        return kept["accessKeys"], kept["suspendedUsers"], kept["review"]

    revoked, suspended, review = restore(older)
    assert (revoked, suspended) == (["bob"], ["eve"]) and "before the upgrade" in review
    assert "bob" not in host.run("s3 user list")
    # Only the files that the first restore has moved aside tell the revoked key from the one that it has lost.
    revoked, suspended, review = restore(newer)
    assert (revoked, suspended) == (["bob"], ["eve"]) and "no complete record" in review
