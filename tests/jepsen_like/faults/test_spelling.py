"""Faults have one spelling, and the former spelling keeps working."""

import click
import pytest

from jepsen_like import simulate
from jepsen_like.cli.fault import fault
from jepsen_like.injection import chaos
from jepsen_like.injection.methods import FaultValues
from jepsen_like.user import plans
from statemachines.counter import Counter


def options_for(*names):
    return plans.plan_options(nodes=3, clients=1, span="5s", deadline=1, faults=names)


@pytest.mark.parametrize("kind", [kind for kind in plans.KINDS if "-" in kind])
def test_simulations_take_both_spellings(kind):
    assert options_for(kind.replace("-", "_")) == options_for(kind)


def test_an_unknown_name_gets_the_spelling_of_the_methods():
    with pytest.raises(ValueError, match=r"disk_slow, .*did you mean 'disk_full'"):
        options_for("disk-ful")


@pytest.mark.parametrize("name", [name for name in chaos.KINDS if name != "crash"])
def test_the_shell_lists_the_name_of_the_method_and_takes_both_spellings(name):
    context = click.Context(fault)
    assert hasattr(FaultValues, name)
    assert name in fault.list_commands(context)
    assert fault.get_command(context, name.replace("_", "-")) is fault.commands[name]


async def add(client, random):
    await client.call(Counter.add, 1)


@pytest.mark.medium
def test_a_report_counts_faults_under_both_spellings():
    names = ("slow_link", "deposed")
    report = simulate(Counter, add, seeds=2, span="8s", faults=names, another_process=False, slow=None)
    assert report.faults["slow_link"] == report.faults["slow-link"] > 0
