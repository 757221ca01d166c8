"""Runs the examples of docs/sql-drivers.md#django as a project, whose tests must leave its database alone."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.docs.pages import blocks
from tests.support.processes import initialise_cluster, run_program, running_node

SETTINGS = """
INSTALLED_APPS = ["shop"]
SECRET_KEY = "none"
USE_TZ = True
TIME_ZONE = "Europe/Berlin"
DEFAULT_AUTO_FIELD = "django.db.models.AutoField"
"""
MODELS = """
from django.db import models

class Account(models.Model):
    name = models.CharField(max_length=20, unique=True)
    balance = models.IntegerField()
    opened = models.DateTimeField()

class Entry(models.Model):
    account = models.ForeignKey(Account, models.CASCADE)
"""
WIDER = MODELS.replace("max_length=20", "max_length=30")
TESTS = """
from django.test import TestCase
from shop.models import Account

class Empty(TestCase):
    def test_it_is_another_database(self):
        assert not Account.objects.exists()
"""
FILL = """
from datetime import datetime, timezone
from shop.models import Account, Entry
new_year = datetime(2023, 12, 31, 23, 30, tzinfo=timezone.utc)
for name, balance in ("ann", 100), ("ben", 20):
    Entry.objects.create(account=Account.objects.create(name=name, balance=balance, opened=new_year))
"""
REPLACE = """
import django.db.backends.sqlite3.base as plain
from django.db import connection
for each in connection, plain.DatabaseWrapper({**connection.settings_dict, "NAME": ":memory:"}):
    cursor = each.cursor()
    cursor.execute("create table parent (id integer primary key)")
    cursor.execute("create table child (parent references parent on delete cascade)")
    for statement in "insert into parent", "insert into child", "replace into parent":
        cursor.execute(f"{statement} values (1)")
    assert cursor.execute("select * from child").fetchall() == []
"""
DISTURBED = """
from threading import Thread
from django.db import connection
attempts = []

def disturb():
    Account.objects.filter(name="ann").update(balance=100)
    connection.close()

def read_and_write(_):
    seen = Account.objects.get(name="ann").balance
    attempts.append(seen)
    if len(attempts) == 1:
        other = Thread(target=disturb)
        other.start()
        other.join()
    Account.objects.filter(name="ann").update(balance=seen - 10)

dbapi.run_transaction(transaction.atomic, read_and_write)
assert attempts == [90, 100], attempts
"""
LOOK = """
from shop.models import Account, Entry
assert list(Account.objects.order_by("name").values_list("balance", flat=True)) == [90, 30]
assert Account.objects.filter(opened__month=1, name__regex="^an+$").count() == 1
assert Entry.objects.count() == 2, "rebuilding a table keeps the rows that refer to it"
"""


@pytest.mark.medium
@pytest.mark.real
def test_the_examples_run_as_a_project(tmp_path: Path) -> None:
    settings, example = blocks("sql-drivers#django", "python")
    shop = tmp_path / "shop"
    shop.mkdir()
    (shop / "__init__.py").touch()
    (shop / "models.py").write_text(MODELS)
    (shop / "tests.py").write_text(TESTS)

    def manage(*command: str, text: str = "") -> str:
        done = run_program(
            [sys.executable, "-m", "django", *command],
            cwd=tmp_path,
            env={**os.environ, "DJANGO_SETTINGS_MODULE": "settings", "PYTHONPATH": str(tmp_path)},
            input=text,
        )
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    with running_node(tmp_path / "n1", "--machine", "statemachines.sql:Sql") as server:
        initialise_cluster(server)
        address = str(server.event("listening")["address"])
        (tmp_path / "settings.py").write_text(settings.replace('"demo-sql"', repr(address)) + SETTINGS)
        manage("makemigrations", "shop")
        manage("migrate")
        manage("shell", text=FILL)
        (shop / "models.py").write_text(WIDER)
        manage("makemigrations", "shop")
        manage("migrate")
        manage("shell", text=example + DISTURBED)
        manage("test")
        manage("shell", text=LOOK)
        assert "class ShopAccount(models.Model)" in manage("inspectdb")
        (tmp_path / "all.json").write_text(manage("dumpdata"))
        manage("flush", "--noinput")
        manage("loaddata", "all.json")
        manage("shell", text=LOOK)
        manage("shell", text=REPLACE)


TWO_DATABASES = """
import sys
import django
from django.conf import settings
from django.db import connections
from django.test.utils import setup_databases, teardown_databases

usual = {"ENGINE": "statemachines.sql.django", "HOST": sys.argv[1]}
settings.configure(DATABASES={"default": usual, "old": {**usual, "OPTIONS": {"machine": "archive"}}})
django.setup()

def fill():
    for alias in connections:
        connections[alias].cursor().execute(f"create table of_{alias} (a)")
    assert [connections[alias].introspection.table_names() for alias in connections] == [["of_default"], ["of_old"]]

fill()
old = connections["old"]
assert "--machine=archive" in old.client.settings_to_cmd_args_env(old.settings_dict, [])[0]
made = setup_databases(0, False, serialized_aliases=())
fill()
teardown_databases(made, 0)
"""


@pytest.mark.real
@pytest.mark.slow
@pytest.mark.raft_cluster(machine=["kv", "sql", "archive=sql"], nodes=1)
def test_two_databases_of_one_cluster_stay_two_also_in_tests(raft_cluster) -> None:
    subprocess.run([sys.executable, "-c", TWO_DATABASES, *raft_cluster.addresses], timeout=240, check=True)
