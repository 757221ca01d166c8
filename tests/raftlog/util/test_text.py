"""Reading text files in several encodings, and escaping text for terminals."""

import re
from io import BytesIO
from pathlib import Path

import pytest

from raftlog.util.text import NotText, decode_text, describe_error, printable, read_file, read_lines


@pytest.mark.parametrize(
    "text, shown",
    [
        ("Grüße 你好 👩‍👩‍👧 \u3000", "Grüße 你好 👩‍👩‍👧 \u3000"),
        ("\x1b[2Ja\nb\tc\r\x07\x7f\x9b", r"\x1b[2Ja\nb\tc\r\x07\x7f\x9b"),
        ("user\u202egnp.exe\u2028", r"user\u202egnp.exe\u2028"),
        ("caf\udce9", r"caf\udce9"),
    ],
)
def test_control_characters_are_escaped(text: str, shown: str) -> None:
    assert printable(text) == shown
    assert printable(text).encode()


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-32"])
@pytest.mark.parametrize("text", ["name = 'Zoë'\r\nx", "имя\r你一\n" * 2000, "", "\n"])
def test_a_file_is_read_as_it_was_saved(encoding: str, text: str) -> None:
    assert decode_text(text.encode(encoding)) == text
    assert "".join(read_lines(BytesIO(text.encode(encoding)))) == text


@pytest.mark.parametrize(
    "content, why, column",
    [
        (
            "a = 1\nname = 'Zoë'".encode("latin-1"),
            "line 2 has bytes that are not UTF-8 (0xeb): save it as UTF-8",
            11,
        ),
        (b"a = 1\0", "line 1 has a zero byte", 6),
        (b"a = 1\r\n\0\0", "line 2 has a zero byte", 1),
        (b"\xff\xfea", "line 1 has bytes that are not UTF-16 (0x61)", 1),
        ("\ufeffa\nb".encode("utf-16-be") + b"\xd8\0\0c", "line 2 has bytes that are not UTF-16", 2),
        ("a\nb".encode("utf-16-le"), "UTF-16 without a byte-order mark: save it as UTF-8", 2),
    ],
)
def test_undecodable_text_is_refused_with_its_place(content: bytes, why: str, column: int) -> None:
    for read in (decode_text, lambda content: list(read_lines(BytesIO(content)))):
        with pytest.raises(NotText, match=re.escape(why)) as refused:
            read(content)
        assert refused.value.column == column


def test_a_declared_encoding_yields_to_a_byte_order_mark() -> None:
    def read(content: bytes, encoding: str) -> str:
        return "".join(read_lines(BytesIO(content), encoding))

    assert read("Köln".encode("cp1252"), "cp1252") == "Köln"
    for written in ("utf-8-sig", "utf-16"):
        assert (
            read("Köln\n".encode(written), "cp1252") == read("Köln\n".encode(written), "utf-16") == "Köln\n"
        )
    assert read("魔\n".encode("gbk"), "gbk") == "魔\n", "which would also be UTF-8"
    with pytest.raises(LookupError):
        read(b"", "nothing")


def test_an_endless_file_is_refused() -> None:
    with pytest.raises(OSError, match="larger than 1048576 bytes"):
        read_file(Path("/dev/zero"))


class Silent(Exception):
    """An exception of somebody who never looked at its text."""

    def __str__(self) -> str:
        return self.reason  # type: ignore[attr-defined, no-any-return]


def test_an_exception_whose_text_fails_or_has_no_end_is_named():
    assert describe_error(ValueError("no")) == "ValueError: no"
    assert describe_error(Silent()) == "Silent: (its text cannot be shown: AttributeError)"
    assert describe_error(ValueError("x" * 10_000_000)).endswith("xxx... (10,000,000 characters)")
