"""A command that reaches outside fails and changes nothing, on a node and on a plain instance."""
# ruff: noqa: S102, T201

import asyncio
import gc
import importlib
import logging
import os
import shutil
import socket
import sqlite3
import tempfile
import threading
import time
import urllib.request
import uuid
import warnings
from concurrent import interpreters
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from types import SimpleNamespace

import pytest

from raftlog.machine.sandbox.calls import OutsideEffect
from tests.raftlog.machine.sandbox.support import NOW, Host, Runner, on_plain_instance

EFFECTS = {
    "open()": lambda at: open(at.folder / "new", "w"),  # noqa: SIM115
    "open() ": lambda at: open(at.file, mode="r+b"),  # noqa: SIM115
    "write_text()": lambda at: at.file.write_text("changed"),
    "touch()": lambda at: (at.folder / "new").touch(),
    "os.remove()": lambda at: os.remove(at.file),
    "os.makedirs()": lambda at: os.makedirs(at.folder / "a" / "b"),
    "os.rename()": lambda at: os.rename(at.file, at.folder / "new"),
    "shutil.copy()": lambda at: shutil.copy(at.file, at.folder / "new"),
    "tempfile.mkstemp()": lambda at: tempfile.mkstemp(dir=at.folder),
    "sqlite3.connect()": lambda at: sqlite3.connect(at.folder / "new"),
    "socket.socket()": lambda at: socket.socket(),
    "socket.create_connection()": lambda at: socket.create_connection(at.listener.getsockname()),
    "socket.sendall()": lambda at: at.connected.sendall(b"x"),
    "OpenerDirector.open()": lambda at: at.opener.open(
        f"http://127.0.0.1:{at.listener.getsockname()[1]}", timeout=1
    ),
    "os.posix_spawnp()": lambda at: os.posix_spawnp("touch", ["touch", at.folder / "new"], {}),
    "os.system()": lambda at: os.system("true"),
    "Thread.start()": lambda at: threading.Thread(target=int).start(),
    "ThreadPoolExecutor.submit()": lambda at: at.pool.submit(int),
    "TextIOWrapper.write()": lambda at: print("line", file=at.text, flush=True),
    "BufferedWriter.write()": lambda at: at.text.buffer.write(b"line"),
    "Interpreter.exec()": lambda at: interpreters.get_current().exec("pass"),
    "input()": lambda at: input(),
}


@pytest.fixture
def at(tmp_path):
    (file := tmp_path / "file").write_text("data")
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with (
        socket.create_server(("127.0.0.1", 0)) as listener,
        socket.create_connection(listener.getsockname()) as connected,
        ThreadPoolExecutor(1) as pool,
        file.open("a") as text,
    ):
        pool.submit(int).result()
        yield SimpleNamespace(
            folder=tmp_path,
            file=file,
            listener=listener,
            connected=connected,
            pool=pool,
            text=text,
            opener=opener,
        )


@pytest.mark.parametrize("name", EFFECTS)
def test_an_effect_fails_the_command_and_names_the_line(name, at):
    effect, host, plain = EFFECTS[name], Host(), Runner()
    error = host.command(lambda: effect(at))
    assert isinstance(error, OutsideEffect)
    place, _, call = str(error).partition(": a command must not")[0].partition(" uses ")
    assert place == f"<lambda> (test_effects.py, line {effect.__code__.co_firstlineno})"
    assert call.endswith(name.strip())
    assert "handler" in str(error)
    with pytest.raises(OutsideEffect) as rejected:
        on_plain_instance(lambda: effect(at), machine=plain)
    assert str(rejected.value) == str(error)
    assert host.applier.machine.runs == plain.runs == 0
    assert [(file.name, file.read_text()) for file in at.folder.iterdir()] == [("file", "data")]


def test_a_command_cannot_swallow_a_rejection_but_a_library_can(at):
    def notify():
        with suppress(Exception):
            socket.socket()

    library = {"__name__": "library", "__file__": "/vendor/library.py", "socket": socket}
    exec("def has_network():\n  try: socket.socket()\n  except Exception: return False", library)
    host = Host()
    swallowed, probed, later = host.entry(notify, library["has_network"], lambda: 1)
    assert isinstance(swallowed, OutsideEffect)
    assert (probed, later, host.applier.machine.runs) == (False, 1, 2)


def test_reading_printing_logging_and_importing_work(at, capsys, monkeypatch):
    def work():
        print("shown")
        logger.error("logged")
        warnings.warn("warned", stacklevel=1)
        module = importlib.import_module("imported_late")
        with open(os.devnull, "w") as null, closing(sqlite3.connect(":memory:")) as memory:
            null.write("x")
            memory.execute("create table t(x)")
        return (
            at.file.read_text(),
            os.environ["COLOR"],
            module.AT > NOW / 1e6,
            asyncio.run(asyncio.sleep(0.001, 3)),
        )

    (at.folder / "imported_late.py").write_text(
        "import socket, time\nsocket.socket().close()\nAT = time.time()"
    )
    monkeypatch.syspath_prepend(at.folder)
    monkeypatch.setenv("COLOR", "red")
    logger = logging.Logger("own")  # noqa: LOG001
    logger.addHandler(handler := logging.FileHandler(at.folder / "log", delay=True))
    with closing(handler), pytest.warns(UserWarning, match="warned"):
        assert Host().command(work) == ("data", "red", True, 3)
    assert (capsys.readouterr().out, (at.folder / "log").read_text()) == ("shown\n", "logged\n")


def test_a_database_file_can_only_be_read(tmp_path):
    def run(statement):
        with closing(sqlite3.connect(tmp_path / "rates")) as database, database:
            return database.execute(statement).fetchall()

    run("create table rates as select 7")
    assert isinstance(Host().command(lambda: run("delete from rates")), sqlite3.OperationalError)
    assert Host().command(lambda: run("select * from rates")) == [(7,)]


def test_a_finalizer_is_no_part_of_the_command(at):
    class Temporary:
        def __del__(self):
            uuid.uuid4()
            at.file.unlink()

    garbage = [Temporary()]
    assert Host().command(lambda: (garbage.clear(), gc.collect(0), uuid.uuid4())[2]) == Host().command(
        uuid.uuid4
    )
    assert not at.file.exists()


def test_other_threads_notice_nothing(at):
    def elsewhere():
        in_command.wait()
        at.file.write_text(f"{time.time()}")
        done.set()

    in_command, done = threading.Event(), threading.Event()
    (thread := threading.Thread(target=elsewhere)).start()
    assert Host().command(lambda: in_command.set() or done.wait())
    thread.join()
    assert float(at.file.read_text()) > NOW / 1e6 + 1e6


def test_a_query_may_reach_outside(at):
    assert Host().query(lambda: at.file.write_text("x")) == 1
