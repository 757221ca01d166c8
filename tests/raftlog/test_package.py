"""The package `raftlog`: it imports no gRPC at first, exports its names, and has the installed version."""

import importlib.metadata
import sys

import pytest

import raftlog
from raftlog import extend
from raftlog.cli.exit_codes import Exit
from raftlog.node.membership.removal import EXIT_CODE
from tests.support import ROOT
from tests.support.processes import program_output


def modules_after(statement: str) -> set[str]:
    """The names of all modules a fresh interpreter has loaded after `statement`."""
    script = f"import sys\n{statement}\nprint('\\n'.join(sys.modules))"
    return set(program_output([sys.executable, "-c", script]).split())


@pytest.mark.medium
@pytest.mark.parametrize(
    "statement, needless",
    [
        (
            "from raftlog import Machine, command",
            "grpc uvloop google raftlog.client socket importlib.abc",
        ),
        ("import raftlog; raftlog.Client, raftlog.BlockingClient", "grpc raftlog.storage"),
        (
            "import raftlog.cli.app, statemachines.kv.cli",
            "rich raftlog.storage raftlog.node raftlog.admin raftlog.admin importlib.metadata",
        ),
        (
            "import raftlog.cli.commands.serve, raftlog.server.http_listener",
            "rich aiohttp cryptography raftlog.client.client raftlog.past.mistyped_fields",
        ),
        ("import raftlog.cli.commands.develop.cluster", "raftlog.node.replica raftlog.client.client"),
        ("from raftlog.cli import app; app.run(['--help'])", "asyncio msgspec raftlog.machine statemachines"),
    ],
)
def test_only_what_is_used_is_imported(statement: str, needless: str) -> None:
    assert not modules_after(statement) & {*needless.split(), "sqlite3", "raftlog.checks"}


def test_every_public_name_is_there() -> None:
    for module in (raftlog, extend):
        assert [name for name in module.__all__ if name not in dir(module) or not hasattr(module, name)] == []
    assert "Machine" in raftlog.__all__
    assert len(raftlog.__all__) <= 80
    assert not {*raftlog.__all__} & {*extend.__all__}
    assert Exit.REMOVED == EXIT_CODE


@pytest.mark.medium
def test_a_ready_made_class_with_deferred_tables_behaves_like_any_other() -> None:
    modules_after(
        "from raftlog.machine.typed_machine import defer_ready_made_tables\n"
        "defer_ready_made_tables()\n"
        "from raftlog import Context, command, encode_call\n"
        "from raftlog.extend import decode_result\n"
        "from statemachines.kv import KeyValue\n"
        "put = encode_call(KeyValue.put, 'key', b'value')\n"
        "assert 'call' not in vars(KeyValue.get)\n"
        "store = KeyValue()\n"
        "assert store.check(put) is None and store.check(b'nonsense')\n"
        "assert decode_result(KeyValue.get, store.query(encode_call(KeyValue.get, 'key'))) is None\n"
        "class Own(KeyValue):\n"
        "    @command\n"
        "    def ping(self) -> None: ...\n"
        "assert 'call' in vars(Own.ping) and 'ping' not in KeyValue._commands.calls\n"
    )


@pytest.mark.medium
def test_deferring_changes_no_call_of_any_ready_made_class() -> None:
    describe = (
        "from raftlog.machine.routing.naming import SHORT_NAMES\n"
        "from pkgutil import resolve_name\n"
        "for machine in map(resolve_name, SHORT_NAMES.values()):\n"
        "    for call in (*machine._commands.calls.values(), *machine._queries.calls.values()):\n"
        "        print(repr((call.where, call.owner, call.version, call.names, call.run.__code__.co_name, "
        "machine.checked_from)).replace(' ', ''))"
    )
    deferring = "from raftlog.machine.typed_machine import defer_ready_made_tables as defer; defer()\n"
    eager, deferred = (
        {line for line in modules_after(start + describe) if "(" in line} for start in ("", deferring)
    )
    assert len(eager) > 100
    assert deferred == eager


def test_the_package_and_the_changelog_have_the_version() -> None:
    changelog = (ROOT / "CHANGELOG.md").read_text(encoding="utf-8")
    assert changelog.partition("\n## ")[2].startswith(f"{raftlog.__version__}\n")
    assert raftlog.__version__ == importlib.metadata.version("raftlog")
