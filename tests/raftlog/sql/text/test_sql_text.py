"""SQL text: splitting a script into statements, and comparing statements without their values."""

import sqlite3

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftlog.sql.text.sql_text import normalise
from raftlog.sql.text.tokenizer import statements

STATEMENTS = (
    "select 1;",
    "insert into \"a;b\" values ('it''s;', x'3b');", "drop table [;];", "select `;` /* ; */ -- ;\n from t;",
    "create temp trigger r after insert on t begin select case 1 when 1 then 2 end; delete from t; end;",
    "create table trigger (x);", "CREATE TRIGGER r AFTER INSERT ON t BEGIN SELECT 1; END;",
)  # fmt: skip
SEPARATORS = ("", " ", "\n", ";", "-- it's; one\n", "/* it's; \n */", "--\n", "/**/")


@pytest.mark.medium
@given(
    st.lists(st.tuples(st.sampled_from(SEPARATORS), st.sampled_from(STATEMENTS))), st.sampled_from(SEPARATORS)
)
def test_a_script_is_split_into_its_statements(parts, end):
    assert all(map(sqlite3.complete_statement, STATEMENTS))
    assert list(statements("".join(map("".join, parts)) + end)) == [each for _, each in parts]


@pytest.mark.medium
def test_unclosed_quotes_and_comments_take_linear_time():
    for opening in ("'", '"', "`", "[", "/*", "--", "(", ";"):
        script = "select 1" + opening * 200_000  # each opening must not look for its end anew
        assert next(statements(script)).startswith("select 1")
        assert normalise(script)


def test_statements_that_differ_only_in_values_are_normalised_alike():
    normalised = normalise(
        "select \"a1\", [2], x1 from t where x = 'it''s' and y = ?1 and z > 1.5e3 and b = x'00' -- 7"
    )
    assert normalised == normalise(
        "select \"a1\", [2], x1 from t where x = :x and y = 7 and z > @z and b = '' -- 7"
    )
    assert (
        normalised == 'select "a1", [2], x1 from t where x = null and y = null and z > null and b = null -- 7'
    )
