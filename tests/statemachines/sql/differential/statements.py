"""The schema and the random statements. Keys come from a small range, so that statements often collide."""

from random import Random
from typing import Any, NamedTuple

_TEAM = "(id integer primary key, name text not null unique, score not null default 0 check (score < 30))"
SCHEMA = f"""
    create table worker (id integer primary key, load integer not null);
    create table audit (id integer primary key autoincrement, note);
    create table job (id integer primary key, worker references worker deferrable initially deferred, data);
    create table team {_TEAM};
    create table member (id integer primary key, team references team on delete cascade on update cascade, age);
    create trigger leaves after delete on member begin insert into audit (note) values (old.id); end;
    create trigger guard before insert on member when new.age = 7 begin select raise(abort, 'no; not 7'); end;
    create view busy as select worker, count(*) as jobs from job group by worker;
    insert into worker values (1, 0), (2, 0), (3, 0), (4, 0), (5, 0), (6, 0);
"""
CONTENTS = (
    *(f"select * from {name} order by 1" for name in ("worker", "audit", "job", "team", "member")),
    "select name, sql from sqlite_schema where name not like 'raftlog%' order by name",
)
"""The queries that show the whole database."""

ADD_FAMILY = (
    "insert or ignore into team values (100, 'founders', 1)",
    "insert into member (team, age) values (100, 1)",
)
REBUILD = (
    f"create table {{copy}} {_TEAM}",
    "insert into {copy} select * from team",
    "drop table team",
    "alter table {copy} rename to team",
)
COPY_NAMES = ("team_new", "_alembic_tmp_team", "team__tmp__")
DROP_AND_CREATE = ("drop table team", f"create table team {_TEAM}")
REPAIR = "delete from job where worker not in (select id from worker)"

_INCREMENT = "update worker set load = load + ? where id = ?"
_RANKING = "select id from worker order by load % 7, id"
COUNTERS = (_INCREMENT, _INCREMENT, _INCREMENT, _RANKING, "select sum(load * id) from worker")
"""Writes whose results are alike in every state, so that validating a result hides no fault."""
READS = (
    _RANKING,
    "select * from worker where id = ?",
    "select * from team order by score desc, name",
    "select name, count(m.id) as size from team t left join member m on m.team = t.id group by 1 order by 2, 1",
    "select * from job order by id desc limit ?",
    "select * from busy order by 1",
    "select count(*), max(id) from audit",
    "select * from extra order by 1 limit 5",
    "values (?, 'it''s -- no comment; /* nor this */')",
    "select a.id, b.id, a.load from worker a, worker b order by a.load, 1, 2",
    "select a.id, b.id, b.load from worker a, worker b order by random()",
    "with pair as (select a.id x, b.id y, a.load from worker a, worker b) select * from pair order by y, x",
    "select missing from worker",
)
WRITES = (
    _INCREMENT,
    "update worker set load = load + 1 where id = ? returning load",
    "with chosen (id) as (values (?)) update worker set load = load + 1 where id in chosen",
    "insert into worker values (?, 0) on conflict do update set load = load + 1",
    "delete from worker where id = ? and id > 6",
    "insert into team (id, name) values (?, 'team ' || ?)",
    "insert or ignore into team (id, name) values (?, 'team ' || ?)",
    "replace into team values (?, 'team ' || ?, ?)",
    "update team set score = score + ? where id <= ?",
    "update team set id = ? where id = ?",
    "delete from team where id = ?",
    "insert into member (team, age) values (?, ?)",
    "insert into member (team, age) select id, ? from team order by id limit 2",
    "delete from member where age = ?",
    "insert into job (worker, data) values (?, :value)",
    "insert into job (worker) values (?) returning id",
    "delete from job where worker = ?",
    "insert into extra (n) values ('extra ' || ?)",
)
CONFLICT_CLAUSES = (
    "insert or rollback into team (id, name) values (?, 'team ' || ?)",
    "insert or fail into team (id, name) values (?, 'team ' || ?), (?, 'team ' || ?)",
)
SCHEMA_CHANGES = (
    "create table if not exists extra (id integer primary key, n)",
    "alter table extra add column note default 'none'",
    "drop table extra",
    "create index by_age on member (age)",
    "drop index if exists by_age",
    "create trigger hired after insert on job begin insert into audit (note) values (new.worker); end",
    "drop trigger hired",
)
SAVEPOINTS = (
    "savepoint a",
    "SAVEPOINT A",
    'savepoint "b c"',
    "release a",
    "release savepoint [b c]",
    "rollback to a",
    "rollback transaction to savepoint a",
    "rollback to 'b c'",
)
_VALUES = (None, -1, 2**63 - 1, 1.0, 2.5, "", "zwölf", b"\x00\xff")
_COMMENTS = (
    "/* commit; */ {0} {1}",
    "-- it's\n{0} {1}",
    "{0}/**/{1}",
    "{0} {1} /*route='a'*/",
    "{0} {1}; -- drop",
)


class Query(NamedTuple):
    """A statement with its parameters. A list of parameter rows stands for `executemany`."""

    sql: str
    parameters: tuple[Any, ...] | list[tuple[Any, ...]] = ()
    writes: bool = False
    """Whether the statement inserts, updates or deletes."""

    @property
    def is_many(self) -> bool:
        return isinstance(self.parameters, list)


def generate(random: Random, templates: tuple[str, ...], *, allow_many: bool = False) -> Query:
    """Return one of the templates with random parameters, and sometimes with a comment."""
    template = random.choice(templates)

    def row() -> tuple[Any, ...]:
        keys = tuple(random.randint(1, 8) for _ in range(template.count("?")))
        return (*keys, random.choice(_VALUES)) if ":value" in template else keys

    sql = commented(random, template.replace(":value", "?"))
    if allow_many and template in WRITES and "returning" not in template and random.random() < 0.08:
        return Query(sql, [row() for _ in range(3)], writes=True)
    return Query(sql, row(), writes=template in WRITES + CONFLICT_CLAUSES)


def commented(random: Random, sql: str) -> str:
    """Add a comment to a quarter of the statements."""
    verb, _, rest = sql.partition(" ")
    return random.choice(_COMMENTS).format(verb, rest) if random.random() < 0.25 else sql
