"""A recursive type alias is rejected with its place and the reason."""

import sys
from types import ModuleType

import pytest

from raftlog import MachineRefused

ALIASES = [
    "Json = int | list['Json']",
    "Json = int | list['Other']\nOther = dict[str, 'Json']",
    "type Json = int | list[Json]",
    "type Json = int | list[Other]\ntype Other = dict[str, Json]",
]
USES = {
    "parameter 'x' of Notes.add": "class Notes(Machine):\n @command\n def add(self, x: Json) -> None: ...",
    "the result of Notes.add": "class Notes(Machine):\n @command\n def add(self) -> Json: ...",
    "attribute 'x' of Notes": "class Notes(Machine):\n x: Json = 0",
    "field 'x' of event Added": "class Added(Event):\n x: Json\nclass Notes(Machine, emits=[Added]): ...",
}


@pytest.mark.parametrize("alias", ALIASES)
@pytest.mark.parametrize("place", USES)
def test_the_message_names_the_cause(alias: str, place: str, monkeypatch: pytest.MonkeyPatch) -> None:
    module = ModuleType("notes")
    monkeypatch.setitem(sys.modules, "notes", module)
    with pytest.raises(MachineRefused, match=f"{place} uses a type alias that contains itself"):
        exec(f"from raftlog import Event, Machine, command\n{alias}\n{USES[place]}", vars(module))  # noqa: S102
