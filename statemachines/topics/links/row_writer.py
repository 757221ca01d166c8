"""`RowWriter`, which turns a parsed record into a SQL statement for a table, or rejects the record.

The functions below the class convert JSON values to column types. They reject a value rather than let SQLite round
it silently.
"""

import re
from collections.abc import Callable, Container, Iterable, Sequence
from contextlib import suppress
from decimal import Decimal
from enum import IntFlag
from functools import lru_cache
from typing import Any, NamedTuple

import msgspec

from statemachines.sql import Blob, Value, quoted
from statemachines.sql.link_commands import UNAVAILABLE
from statemachines.sql.links.columns import Column, TableColumns
from statemachines.sql.links.sinks import Rule
from statemachines.topics.links.changes import Change, RecordRejected
from statemachines.topics.links.connect_values import (
    LongNumber,
    Temporal,
    Unchanged,
    Undecodable,
    decode_untyped,
    parse_decimal,
    parse_float,
)
from statemachines.topics.links.debezium import Row, from_json

_ROW_ID = "rowid"
"""The only key field that a table without a primary key accepts."""
_UNRELATED_KEYS = (
    "the keys of the records differ from the primary keys of their rows: give the table the primary key that the "
    "records have as their key"
)
_INTEGERS = range(-(1 << 63), 1 << 63)
_AFFINITIES = (("INT", "integer"), *((part, "text") for part in ("CHAR", "CLOB", "TEXT")), ("BLOB", ""))
"""SQLite's type affinity rules in order: a substring of the declared type, and the affinity ("" for any)."""
_AFFINITIES += tuple((part, "real") for part in ("REAL", "FLOA", "DOUB"))

_NAME = r'"(?:[^"]|"")*"'
_GENERATED = re.compile(rf"create table {_NAME} \((?:{_NAME}|, |primary key \(|\))*", re.IGNORECASE)
"""Matches the definition of a table that a link has created: it has no types and no other constraints."""
_NUMBER = re.compile(r"\s*[+-]?(?:\d+(?:\.\d*)?|\.\d+)(?:e[+-]?\d+)?\s*", re.ASCII | re.IGNORECASE)
"""Matches the text that SQLite converts to a number in a column of numeric affinity."""
_decode = msgspec.json.Decoder(float_hook=parse_float).decode
_encode = msgspec.json.Encoder(enc_hook=lambda number: msgspec.Raw(number.text)).encode
"""A JSON encoder that writes each `LongNumber` with all its digits."""


class KeyUse(IntFlag):
    """How the keys of a topic's records have named their rows so far. The values are stored."""

    PLAIN = 1
    """The key `"a"` or `1` is that text, with any quotes."""
    JSON = 2
    """The key `"a"` is the text a, and the key `1` is a number."""
    UNRELATED = 4
    """A record's key has named another row than its value did."""


class NeedsAlteration(Exception):
    """The table or a column is missing. The record can be written after `statement` has run."""

    def __init__(self, statement: str) -> None:
        super().__init__(statement)
        self.statement = statement


class RowStatement(NamedTuple):
    """The SQL statement and parameters that apply one record to a table."""

    sql: str
    values: list[Value]
    rule: Rule = Rule()


class RowWriter:
    """Builds the statements that apply changes to a table. Create a new writer when the table's definition changes."""

    def __init__(
        self,
        name: str,
        table: TableColumns | None,
        *,
        create: bool,
        check: Callable[[Row], str | None] | None,
        key_use: int = 0,
    ) -> None:
        """Create a writer. `table` is None for a missing table. `check` returns why a row is invalid, or None."""
        self._name = quoted(name)
        self._table = table
        self._create = create
        self._check = check
        self.key_use = KeyUse(key_use)
        columns = table.columns if table else []
        self._columns = {column.name.lower(): (column, _affinity(column.type)) for column in columns}
        self._keys = tuple(table.keys) if table else ()
        self._upsert = lru_cache(256)(self._make_upsert)
        self._eviction = lru_cache(256)(self._make_eviction)
        definition = table.definition if table else ""
        self.owns_table = create and bool(_GENERATED.fullmatch(definition))
        """Whether the link created the table, and may therefore change its primary key."""
        self_reference = rf"""\breferences\s*["'`\[]?{re.escape(name)}\b"""
        self.refers_to_itself = bool(re.search(self_reference, definition, re.IGNORECASE))

    @property
    def columns(self) -> Container[str]:
        """The names of the table's columns, in lower case."""
        return self._columns

    def has_key(self, names: Sequence[str]) -> bool:
        """Return whether the table identifies its rows by exactly these fields of a key."""
        return set(map(str.lower, names)) == set(map(str.lower, self._keys or [_ROW_ID]))

    def statement(self, change: Change) -> RowStatement | None:
        """Return the statement for a change, or None if there is nothing to do.

        Raises:
            RecordRejected: the change does not fit the table.
            NeedsAlteration: the table or a column must be created first.
        """
        row = change.row
        if self._check and change.json_row is not None and (reason := self._check(change.json_row)):
            raise RecordRejected(f"the JSON Schema refuses it: {reason}")
        if self._table is None:
            if row is None:
                return None
            raise NeedsAlteration(self.definition(change))
        if change.op == "t":
            return RowStatement(f"delete from {self._name}", [])
        if self.owns_table and self._keys == (_ROW_ID,) and _is_keyless(change):
            raise RecordRejected(
                "the column rowid is the table's primary key, but not the source's: drop the table"
            )
        # Find the primary key. Deletions and updates need a key that identifies exactly one row.
        values = {} if row is None else self._values(row, change)
        key, *alternatives = self._identify(change, values) or [{}]
        if not key and (row is None or change.op == "u"):
            names = ", ".join(self._keys) or _ROW_ID
            raise RecordRejected(
                f"it changes or deletes a row, and does not say which: its key needs {names}"
            )
        if None in key.values() and (row is None or change.op == "u"):
            raise RecordRejected("its primary key has a null, which does not identify one row")
        if row is None:
            return self._delete(change, key, alternatives)
        if change.old:
            old_key = {}
            with suppress(RecordRejected):
                old_key = self._values(_only(change.old, self._keys), change)
            if any(value not in (None, key.get(name)) for name, value in old_key.items()):
                if self.has_key(change.key_names):
                    raise RecordRejected("it changes the table's primary key: send a delete and an insert")
                raise RecordRejected(f"it changes the table's primary key, and {_UNRELATED_KEYS}")
        if unchanged := [name for name, value in row.items() if isinstance(value, Unchanged)]:
            return self._update(values, key, unchanged[0])
        # Everything else is an upsert, which may first have to evict stale rows with the same unique values.
        values |= key
        rule = Rule()
        fingerprints = change.hints.unique_fingerprints
        if key and (change.hints.unique or fingerprints) and self.has_key(change.key_names):
            unique = tuple(tuple(index.items()) for index in change.hints.unique)
            rule = Rule(
                eviction=self._eviction(tuple(values), tuple(key), unique),
                fingerprints=fingerprints,
                insert=self._upsert(tuple(values), ()) if fingerprints else "",
            )
        return RowStatement(self._upsert(tuple(values), tuple(key)), list(values.values()), rule)

    def definition(self, change: Change) -> str:
        """Return a `create table` statement that fits the change. Columns get no types, so values are not converted."""
        row, fields = change.row or {}, change.key_fields
        keys = list(fields) if fields is not None else [] if change.key is None else ["key"]
        keys = [] if keys == [_ROW_ID] and (_ROW_ID not in row or _is_keyless(change)) else keys
        names = [name for name in keys if name.lower() not in map(str.lower, row)] + list(row)
        if not names:
            raise RecordRejected("it has no fields of which to make a table")
        return f"create table {self._name} ({_listed(names)}{f', primary key ({_listed(keys)})' if keys else ''})"

    def _delete(
        self, change: Change, key: dict[str, Value], alternatives: list[dict[str, Value]]
    ) -> RowStatement:
        """Build the statement that deletes the row with `key`, or else the row with the alternative key."""
        if KeyUse.UNRELATED in self.key_use and not change.old:
            raise RecordRejected(f"it does not say which row it deletes, because {_UNRELATED_KEYS}")
        condition, values = _matching(key), list(key.values())
        if alternatives:
            (name,) = map(quoted, key)
            condition = f"{name} is coalesce((select {name} from {self._name} where {condition}), ?)"
            values += alternatives[0].values()
        return RowStatement(f"delete from {self._name} where {condition}", values)

    def _update(self, values: dict[str, Value], key: dict[str, Value], unchanged: str) -> RowStatement:
        """Build the statement that keeps the stored values of columns which the record leaves out."""
        reason = f"the record leaves out the unchanged value of {unchanged[:100]}, and the table does not have the row"
        if not key:
            raise RecordRejected(reason)
        changed = {name: value for name, value in values.items() if name not in key} or key
        assignments = ", ".join(f"{quoted(name)} = ?" for name in changed)
        sql = f"update {self._name} set {assignments} where {_matching(key)}"
        return RowStatement(sql, [*changed.values(), *key.values()], Rule(if_missing=reason))

    def _values(self, row: Row, change: Change) -> dict[str, Value]:
        """Convert the fields of a row to SQL values, keyed by the table's spelling of the column names."""
        values = {}
        for name, value in row.items():
            if (column_and_affinity := self._columns.get(name.lower())) is None:
                if self._create:
                    raise NeedsAlteration(f"alter table {self._name} add column {quoted(name)}")
                raise RecordRejected(f"the table has no column {name[:100]!r}")
            column, affinity = column_and_affinity
            if not (column.is_generated or isinstance(value, Unchanged)):
                decoded = _decode_for(column, value, change) if change.table else value
                if change.is_from_link and isinstance(decoded, LongNumber):
                    decoded = float(decoded)  # the source has exactly this float
                if decoded == UNAVAILABLE and (change.hints.unavailable or not change.is_from_link):
                    raise RecordRejected(f"the value of {column.name} was too long for the record")
                values[column.name] = _convert(decoded, column, affinity)
        return values

    def _identify(self, change: Change, values: dict[str, Value]) -> list[dict[str, Value]]:
        """Return the primary key of the row that a record or a tombstone is about, or [] if it names no row.

        A row that has its primary key shows how the producer writes keys, and a key that comes alone is read in the
        same way. Unless the rows have shown exactly one way, the result has both readings, the plain one first.
        """
        if change.row is None:
            values = self._values(_only(change.old or {}, self._keys), change)
        own = {name: values[name] for name in self._keys if name in values}
        if own and len(own) == len(self._keys):
            if not change.is_from_link:
                with suppress(RecordRejected):  # a tombstone with this key is rejected too
                    if readings := self._read_key(change, {}):
                        self.key_use |= next(
                            (use for use in readings if readings[use] == own), KeyUse.UNRELATED
                        )
            return [own]
        readings = self._read_key(change, own)
        uses = [use for use in readings if use in self.key_use] or list(readings)
        if uses and change.row is not None:
            self.key_use |= uses[0]
        return [readings[use] for use in uses]

    def _read_key(self, change: Change, own: dict[str, Value]) -> dict[KeyUse, dict[str, Value]]:
        """Return each primary key that a record's key can stand for. `own` has the parts that the row gives."""
        key, fields = change.key, change.key_fields
        if not self._keys:
            row_id = self._table and self._table.row_id
            if fields is not None and list(fields) == [_ROW_ID]:
                if not row_id:
                    raise RecordRejected(
                        "the table has the columns rowid, _rowid_ and oid, which hide the ids of its rows"
                    )
                number = _convert(fields[_ROW_ID], Column(_ROW_ID, "integer", True, False), "integer")
                return {KeyUse.PLAIN: {row_id: number}}
            return {}
        if fields is None and key is not None and len(self._keys) == 1:
            (name,) = self._keys
            plain = self._values({name: _scalar_key(key, self._columns[name.lower()][1])}, change)
            with suppress(ValueError, ArithmeticError, RecursionError, RecordRejected):
                if (decoded := self._values({name: _decode(key)}, change)) not in (plain, {name: None}):
                    return {KeyUse.PLAIN: plain, KeyUse.JSON: decoded}
            return {KeyUse.PLAIN: plain}
        key_values = self._values(_only(fields or {}, self._keys), change) | own
        return {KeyUse.PLAIN: key_values} if len(key_values) == len(self._keys) else {}

    def _make_upsert(self, names: tuple[str, ...], keys: tuple[str, ...]) -> str:
        if not names:
            return f"insert into {self._name} default values"
        insert = f"insert into {self._name} ({_listed(names)}) values ({', '.join('?' * len(names))})"
        if not keys:
            return insert
        # A record is the whole row: columns that it lacks get their defaults. Unlike `replace`, this cascades nothing.
        others = [
            column.name for column, _ in self._columns.values() if not (column.is_key or column.is_generated)
        ]
        changes = ", ".join(f"{name} = excluded.{name}" for name in map(quoted, others))
        return f"{insert} on conflict ({_listed(keys)}) do {f'update set {changes}' if others else 'nothing'}"

    def _make_eviction(
        self, names: tuple[str, ...], keys: tuple[str, ...], unique: tuple[tuple[tuple[str, str], ...], ...]
    ) -> str:
        """Build the statement that deletes other rows with values that are unique in the source.

        Such a row is stale, and a later record rewrites or deletes it. That happens during a new snapshot, and when
        compaction has removed the change that freed the value.
        """
        new = {name.lower(): f"(select c{at} from raftlog_new)" for at, name in enumerate(names)}
        conflicts = [
            " and ".join(
                f"{quoted(name)} = {new[name.lower()]} collate {quoted(collation)}"
                for name, collation in index
            )
            for index in unique
            if index and all(name.lower() in new for name, _ in index)
        ]
        if not conflicts:
            return ""
        columns = ", ".join(f"? as c{at}" for at in range(len(names)))
        is_same_row = " and ".join(f"{quoted(name)} is {new[name.lower()]}" for name in keys)
        return (
            f"with raftlog_new as (select {columns}) "
            f"delete from {self._name} where ({' or '.join(conflicts)}) and not ({is_same_row})"
        )


def _is_keyless(change: Change) -> bool:
    """Return whether a link's record has a row id as its key, and also a column `rowid`."""
    row, key = change.row or {}, change.key_fields or {}
    if not (change.is_from_link and _ROW_ID in row and _ROW_ID in key):
        return False
    return change.hints.is_keyless or row[_ROW_ID] != key[_ROW_ID]  # a stored record may have no hint


def _scalar_key(key: bytes, affinity: str) -> object:
    try:
        return _decode(key) if affinity in ("integer", "real") else key.decode()
    except ValueError, ArithmeticError, RecursionError:
        if affinity:
            raise RecordRejected(f"its key is no {affinity}") from None
        return Blob(key)


def _decode_for(column: Column, value: Any, change: Change) -> object:
    """Decode what only the column's declared type tells about a value from Debezium."""
    if isinstance(value, str) and column.type.upper().startswith(("NUMERIC", "DEC")):
        with suppress(ValueError, ArithmeticError):
            return parse_decimal(value)  # decimal.handling.mode=string; SQLite would round it silently
    return decode_untyped(value, column.type) if change.is_untyped else value


def _convert_decimal(number: Decimal, column: Column, affinity: str) -> Value:
    """Return a decimal in a form that keeps all its digits."""
    if affinity == "text":
        return format(number, "f")
    if affinity != "real" and _INTEGERS.start <= number < _INTEGERS.stop and number == int(number):
        return int(number)
    if Decimal(repr(float(number))) == number:
        return float(number)
    if column.type.upper() in ("", "BLOB"):  # any other column converts such text to a float
        return format(number, "f")
    raise RecordRejected(
        f"{column.name} is of the type {column.type}, which would round {number}: "
        "declare it as text for decimals and strings, or without a type"
    )


def _as_decimal(value: object, column: Column, affinity: str) -> object:
    """Return a `Decimal` for a JSON number or a string that the column could round. Other values stay as they are."""
    declared = column.type.upper()
    is_numeric = not affinity and declared not in ("", "ANY") and "BLOB" not in declared
    match value:
        case LongNumber() if affinity in ("text", "real") or (
            affinity != "integer" and not is_numeric and value.is_printed_float
        ):
            return float(value)
        case LongNumber():
            text = value.text
        case str() if is_numeric and _NUMBER.fullmatch(value):
            text = value
        case _:
            return value
    try:
        return parse_decimal(text)
    except ValueError, ArithmeticError:
        raise RecordRejected(f"{column.name} has a number that is out of range") from None


def _convert(value: Any, column: Column, affinity: str) -> Value:
    """Convert a decoded value for a column."""
    if isinstance(value, Undecodable):
        raise RecordRejected(f"{column.name} {value.reason}")
    value = _as_decimal(value, column, affinity)
    if isinstance(value, Decimal):
        value = _convert_decimal(value, column, affinity)
    elif isinstance(value, Temporal):
        value = value.number if affinity in ("integer", "real") else value.text
    elif isinstance(value, dict | list):
        try:
            plain = from_json(value)
        except ValueError:
            raise RecordRejected(f"{column.name} is not in base64") from None
        value = _encode(value).decode() if plain is value else plain
    match value:
        case None:
            return None
        case str():
            fits = affinity in ("", "text")
        case int():
            if value not in _INTEGERS:
                raise RecordRejected(f"{column.name} has more than 64 bits")
            fits, value = affinity != "text", int(value)
        case float():
            fits = affinity in ("", "real") or (affinity == "integer" and value.is_integer())
        case _:
            fits = not affinity
    if not fits:
        shown = "bytes" if isinstance(value, Blob) else repr(value)[:100]
        raise RecordRejected(f"{column.name} is of the type {column.type}, and cannot take {shown}")
    converted: Value = value
    return converted


def _affinity(declared: str) -> str:
    return next((affinity for part, affinity in _AFFINITIES if part in declared.upper()), "")


def _only(row: Row, names: Iterable[str]) -> Row:
    wanted = {name.lower() for name in names}
    return {name: value for name, value in row.items() if name.lower() in wanted}


def _matching(key: Iterable[str]) -> str:
    return " and ".join(f"{quoted(name)} is ?" for name in key)


def _listed(names: Iterable[str]) -> str:
    return ", ".join(map(quoted, names))
