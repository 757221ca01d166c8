"""A simulated library that computes fees. A helper runs old code with the version that its host has now."""

from contextvars import ContextVar

from msgspec.structs import replace

from raftlog.core.deployment import Code

FIRST_VERSION, HARMLESS_VERSION, DEARER_VERSION = "1.0", "1.1", "2.0"
LIBRARY: ContextVar[str] = ContextVar("library", default=FIRST_VERSION)
"""The version that the running process has imported."""
_NAME = "fees"


def with_surcharge(fee: int) -> int:
    return fee + 10 if LIBRARY.get() == DEARER_VERSION else fee


def with_library(code: Code, version: str) -> Code:
    """Return the identity that a node with this version gives a class. A ready-made class has no environment."""
    return replace(code, environment=((_NAME, version),)) if code.id else code


def library_of(code: Code) -> str:
    """Return the version that a code names. The library changes only once the logs name it."""
    return dict(code.environment or ()).get(_NAME, FIRST_VERSION)
