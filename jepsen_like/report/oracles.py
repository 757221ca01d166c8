"""The oracles (invariants and checks) of simulated runs in words, with their results, for a campaign's summary."""

from typing import NamedTuple

from jepsen_like.sim.campaign.tally import Tally
from jepsen_like.sim.invariants.table import INVARIANTS, RULES

OTHER_ORACLES: dict[str, str] = {
    "linearizable": "the history has a linear order",
    "client": "every answer to a client is correct",
    **RULES,
    "archive": "the archive restores every moment that it claims, and reports every gap",
    "link": "every linked table equals its source once the cluster is quiet",
    "liveness": "the cluster serves again once a quorum is healed",
    "assertion": "no assertion fails",
    "deadlock": "some task can always go on",
    "harness": "the simulator itself does not fail",
    "worker": "the process of the run does not die",
    "hang": "the run ends",
}


class OracleResult(NamedTuple):
    """The result of one oracle in a campaign."""

    name: str
    sentence: str
    broken: int
    """Runs in which it found a violation."""
    checks: int | None
    """How often it was checked; None if runs do not count that."""

    @property
    def state(self) -> str:
        """`held` or `broken`."""
        return "broken" if self.broken else "held"


def oracle_results(tally: Tally) -> list[OracleResult]:
    """All invariants, then the other oracles that fired."""
    fired = {name: OTHER_ORACLES.get(name, "a check of the test's own") for name in sorted(tally.oracles)}
    return [
        OracleResult(name, sentence, tally.oracles.get(name, 0), tally.coverage.get(f"oracle/{name}"))
        for name, sentence in (
            INVARIANTS | {name: fired[name] for name in fired if name not in INVARIANTS}
        ).items()
    ]
