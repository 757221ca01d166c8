"""TLS files are taken from the flags, else from the environment, else from the TOML file."""

import pytest

from raftlog.cli.commands.serve import command
from raftlog.cli.exit_codes import Exit
from raftlog.client.cluster_file import ClusterFile
from tests.support.processes import parse_options, raftlog


def test_flags_override_the_environment_and_that_the_toml_file(tmp_path, monkeypatch):
    (tmp_path / "node.toml").write_text('tls-ca = "file.pem"\ntls-cert = "file.pem"\ntls-key = "file.key"\n')
    for name, value in (("CA", "env.pem"), ("CERT", "env.pem"), ("MUTUAL", "true"), ("NAME", "n1")):
        monkeypatch.setenv(f"RAFTLOG_TLS_{name}", value)
    arguments = ["--data-dir", "n1", "--config", str(tmp_path / "node.toml"), "--tls-ca", "flag.pem"]
    found = {
        name: str(value)
        for name, value in parse_options(command, *arguments).items()
        if name.startswith("tls_")
    }
    assert found == {
        "tls_ca": "flag.pem",
        "tls_cert": "env.pem",
        "tls_key": "file.key",
        "tls_mutual": "True",
        "tls_name": "n1",
    }


@pytest.mark.parametrize("words", [["status"], ["member", "list"], ["kv", "get", "x"]])
def test_dir_ignores_the_tls_files_of_the_environment(tmp_path, monkeypatch, words):
    ClusterFile.make(tmp_path, 1, None).write(tmp_path)
    monkeypatch.setenv("RAFTLOG_TLS_CA", "missing.pem")
    assert "missing.pem cannot be read" in raftlog(*words, "--dir", tmp_path, "--tls-ca", "missing.pem").error
    assert raftlog(*words, "--dir", tmp_path).code == Exit.UNREACHABLE


def test_an_operator_is_warned_of_a_variable_that_overrides_the_file(tmp_path, monkeypatch, capsys):
    (tmp_path / "node.toml").write_text('data-dir = "n1"\ntls-ca = "ca.pem"\ntls-cert = "n1.pem"\n')
    monkeypatch.setenv("RAFTLOG_TLS_CA", "ca.pem")
    monkeypatch.setenv("RAFTLOG_TLS_CERT", "ops.pem")
    monkeypatch.setattr("sys.stderr.isatty", lambda: True)
    parse_options(command, "--config", str(tmp_path / "node.toml"))
    [warning] = capsys.readouterr().err.splitlines()
    assert "RAFTLOG_TLS_CERT overrides tls-cert" in warning
