"""The replay cache of a gateway that cannot write to the Kerberos library's default directory."""

import re

from harness.daemon import is_listening
from harness.dev import dev_cluster
from harness.program import attempt, run
from harness.wait import wait_for

CURL = ["curl", "-sS", "--noproxy", "*"]


def test_logins_work_and_replays_fail_without_a_temporary_directory(directory, kdc):
    settings = [
        f"fs.kerberos.keytab={kdc.keytab('gateway', 'nn/localhost', 'HTTP/localhost')}",
        f"fs.kerberos.principal=nn/localhost@{kdc.realm}",
    ]
    # TMPDIR replaces /var/tmp, and not even root can create a file in /proc/none.
    variables = {"KRB5_CONFIG": kdc.variables["KRB5_CONFIG"], "TMPDIR": "/proc/none"}
    with dev_cluster(directory, "--secure", "--processes", settings=settings, variables=variables) as cluster:
        endpoint = cluster.environment["OZONE_WEBHDFS_ENDPOINT"].replace("127.0.0.1", "localhost")
        url = f"{endpoint}/webhdfs/v1/?op=GETHOMEDIRECTORY"
        alice = kdc.kinit("alice", kdc.keytab("alice", "alice"))
        login = attempt([*CURL, "--verbose", "--negotiate", "-u", ":", url], alice)
        assert "/user/alice" in login.stdout, login
        replay = [*CURL, "--header", re.findall(r"Authorization: Negotiate \S+", login.stderr)[-1], url]
        assert "replay" in run(replay)
        cluster.restart("httpfs")
        wait_for("the gateway listens", lambda: is_listening(int(endpoint.rsplit(":", 1)[1])))
        assert "replay" in run(replay)
