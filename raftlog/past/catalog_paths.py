"""The fields that calls had under a code for which the log has no history, as the members' catalog lists them."""

from collections.abc import Iterator
from contextlib import suppress
from typing import Any

from raftlog.machine.releases.command_catalog import decode_catalog
from raftlog.machine.values.codec import TYPE_KEY


def catalog_paths(catalog: bytes) -> set[str]:
    """Return the paths of the fields in a catalog. It has no names of parameters, and no queries."""

    def fields(shape: Any, path: str) -> Iterator[str]:
        for item in shape if isinstance(shape, list) else ():
            yield from fields(item, path)
        for name, inner in shape.items() if isinstance(shape, dict) else ():
            if name == TYPE_KEY and isinstance(inner, dict):
                yield from fields([*inner.values()], path)
            elif not str(name).startswith("$"):
                yield f"{path}.{name}"
                yield from fields(inner, f"{path}.{name}")

    with suppress(ValueError):  # the members have not agreed on a catalog
        return {
            path
            for name, shapes in decode_catalog(catalog).items()
            for position, shape in enumerate(shapes, 1)
            for path in (f"{name}/{position}", *fields(shape, f"{name}/{position}"))
        }
    return set()
