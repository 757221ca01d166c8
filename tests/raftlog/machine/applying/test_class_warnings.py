"""Loading a class warns of the lines whose effect a snapshot would lose."""

import functools
import itertools
import linecache
from typing import ClassVar

import pytest

from raftlog import Machine, check_upgrade, command
from raftlog.checks.upgrade import UpgradeWarning
from raftlog.server import load_machine


def logged(method):
    @functools.wraps(method)
    def wrapper(*args):
        return method(*args)

    return wrapper


class Remembers:
    def remember(self, name: str) -> None:
        self._last = name


class Careless(Remembers, Machine):
    names: ClassVar[list[str]] = []
    ages: ClassVar[dict[str, int]] = {}
    ids = itertools.count()
    count = 0

    @command
    def add(self, name: str) -> None:
        self.names.append(name)
        Careless.ages[name] = 1
        self.count += next(self.ids)

    @logged
    @command
    def hidden(self) -> None: ...


class Careful(Machine):
    LIMITS: ClassVar[dict[str, int]] = {"a": 1}
    names: list[str]
    __size: int = 0

    def __init__(self) -> None:
        self.names = []

    @property
    def size(self) -> int:
        return self.__size

    @size.setter
    def size(self, size: int) -> None:
        self.__size = size

    @command
    @logged
    def add(self, name: str) -> None:
        self.names.append(name)
        self.size += self.LIMITS.get(name, self.LIMITS["a"])


def test_each_mistake_is_reported_with_its_line():
    with pytest.warns(RuntimeWarning) as caught:
        load_machine(f"{__name__}:Careless")
    found = {
        (str(each.message).partition(",")[0], linecache.getline(each.filename, each.lineno).strip())
        for each in caught
    }
    assert found == {
        ("Careless.names belongs to the class", "self.names.append(name)"),
        ("Careless.ages belongs to the class", "Careless.ages[name] = 1"),
        ("Careless.ids belongs to the class", "self.count += next(self.ids)"),
        ("Careless.count is set but not annotated in the class body", "self.count += next(self.ids)"),
        ("Careless._last is set but not annotated in the class body", "self._last = name"),
        ("clients cannot call Careless.hidden", "@logged"),
    }


def test_a_correct_class_gets_no_warning(recwarn):
    assert load_machine(f"{__name__}:Careful") is Careful
    assert not recwarn


class Shop(Machine):
    sold: int = 0

    @command
    def sell(self) -> None:
        self.sold += 1


class Forgetful(Machine, predecessor=Shop):
    name = "Shop"
    version = 2
    total: float = 0.0

    def migrate(self, old: Shop) -> None:
        pass

    @command
    def sell(self) -> None:
        self.total += 1


class Copying(Forgetful, predecessor=Shop):
    def migrate(self, old: Shop) -> None:
        self.total += old.sold


class Dropping(Forgetful, predecessor=Shop):
    def migrate(self, old: Shop) -> None:
        self.total = 0.0


def test_a_migration_that_may_forget_an_attribute_is_reported():
    text = "Shop.migrate mentions neither sold, whose values would be lost, nor the new total"
    with pytest.warns(RuntimeWarning, match=text) as caught:
        load_machine(f"{__name__}:Forgetful")
    assert [linecache.getline(each.filename, each.lineno).split()[:2] for each in caught] == [
        ["def", "migrate(self,"]
    ]
    with pytest.warns(UpgradeWarning, match=text):
        check_upgrade(Shop, Forgetful)


@pytest.mark.parametrize("name", ["Copying", "Dropping"])
def test_a_migration_that_mentions_either_attribute_gets_no_warning(name, recwarn):
    check_upgrade(Shop, load_machine(f"{__name__}:{name}"))
    assert not recwarn
