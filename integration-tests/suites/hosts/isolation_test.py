"""Checks that no thread of a test with test hosts can reach the real network. The tests only read the routes."""

import json
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest

from harness.machine import NETWORK, ip
from harness.program import assert_failed, attempt
from harness.tools import install

# Like the thread pool of a client library, this thread starts before any fixture.
EARLIER_THREAD = ThreadPoolExecutor(1)
EARLIER_THREAD.submit(lambda: None).result()

# The main thread leaves a namespace with a route, in which an earlier thread stays. The route's bridge has no ports.
LEAVE_A_THREAD_BEHIND = """
import contextlib, ctypes, pathlib, sys, threading
from harness.machine import CLONE_NEWNET, Network, ip

ip("link add uplink up type bridge")
ip("route add default dev uplink")
threading.Thread(target=threading.Event().wait, daemon=True).start()
assert ctypes.CDLL(None).unshare(CLONE_NEWNET) == 0
Network(pathlib.Path(sys.argv[1]), contextlib.ExitStack())
"""


def test_an_earlier_thread_has_no_route_out(network):
    def show(line: str) -> list[dict]:
        # A process inherits the namespace of the thread that starts it.
        return [it for it in json.loads(EARLIER_THREAD.submit(ip, f"-json {line}").result()) if it]

    assert NETWORK in ip("route")
    assert [link["ifname"] for link in show("link show up")] == ["lo"]
    assert {route["dev"] for route in show("route show table all")} == {"lo"}


def test_hosts_are_refused_if_an_earlier_thread_has_a_route(privileges, directory):
    result = attempt(["unshare", "--net", sys.executable, "-c", LEAVE_A_THREAD_BEHIND, directory])
    assert_failed(result, "has a route through uplink")


def test_a_late_installation_fails_even_if_it_needs_no_download(privileges):
    with pytest.raises(pytest.fail.Exception, match="session fixture"):
        install("nothing", "true")
