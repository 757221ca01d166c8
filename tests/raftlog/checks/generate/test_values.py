"""Generated arguments for models whose validators reject most values."""

from random import Random
from typing import Any, Self

import pytest
from pydantic import BaseModel, create_model, model_validator

from raftlog.checks.generate.calls import CallGenerator
from raftlog.checks.generate.values import KnownValues, ValueGenerator
from raftlog.machine.values.type_tree import type_tree
from tests.raftlog.machine.values.support import machine_for


class Codes(BaseModel):
    @model_validator(mode="after")
    def check_codes(self) -> Self:
        if any(code not in (None, "x,y,z") for _, code in self):
            raise ValueError("unknown code")
        return self


@pytest.mark.parametrize("field", [(str, "x,y,z"), (str | None, ...)])
def test_optional_fields_that_a_model_validator_rejects_are_cleared(field: Any) -> None:
    fields: dict[str, Any] = {f"code{number}": field for number in range(30)}
    kind = machine_for(create_model("Crystal", __base__=Codes, **fields))
    assert kind().check(CallGenerator(kind, Random(0)).generate()) is None


def test_a_failed_search_repeats_the_last_valid_call() -> None:
    is_rejecting = False

    class Rare(BaseModel):
        number: int

        @model_validator(mode="after")
        def check_number(self) -> Self:
            if is_rejecting:
                raise ValueError("no luck")
            return self

    calls = CallGenerator(machine_for(Rare), Random(0))
    first = calls.generate()
    is_rejecting = True
    assert calls.generate_call(calls.commands[0]) == first


def test_values_that_are_hard_to_find_are_reused() -> None:
    validations = 0

    class Rare(BaseModel):
        number: int

        @model_validator(mode="after")
        def check_number(self) -> Self:
            nonlocal validations
            validations += 1
            if validations % 500:
                raise ValueError("no luck")
            return self

    values = ValueGenerator(Random(0), KnownValues(machine_for(Rare)))
    numbers = {values.generate(type_tree(Rare)).number for _ in range(200)}
    assert len(numbers) > 1
    assert validations < 200 * 50
