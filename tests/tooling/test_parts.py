"""The parts of `make accept` together run each test once."""

import argparse

import pytest

from tests.tooling.parts import parse_part


@pytest.mark.parametrize("count", [1, 3, 12])
def test_each_test_is_in_exactly_one_part(count):
    tests = list(range(10))
    parts = [tests[parse_part(f"{number}/{count}")] for number in range(1, count + 1)]
    assert sorted(test for part in parts for test in part) == tests


@pytest.mark.parametrize("text", ["0/3", "4/3", "1/0", "2", "-1/3", "real"])
def test_a_part_that_does_not_exist_is_rejected(text):
    with pytest.raises(argparse.ArgumentTypeError, match="write 2/8"):
        parse_part(text)
