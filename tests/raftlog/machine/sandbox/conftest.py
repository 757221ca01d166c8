"""A fixture for the local time zone."""

import time

import pytest


@pytest.fixture
def set_zone(monkeypatch):
    """Return a function that sets the local time zone of this process until the test ends."""

    def set_zone(name):
        monkeypatch.setenv("TZ", name)
        time.tzset()

    yield set_zone
    monkeypatch.undo()
    time.tzset()
