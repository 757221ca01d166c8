"""The command-line options that the simulation commands share, including those that select a plan.

A plan holds all inputs of one simulated run, such as its seed, settings and faults. `takes_plan` adds the options
that generate a plan from a seed or load a plan from a file, and passes their values to the command as a
`PlanChoice`. `reject_reserved_seed` keeps high seeds unused for later trials.
"""

import functools
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import click

from jepsen_like.sim import notation
from jepsen_like.sim.plan import FIRST_RESERVED_SEED, Plan, Tier, decode
from jepsen_like.sim.swarm import draw
from jepsen_like.sim.tiers import SIMULATORS
from raftlog.core.ids import Micros


class _Span(click.ParamType[Micros]):
    """A span of virtual time, such as `30s`, `250ms` or `2min`."""

    name = "span"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Micros:
        if isinstance(value, int):
            return value
        try:
            return notation.span(str(value))
        except ValueError as error:
            self.fail(str(error), param, ctx)


SPAN = _Span()

tier_option = click.option(
    "--tier",
    type=click.Choice(list(SIMULATORS)),
    default="core",
    show_default=True,
    help="core: the Raft core on modelled disks, fast. node: whole nodes and the real client.",
)
span_option = click.option(
    "--span", type=SPAN, default="30s", show_default=True, help="Virtual time under faults, per run."
)
simulator_option = click.option(
    "--simulator",
    "simulator_name",
    metavar="MODULE:NAME",
    default="",
    hidden=True,
    help="The function that runs the plans.",
)
reserved_option = click.option(
    "--allow-reserved",
    is_flag=True,
    help=f"Allow seeds from {FIRST_RESERVED_SEED:,} on, which are kept for trials with unseen seeds.",
)
json_option = click.option("--json", "as_json", is_flag=True, help="Print one JSON document.")
workers_option = click.option(
    "--workers", type=click.IntRange(1, 256), default=1, show_default=True, help="Number of worker processes."
)


def reject_reserved_seed(last_seed: int, allowed: bool) -> None:
    """Reject reserved seeds, which must stay unused for later trials on unseen seeds.

    Raises:
        click.UsageError: the last seed is reserved, and `allowed` is False.
    """
    if last_seed >= FIRST_RESERVED_SEED and not allowed:
        raise click.UsageError(
            f"seed {last_seed:,} is reserved: seeds from {FIRST_RESERVED_SEED:,} on "
            "are kept for trials with unseen seeds; "
            "use --allow-reserved for such a trial"
        )


@dataclass(frozen=True, slots=True)
class PlanChoice:
    """The command-line options that select a plan, either by seed or by file."""

    seed: int | None
    file: Path | None
    tier: Tier
    span: Micros
    simulator_name: str
    """The simulator function as `module:name`, or "" for the tier's default."""
    allow_reserved: bool

    def plan(self) -> Plan:
        """Load the plan from the file, or generate the plan from the seed.

        Raises:
            click.ClickException: not exactly one of seed and file is given, the seed is reserved, or the file is no
                plan.
        """
        if (self.seed is None) == (self.file is None):
            raise click.UsageError("give either a seed or a --plan FILE")
        if self.file is not None:
            try:
                return decode(self.file.read_bytes())
            except (OSError, ValueError) as error:
                raise click.ClickException(f"{self.file}: {error}") from error
        assert self.seed is not None
        reject_reserved_seed(self.seed, self.allow_reserved)
        return draw(self.seed, self.tier, span=self.span)


def takes_plan(command: Callable[..., int]) -> Callable[..., int]:
    """Decorate a click command with the options that select a plan, and pass their values as one `PlanChoice`."""

    @functools.wraps(command)
    def with_choice(
        seed: int | None,
        plan_file: Path | None,
        tier: Tier,
        span: Micros,
        simulator_name: str,
        allow_reserved: bool,
        **rest: Any,
    ) -> int:
        return command(PlanChoice(seed, plan_file, tier, span, simulator_name, allow_reserved), **rest)

    file = click.option(
        "--plan",
        "plan_file",
        type=click.Path(path_type=Path),
        help="Take the plan in this file instead of a seed's.",
    )
    seed = click.argument("seed", type=click.IntRange(0), required=False)
    for option in (reserved_option, simulator_option, file, span_option, tier_option, seed):
        with_choice = option(with_choice)
    return with_choice
