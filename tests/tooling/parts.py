"""The pytest plugin behind `make accept PART=2/8`, which runs one part of the selected tests."""

import argparse
import re

import pytest


def pytest_addoption(parser):
    parser.addoption("--part", type=parse_part, default="1/1", metavar="K/N", help="run part K of N")


def parse_part(text):
    """Return the slice that selects a part. Parts are interleaved, so that they share the cases of a long campaign."""
    match = re.fullmatch(r"(\d+)/(\d+)", text)
    if not match or not 1 <= int(match[1]) <= int(match[2]):
        raise argparse.ArgumentTypeError(f"{text!r} is not a part: write 2/8 for the second of eight parts")
    return slice(int(match[1]) - 1, None, int(match[2]))


@pytest.hookimpl(trylast=True)  # after the selection by marks and keywords
def pytest_collection_modifyitems(config, items):
    part, others = config.getoption("--part"), list(items)
    del others[part]
    config.hook.pytest_deselected(items=others)
    items[:] = items[part]
