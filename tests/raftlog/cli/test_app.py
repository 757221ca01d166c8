"""The `raftlog` command group: help, version, settings from a file, other packages' commands, and the docs."""

import json
import re
import shlex
import signal
import subprocess
import sys
import tomllib
from importlib.metadata import EntryPoint
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import click
import pytest

from raftlog import __version__
from raftlog.cli.app import app, run
from raftlog.cli.commands.develop.cluster import commands_to_try
from raftlog.cli.exit_codes import Exit, exit_code_of
from raftlog.cli.output import typed_command
from raftlog.cli.plugins import _BUNDLED_PLUGINS, ENTRY_POINT_GROUP, add_on_commands
from raftlog.core.topology import Group
from raftlog.machine.call_errors import CallUnknown
from raftlog.machine.result import Refusal
from tests.support import ROOT
from tests.support.processes import TIMEOUT, raftlog, serving_node

DOCS = (ROOT / "docs" / "cli.md").read_text()


def test_version_is_for_people_and_for_scripts(capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["version"]) == 0
    assert run(["version", "--json"]) == 0
    words, document = capsys.readouterr().out.splitlines()
    assert words.startswith(f"raftlog {__version__} (protocol 1, log format 1, Python 3.")
    assert raftlog("--version").out == f"raftlog {__version__}\n"
    assert json.loads(document)["raftlog"] == __version__


def test_help_lists_every_command_by_task(capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["--help"]) == 0
    tasks = capsys.readouterr().out.partition("\nDevelop:")[2]
    listed = re.findall(r"^  ([\w-]+) ", tasks, re.MULTILINE)
    modules = {file.stem.replace("_", "-") for file in (ROOT / "raftlog/cli/commands").rglob("[a-z]*.py")}
    of_add_ons = {words.split()[0] for words in add_on_commands("")}
    assert sorted(listed) == sorted({*modules, *of_add_ons, *_BUNDLED_PLUGINS})
    assert listed[:3] == ["new", "cluster", "call"]
    assert all(section.count("\n") <= 10 for section in tasks.strip().split("\n\n"))


def test_our_own_entry_points_are_those_that_the_project_declares() -> None:
    project = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))["project"]
    assert project["entry-points"][ENTRY_POINT_GROUP] == _BUNDLED_PLUGINS


def test_a_broken_command_of_another_package_breaks_only_itself(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    plugins = {
        "gone": EntryPoint("gone", "not_installed_anywhere:command", ENTRY_POINT_GROUP),
        "number": EntryPoint("number", "math:pi", ENTRY_POINT_GROUP),
    }
    monkeypatch.setattr("importlib.metadata.entry_points", lambda group: plugins.values())
    assert run(["gone"]) == Exit.FAILED
    assert "the command 'gone' of not_installed_anywhere:command cannot be loaded" in capsys.readouterr().err
    assert run(["number"]) == Exit.FAILED
    assert "math:pi is not a click command" in capsys.readouterr().err
    assert run(["version"]) == Exit.OK


@pytest.mark.medium
@pytest.mark.real
def test_a_node_takes_its_settings_from_a_file_and_flags_override_it(tmp_path: Path) -> None:
    (tmp_path / "node.toml").write_text(
        'name = "from-file"\nmachine = "statemachines.counter:Counter"\nelection-timeout = "50ms"\nheartbeat = "10ms"\n'
        "insecure = false\n"
    )
    with serving_node(
        tmp_path / "n1", "--config", str(tmp_path / "node.toml"), "--heartbeat", "5ms"
    ) as address:
        assert raftlog("init", address).code == 0
        assert "is initialised already; nothing was changed" in raftlog("init", address).out
        shown = raftlog("status", address, "--json", "--wait", str(TIMEOUT))
    (row,) = json.loads(shown.out)["nodes"]
    assert (shown.code, row["node"], row["machine"]) == (0, "from-file", "Counter")


@pytest.mark.slow
@pytest.mark.real
def test_a_log_is_dumped_line_by_line(tmp_path: Path) -> None:
    with serving_node(tmp_path / "n1") as address:
        assert raftlog("init", address).code == 0
        assert raftlog("kv", "put", "greeting", "hello", "--node", address).code == 0
    lines = [
        json.loads(line)
        for line in raftlog("log", "dump", tmp_path / "n1", "--json", "--payloads").out.splitlines()
    ]
    kinds = [line["kind"] for line in lines]
    assert kinds[:3] == ["segment", "batch", "standing"]
    bodies = [body for line in lines for body in line.get("bodies", ())]
    assert any("greeting" in body and "hello" in body for body in bodies)
    words = raftlog("log", "dump", tmp_path / "n1").out
    assert len(words.splitlines()) == len(lines)
    report = json.loads(raftlog("log", "verify", tmp_path / "n1", "--json").out)
    assert report["sound"]
    assert report["groups"][0]["last"] == max(
        int(line["id"].split("@")[0]) for line in lines if line["kind"] == "entry"
    )


def test_the_documented_exit_codes_exist() -> None:
    documented = {int(code) for code in re.findall(r"^\| (\d+) \|", DOCS, re.MULTILINE)}
    assert documented == set(Exit)


def test_an_unknown_outcome_has_an_exit_code_of_its_own() -> None:
    assert exit_code_of(CallUnknown("KeyValue.put", Refusal("the answer was lost"))) == Exit.UNKNOWN


def documented_commands() -> list[str]:
    pages = "\n".join(
        page.read_text() for page in (ROOT / "README.md", *sorted((ROOT / "docs").rglob("*.md")))
    )
    blocks = "\n".join(re.findall(r"```sh\n(.*?)```", pages, re.DOTALL)).replace("\\\n", " ")
    return [line for line in blocks.splitlines() if line.startswith("raftlog ")]


def test_shown_commands_begin_with_a_name_that_the_shell_finds(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    script = tmp_path / "raftlog"
    script.touch(mode=0o755)
    for argument, path, name in (
        (script, "", str(script)),
        (script, str(tmp_path), "raftlog"),
        (tmp_path / "__main__.py", "", "raftlog"),
    ):
        monkeypatch.setattr(sys, "argv", [str(argument)])
        monkeypatch.setenv("PATH", path)
        assert typed_command() == name


@pytest.mark.parametrize("line", dict.fromkeys(documented_commands()))
def test_a_documented_command_has_these_flags(line: str) -> None:
    command: click.Command = app
    words = shlex.split(line, comments=True)[1:]
    while isinstance(command, click.Group):
        if command.invoke_without_command and words[0].startswith("--"):
            break
        found = command.get_command(click.Context(command), words.pop(0))
        assert found is not None, line
        command = found
    flags = {"--help", *(flag for parameter in command.params for flag in parameter.opts)}
    own = words[: words.index("--")] if "--" in words else words  # the rest is another program's
    assert {word for word in own if word.startswith("--")} <= flags


@pytest.mark.medium
@pytest.mark.real
@pytest.mark.parametrize("number", [signal.SIGINT, pytest.param(signal.SIGTERM, marks=pytest.mark.slow)])
@pytest.mark.linux
def test_a_supervised_cluster_ends_with_its_command(number: signal.Signals, tmp_path: Path) -> None:
    command = [sys.executable, "-m", "raftlog", "cluster", "--nodes=2", f"--dir={tmp_path / 'c'}", "--json"]
    with subprocess.Popen(
        command, cwd=ROOT, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True
    ) as running:
        try:
            nodes = json.loads(running.stdout.readline())["nodes"]
            assert raftlog("status", "--dir", tmp_path / "c").code == Exit.OK
            running.send_signal(number)
            assert running.wait(TIMEOUT) == Exit.OK
        finally:
            running.kill()
    assert [node["role"] for node in nodes if node["role"] == "leader"] == ["leader"]
    assert not [node["pid"] for node in nodes if Path(f"/proc/{node['pid']}").exists()]
    assert raftlog("status", "--dir", tmp_path / "c").code == Exit.UNREACHABLE


def test_a_cluster_shows_commands_that_fit_its_machine(tmp_path: Path) -> None:
    cluster: Any = SimpleNamespace(
        directory=tmp_path,
        addresses=["127.0.0.1:1"],
        pids=(7,),
        members=(0,),
        urls=("http://a:1",),
    )
    for classes, shown, other in (
        (["KeyValue"], "kv put greeting hello --dir", "raftlog.Client("),
        (["Shop"], "raftlog.Client(['127.0.0.1:1'])", "kv put"),
        (["Shop", "Sql", "Sql"], 'sql "select 1 + 1" --machine m1 --dir', "kv put"),
    ):
        machines: Any = [
            SimpleNamespace(place=Group.of(n, f"m{n}"), machine=each) for n, each in enumerate(classes)
        ]
        text = commands_to_try(cluster, machines)
        assert (shown in text, other in text, "http://a:1" in text) == (True, False, True)
