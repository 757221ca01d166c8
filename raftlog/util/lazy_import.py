"""Lazy imports, which keep the command line fast to start: a package loads a module when one of its names is used."""

import sys
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from types import ModuleType


@contextmanager
def hide_package(package: str) -> Iterator[None]:
    """Make a package fail to import within the block, unless it is already loaded.

    This stops third-party libraries from importing slow optional dependencies.
    """
    if package in sys.modules:
        yield
        return
    sys.modules[package] = None  # type: ignore[assignment]
    try:
        yield
    finally:
        del sys.modules[package]


def exported_names(namespace: Mapping[str, object]) -> list[str]:
    """Return the `__all__` of a module that only imports its public names, without resolving lazy imports."""
    return sorted(
        name for name, value in namespace.items() if name[0] != "_" and type(value) is not ModuleType
    )
