"""Methods iterate over the sets of their arguments and state in sorted order."""

from __future__ import annotations

from collections import defaultdict
from string import ascii_lowercase
from typing import TYPE_CHECKING

from raftlog import Context, Machine, command, encode_call
from raftlog.extend import decode_result

if TYPE_CHECKING:
    from collections.abc import Set as AbstractSet


class Letters(Machine):
    seen: set[str]
    by_case: defaultdict[bool, set[str]]

    def __init__(self):
        self.seen, self.by_case = set(), defaultdict(set)

    @command
    def add(self, letters: AbstractSet[str]) -> list[str]:
        self.seen |= letters
        self.by_case[True].update(letters)
        sets = letters, self.seen, self.by_case[True], {"a"} | self.seen, self.seen.difference("?")
        orders = [*map("".join, sets), self.seen.pop()]
        self.seen = set()
        return orders


def test_arguments_attributes_and_results_of_operators_are_sorted():
    letters, body = Letters(), encode_call(Letters.add, set(ascii_lowercase))
    for _ in range(2):
        assert decode_result(Letters.add, letters.apply(body, Context())) == [*[ascii_lowercase] * 5, "a"]
