"""Tests faults that only a real kernel can cause. They limit latency, and their clients never retry."""

import os

import pytest

from suites.kernel_faults.testbed import Testbed

NICE = -15


@pytest.fixture
def bed(directory, network, cleanup):
    # A test needs less than half a core, but needs it at once, even if other programs keep all cores busy.
    cleanup.callback(os.setpriority, os.PRIO_PROCESS, 0, os.getpriority(os.PRIO_PROCESS, 0))
    os.setpriority(os.PRIO_PROCESS, 0, NICE)
    return Testbed(directory, network, cleanup)
