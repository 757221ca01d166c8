"""Helps tests of links on real nodes."""

import json

from tests.support.processes import TIMEOUT, succeed


def run(cluster, *words):
    """The JSON that a command prints."""
    output = succeed(*words, "--node", cluster.addresses[0], "--timeout", TIMEOUT, "--json")
    return json.loads(output)


def listed(cluster, name):
    return next(each for each in run(cluster, "topics", "links") if each["name"] == name)
