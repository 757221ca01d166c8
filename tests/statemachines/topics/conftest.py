"""Fixtures with the addresses of nodes that serve Kafka clients."""

import pytest

from tests.statemachines.topics.brokers import brokers


@pytest.fixture(scope="module", params=[0, pytest.param(3, marks=pytest.mark.slow)], ids=["home", "spread"])
def address(tmp_path_factory, request):
    """The address of the only broker. Clients must see no difference if topics are spread."""
    with brokers(tmp_path_factory.mktemp("topics"), record_groups=request.param) as (found,):
        yield found


@pytest.fixture(scope="module")
def addresses(tmp_path_factory):
    """Of three brokers."""
    with brokers(tmp_path_factory.mktemp("topics"), 3) as found:
        yield found
