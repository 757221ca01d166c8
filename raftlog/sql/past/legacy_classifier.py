"""`LegacyStatement`: how commands classify statements below the feature level `RELEASE_0_4`.

These rules misread some comments, strings and names. Never fix them: logs must replay with identical results.
"""

import re
from collections.abc import Iterator
from functools import cached_property
from itertools import islice

from raftlog.sql.text.classifier import FIRST_WORDS, SqlStatement, pragma_setting
from raftlog.sql.text.sql_text import coarse_tokens
from raftlog.sql.text.tokenizer import Token

_FIRST_WORD = re.compile(r"(?:[\s;]|--[^\n]*|/\*.*?\*/)*+(\w*)", re.DOTALL)
_TRIGGER = re.compile(r"create\s+(?:temp\s+|temporary\s+)?trigger\b", re.IGNORECASE)
_WORD = re.compile(
    r"""(?:\s|--[^\n]*|/\*.*?(?:\*/|\Z))*+("(?:[^"]|"")*+"|`[^`]*`|\[[^]]*\]|'(?:[^']|'')*+'|\w+|[^\s\w])""",
    re.DOTALL,
)
_NEEDS_SINGLE_ROWS = re.compile(
    r"\s*(?:insert|update|delete|replace)\b.*(?:\breturning\b|[:@$])", re.IGNORECASE | re.DOTALL
)
_START = r"(?:\s|--[^\n]*\n|/\*.*?\*/)*"
_SCHEMA_CHANGE = re.compile(rf"{_START}(?:create|alter|drop)\b", re.IGNORECASE | re.DOTALL)
_REPLACES = re.compile(
    rf"{_START}(?:with\b.*?\b)?(?:replace\s+into|(?:insert|update)\s+or\s+replace)\b",
    re.IGNORECASE | re.DOTALL,
)
_REPLACED = re.compile(
    r"""\b(?:replace\s+into|update\s+or\s+replace)\s+("(?:[^"]|"")*"|`[^`]*`|\[[^]]*\]|\w+)""", re.IGNORECASE
)
_SAVEPOINT_STATEMENT = re.compile(
    r"""(?:\s|--[^\n]*\n|/\*.*?\*/)*
    (savepoint|release(?:\s+savepoint)?|rollback(?:\s+transaction)?\s+to(?:\s+savepoint)?)\s+
    ("(?:[^"]|"")*"|'(?:[^']|'')*'|`[^`]*`|\[[^]]*\]|\w+)[\s;]*\Z""",
    re.IGNORECASE | re.VERBOSE | re.DOTALL,
)
_SELECT = re.compile(r"(?:\s|--[^\n]*\n|/\*.*?\*/)*(?:select|values)\b", re.IGNORECASE | re.DOTALL)
_DEFER = re.compile(r"\s*pragma\s+defer_foreign_keys\s*[=(]\s*(on|1|yes|true)\b", re.IGNORECASE)


class LegacyStatement(SqlStatement):
    """A statement that is classified by regular expressions."""

    @staticmethod
    def split(script: str) -> Iterator[str]:
        start, previous_tokens = -1, ("", "")
        is_trigger = False
        for token in coarse_tokens(script):
            text = token[0]
            if start < 0:
                if text == ";":
                    continue
                start, is_trigger = token.start(), _TRIGGER.match(script, token.start()) is not None
            if text == ";" and (not is_trigger or previous_tokens == (";", "end")):
                yield script[start : token.end()]
                start = -1
            previous_tokens = previous_tokens[1], text.lower()
        if start >= 0:
            yield script[start:]

    def tokens(self, start: int = 0) -> Iterator[Token]:
        return coarse_tokens(self.sql, start)

    @cached_property
    def verb(self) -> str:
        match = _FIRST_WORD.match(self.sql)
        return match[1].lower() if match else ""

    @cached_property
    def words(self) -> tuple[str, ...]:
        tokens = (match[1] for match in islice(_WORD.finditer(self.sql), FIRST_WORDS))
        return tuple(
            token.lower() if token[0] not in "\"`['" else token[1:-1].lower()
            for token in tokens
            if token != ";"
        )

    @cached_property
    def table(self) -> str:
        is_rename = self.words[:1] == ("alter",) and self.words[-3:-1] == ("rename", "to")
        after = self.words[2:-3] if is_rename else self.words[2:]
        names = [word for word in after if word not in ("if", "not", "exists")]
        return names[2] if names[1:2] == ["."] else next(iter(names), "")

    @cached_property
    def pragma(self) -> tuple[str, str]:
        return pragma_setting(self.words[1:]) if self.words[:1] == ("pragma",) else ("", "")

    @property
    def is_select(self) -> bool:
        return bool(_SELECT.match(self.sql))

    @property
    def changes_schema(self) -> bool:
        return bool(_SCHEMA_CHANGE.match(self.sql))

    @property
    def defers_foreign_keys(self) -> bool:
        return bool(_DEFER.match(self.sql))

    @cached_property
    def replaces_rows(self) -> bool:
        return bool(_REPLACES.match(self.sql))

    @cached_property
    def needs_single_rows(self) -> bool:
        return bool(_NEEDS_SINGLE_ROWS.match(self.sql))

    @cached_property
    def has_returning(self) -> bool:
        return self.contains("returning")

    @cached_property
    def savepoint(self) -> tuple[str, str] | None:
        if (match := _SAVEPOINT_STATEMENT.match(self.sql)) is None:
            return None
        name = match[2]
        if name[0] in "\"'`":
            name = name[1:-1].replace(2 * name[0], name[0])
        return (match[1].split()[0].lower(), name.strip("[]").lower())

    def contains(self, *phrases: str) -> bool:
        pattern = "|".join(r"\s+".join(map(re.escape, phrase.split())) for phrase in phrases)
        return bool(re.search(rf"\b(?:{pattern})\b", self.sql, re.IGNORECASE))

    def mentions(self, *names: str) -> bool:
        return self.contains(*names)

    def calls(self, *functions: str) -> bool:
        return bool(re.search(rf"\b(?:{'|'.join(functions)})\W*\(", self.sql, re.IGNORECASE))

    def replaced_tables(self) -> list[tuple[str, str]]:
        return [(table, table.strip('"`[]').lower()) for table in _REPLACED.findall(self.sql)]
