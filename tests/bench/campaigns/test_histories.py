"""The generated histories: true ones are valid, the false one is not, a seed makes one history."""

import pathlib

import pytest
from click.testing import CliRunner

from bench.campaigns import histories
from bench.campaigns.histories import key_value, list_append, main, with_wrong_answer
from jepsen_like.check import KeyValue, Verdict, check_linearizable, check_list_append


def test_generated_histories_are_valid_until_one_result_is_falsified() -> None:
    recorded = key_value(3, 400, keys=4)
    assert recorded.events == key_value(3, 400, keys=4).events
    assert check_linearizable(recorded, KeyValue()).verdict is Verdict.VALID
    unanswered = sum(each.returned is None for each in recorded.operations())
    assert 0 < unanswered < 40
    lie = with_wrong_answer(recorded)
    different = [at for at, pair in enumerate(zip(recorded, lie, strict=True)) if pair[0] != pair[1]]
    assert [check_linearizable(lie, KeyValue()).first_bad_event] == different


def test_generated_transactions_are_valid() -> None:
    recorded = list_append(3, 400)
    assert len(recorded.operations()) == 400
    assert check_list_append(recorded).verdict is Verdict.VALID


@pytest.mark.medium
def test_the_histories_command_generates_and_checks_histories(
    tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    short = {"short": ("edn", "kv", lambda seed: key_value(seed, 50, keys=2))}
    monkeypatch.setattr(histories, "HISTORIES", short)
    ended = CliRunner().invoke(main, ["--keep", str(tmp_path / "made")])
    assert ended.exit_code == 0, ended.output
    assert ended.output.splitlines()[1].split()[:2] == ["short", "valid"]
    assert (tmp_path / "made" / "0-kv.edn").stat().st_size > 1000
    assert CliRunner().invoke(main, ["--make-only"]).exit_code == 2
