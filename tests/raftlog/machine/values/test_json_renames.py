"""The former names of renamed fields in JSON input."""

import pytest

from raftlog.machine.values.json_renames import without_former_keys
from raftlog.machine.values.validation import InvalidValue


@pytest.mark.parametrize("empty", [0, "", None, []])
def test_an_empty_value_under_one_name_conflicts_with_a_value_under_another_name(empty: object) -> None:
    for data in ({"cost": empty, "price": 5}, {"cost": 5, "price": empty}):
        with pytest.raises(InvalidValue, match="differs from cost"):
            without_former_keys(data, {"price": "cost"})
