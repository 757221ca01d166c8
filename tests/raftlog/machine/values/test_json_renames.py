"""The former names of renamed fields in JSON input."""

from typing import Annotated

import pydantic
import pytest

from raftlog import RenamedFrom
from raftlog.machine.as_json.json_form import form_of
from raftlog.machine.values.json_renames import without_former_keys
from raftlog.machine.values.validation import InvalidValue


@pytest.mark.parametrize("empty", [0, "", None, []])
def test_an_empty_value_under_one_name_conflicts_with_a_value_under_another_name(empty: object) -> None:
    for data in ({"cost": empty, "price": 5}, {"cost": 5, "price": empty}):
        with pytest.raises(InvalidValue, match="differs from cost"):
            without_former_keys(data, {"price": "cost"})


class Line(pydantic.BaseModel):
    cost: Annotated[int, RenamedFrom("price")] = pydantic.Field(0, alias="unitCost")


def test_a_former_alias_does_not_turn_into_the_default() -> None:
    read = form_of(Line).read
    with pytest.raises(InvalidValue, match="may be a former name of unitCost"):
        read({"unitPrice": 5})
    assert [read(data).cost for data in ({}, {"price": 5}, {"unitCost": 5, "other": 1})] == [0, 5, 5]
