"""Tests the release artifacts on test machines."""

import pytest

from suites.artifacts.container import Image


@pytest.fixture
def image(dist, network, directory):
    return Image(directory, dist)
