"""One cluster for all clients. Each client gets the endpoint and the credentials, and otherwise its defaults."""

import pytest

from harness import logs
from harness.dev import dev_cluster
from harness.s3 import client


@pytest.fixture(scope="session")
def environment():
    """The variables of the cluster's cluster.env."""
    # nginx connects from this address.
    settings = ['s3.trusted_proxies=["127.0.0.9"]']
    with logs.scratch_directory() as directory, dev_cluster(directory, settings=settings) as cluster:
        yield cluster.environment


@pytest.fixture
def endpoint(environment):
    return environment["OZONE_S3_ENDPOINT"]


@pytest.fixture
def s3(endpoint, environment):
    return client(endpoint, environment)
