"""Lets pydantic's `FutureDatetime`, `PastDate` and the like compare with the sandbox's clock.

Pydantic's compiled validators read the host's clock. A command that builds such a model would succeed at first, and
fail in a later replay.
"""

from collections.abc import Iterable
from datetime import UTC, datetime
from functools import partial
from typing import Any


def redirect_model_clocks(values: Iterable[object]) -> None:
    """Rebuild the validator of each pydantic class among these values that compares with the present."""
    classes: list[Any] = [
        each
        for each in {id(value): value for value in values if issubclass(type(value), type)}.values()
        if vars(each).get("__pydantic_complete__")
        and "'now_op'" in repr(vars(each).get("__pydantic_core_schema__"))
    ]
    for cls in classes:
        cls.__pydantic_complete__ = False  # or pydantic would reuse the validators that exist
    try:
        for cls in classes:
            from pydantic_core import SchemaValidator

            cls.__pydantic_validator__ = SchemaValidator(_with_python_clock(cls.__pydantic_core_schema__))
    finally:
        for cls in classes:
            cls.__pydantic_complete__ = True


def _with_python_clock(schema: Any) -> Any:
    """Return a copy of a core schema, in which a function makes each comparison with the present."""
    if type(schema) in (list, tuple):
        return type(schema)(map(_with_python_clock, schema))
    if type(schema) is not dict:
        return schema
    if schema.get("type") not in ("date", "datetime") or "now_op" not in schema:
        return {
            key: value if key == "default" else _with_python_clock(value) for key, value in schema.items()
        }
    check = {"type": "no-info", "function": partial(_compare, schema["type"], schema["now_op"])}
    inner = {key: value for key, value in schema.items() if key not in ("now_op", "ref")}
    reference = {"ref": schema["ref"]} if "ref" in schema else {}
    return {"type": "function-after", "function": check, "schema": inner, **reference}


def _compare(kind: str, wanted: str, value: Any) -> Any:
    from pydantic_core import PydanticKnownError

    now: Any = datetime.now(UTC).astimezone()
    if kind == "date":
        now = now.date()
    elif value.utcoffset() is None:
        now = now.replace(tzinfo=None)
    if value > now if wanted == "future" else value < now:
        return value
    raise PydanticKnownError(f"{kind}_{wanted}")  # type: ignore[arg-type]
