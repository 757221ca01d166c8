"""`CallNames`: decides whether the call that a fault names can ever reach a cluster."""

import re
from collections.abc import Iterable, Iterator
from http import HTTPMethod

from jepsen_like.util.suggestions import did_you_mean
from raftlog.machine.state_machine import StateMachine
from raftlog.machine.typed_machine import Machine, machine_methods

_SQL_CALLS = ("commit", "transact", "write lock")
_HTTP_METHODS = tuple(method.value for method in HTTPMethod)


class CallNames:
    """The names by which a fault can select the calls of one cluster.

    A test may name a method first, and deploy the code that adds the method later. So an unknown name is certain to be
    wrong only at the end of the test (`why_unknown`). Before that, `why_impossible` rejects only slips of the finger.
    """

    def __init__(
        self, machines: Iterable[type[StateMachine]], *, has_http: bool = False, requests: Iterable[str] = ()
    ) -> None:
        """`requests` are the names of the requests of the cluster's TCP front end."""
        self._machines = list(dict.fromkeys(machines))
        self._has_http = has_http
        self._names = [*_method_names(self._machines), *requests, *(_HTTP_METHODS if has_http else ())]

    def why_impossible(self, call: str) -> str:
        """Return why a call cannot match, whatever the test deploys later, or ""."""
        if "/" in call:
            return self._why_no_route(call)
        word = call.lower()
        if not any(word in _slips(name.lower()) for name in self._names):
            return ""
        is_in_other_class = word in map(str.lower, _method_names(_subclasses(Machine)))
        return "" if is_in_other_class else self.why_unknown(call)

    def why_unknown(self, call: str) -> str:
        """Return why a call matches nothing that the cluster serves now, or ""."""
        takes_bytes = not all(issubclass(machine, Machine) for machine in self._machines)
        if (
            takes_bytes
            or not call
            or "/" in call
            or call.lower() in map(str.lower, (*self._names, *_SQL_CALLS))
        ):
            return ""
        classes = " or ".join(machine.__name__ for machine in self._machines)
        return f"{call!r} is no method of {classes}{did_you_mean(call, self._names)}"

    def _why_no_route(self, call: str) -> str:
        if not self._has_http:
            return f"{call!r} is an HTTP request, and only real nodes with the option http=True serve HTTP"
        start = re.match(r"([A-Za-z]+) /", call)
        if start is None or any(method.endswith(start[1].upper()) for method in _HTTP_METHODS):
            return ""
        return f"{start[1]!r} is no HTTP method{did_you_mean(start[1], _HTTP_METHODS)}"


def _method_names(machines: Iterable[type[StateMachine]]) -> Iterator[str]:
    for machine in machines:
        if issubclass(machine, Machine):
            yield from (method.name for method in machine_methods(machine).values())


def _subclasses(machine: type[Machine]) -> Iterator[type[Machine]]:
    for subclass in machine.__subclasses__():
        yield subclass
        yield from _subclasses(subclass)


def _slips(name: str) -> Iterator[str]:
    """Yield a name with a letter doubled, two letters swapped, or an inner letter left out.

    Other small edits often give a real name, as `get_item` gives `set_item` and `get_items`.
    """
    for at, letter in enumerate(name):
        if letter.isalpha():
            yield name[:at] + letter + name[at:]
            yield name[:at] + name[at + 1 : at + 2] + letter + name[at + 2 :]
            if 0 < at < len(name) - 1:
                yield name[:at] + name[at + 1 :]
