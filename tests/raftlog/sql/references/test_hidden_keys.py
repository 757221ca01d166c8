"""`without_keys` removes whole foreign keys, and nothing else."""

import pytest

from raftlog.sql.references.hidden_keys import without_keys


@pytest.mark.parametrize(
    "columns, key",
    [
        ("a {} not null", "references p"),
        ("a {} default 1", 'REFERENCES/* ) */"P"([a)]) ON UPDATE NO ACTION on delete set default'),
        ("a references q, b {0}, c {0}", "references 'p' match full not deferrable"),
        ("a, b, constraint k {}", "foreign key(a,b)references p(a,b) deferrable initially deferred"),
        ("preferences p default ' references p ', [references] p {}", "references `p`"),
    ],
)
def test_a_key_becomes_a_constraint_without_effect(columns, key):
    definition = f"create table t ({columns})"
    assert without_keys(definition.format(key), {"p"}) == definition.format("check (1)")
