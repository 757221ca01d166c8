"""Base classes for the store's results and events, which read a value as text or JSON."""

from typing import TYPE_CHECKING, Any, TypeVar, overload

import msgspec

T = TypeVar("T")


class ReadableValue:
    """A result with a value."""

    __slots__ = ()

    if TYPE_CHECKING:

        @property
        def value(self) -> bytes: ...

    @property
    def text(self) -> str:
        """The value as text. Raises UnicodeDecodeError if the value is not UTF-8."""
        return self.value.decode()

    @overload
    def json(self) -> Any: ...
    @overload
    def json(self, type: type[T]) -> T: ...
    def json(self, type: Any = Any) -> Any:
        """Parse the value as JSON, optionally into a type such as a dataclass. Raises ValueError.

        Example:
            stored = await client.call(KeyValue.get, "limits")
            limits = stored.json(dict[str, int])
        """
        return _parse(self.value, type)


class ReadableOrAbsent:
    """A result or event whose value is None if the key is absent."""

    __slots__ = ()

    if TYPE_CHECKING:

        @property
        def value(self) -> bytes | None: ...

    @property
    def text(self) -> str | None:
        """The value as text, or None without a value. Raises UnicodeDecodeError if the value is not UTF-8."""
        return None if self.value is None else self.value.decode()

    @overload
    def json(self) -> Any: ...
    @overload
    def json(self, type: type[T]) -> T | None: ...
    def json(self, type: Any = Any) -> Any:
        """Parse the value as JSON, optionally into a type. Return None without a value. Raises ValueError."""
        return None if self.value is None else _parse(self.value, type)


def _parse(value: bytes, type: Any) -> Any:
    # Editors on Windows begin a file with a byte order mark, and `raftlog kv put --file` stores it.
    value = value.removeprefix(b"\xef\xbb\xbf")
    if (validate := getattr(type, "model_validate_json", None)) is not None:  # a pydantic model
        return validate(value)
    return msgspec.json.decode(value, type=type)
