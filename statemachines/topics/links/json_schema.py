"""Validates rows against a JSON Schema, using the optional package jsonschema."""

from collections.abc import Callable
from typing import Any

import msgspec


class BadSchema(Exception):
    """A JSON Schema is invalid, or the package jsonschema is missing. The message gives the reason."""


def compile_row_check(schema: str) -> Callable[[Any], str | None]:
    """Compile a JSON Schema into a function that returns the reason why a row is invalid, or None for a valid row.

    Raises:
        BadSchema: the schema is invalid, or jsonschema is not installed. The returned function also raises this
            error for an unresolvable `$ref`.
    """
    try:
        import jsonschema
        import referencing.exceptions
    except ImportError:
        raise BadSchema("a JSON Schema needs the library jsonschema: pip install jsonschema") from None
    try:
        document = msgspec.json.decode(schema, type=dict[str, Any])
        kind = jsonschema.validators.validator_for(document, default=jsonschema.Draft202012Validator)
        kind.check_schema(document)
    except (ValueError, TypeError, AttributeError, RecursionError, jsonschema.SchemaError) as error:
        raise BadSchema(f"invalid JSON Schema: {str(error).splitlines()[0]}") from None
    validator = kind(document, registry=referencing.Registry())  # the default would fetch what a `$ref` names

    def why_invalid(row: Any) -> str | None:
        try:
            error = jsonschema.exceptions.best_match(validator.iter_errors(row))
        except RecursionError:
            return "it is nested too deep"
        except referencing.exceptions.Unresolvable as unknown:
            raise BadSchema(f"the JSON Schema refers to {unknown.ref}, which is not part of it") from None
        return None if error is None else f"{error.json_path[:200]}: {error.message[:300]}"

    return why_invalid
