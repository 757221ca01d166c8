"""Some mutants (planted bugs) in runs of the real Raft core: each oracle of the simulator finds its bug within a few
seeds."""

import pytest

from jepsen_like.mutants.campaign import MutationReport, campaign
from jepsen_like.mutants.evaluation import Options
from jepsen_like.mutants.table import find_table, read_table

SECOND = 1_000_000
TABLE = read_table(find_table(None))
ORACLE_OF_MUTANT = {
    "logs_are_not_compared": "E6",
    "unsorted_matches": "I7",
    "applied_before_it_is_committed": "I8",
    "heartbeat_answer_acknowledges": "R22",
    "proposal_after_stepping_down": "I10",
    "speaks_in_a_term_not_on_disk": "I11",
    "read_at_another_index": "I14",
    "no_pre_vote": "E14",
    "previous_entry_of_another_term": "liveness",
    "demoted_voter_is_dropped": "M14",
    "full_follower_takes_all": "D10",
    "full_leader_stays": "D10",
    "full_leader_takes_commands": "D10",
}
"""Which oracle sees each of these, and within a few seeds."""
HARNESS_MUTANTS = (
    "partition_leaks",
    "clients_never_start",
    "quorums_are_not_checked",
    "messages_are_not_compared_with_disks",
)
"""Bugs of the laboratory that show as soon."""


def run_campaign(*names: str, seeds: int) -> MutationReport:
    """A campaign over some mutants of the table, with short runs."""
    options = Options(seeds=seeds, harness_seeds=1, span=12 * SECOND, tiers=("core",))
    return campaign(TABLE, [TABLE.named(name) for name in names], options, workers=2)


@pytest.mark.slow
@pytest.mark.parametrize("count", [2, pytest.param(len(ORACLE_OF_MUTANT), marks=pytest.mark.accept)])
def test_the_intended_oracle_kills_each_of_these_mutants_within_a_few_seeds(count: int) -> None:
    expected = dict(list(ORACLE_OF_MUTANT.items())[:count])
    report = run_campaign(*expected, seeds=30)
    killed = {each.mutant.name: each.oracle for each in report.results}
    assert killed == expected, "replay with `python -m jepsen_like mutants --tier core --span 12s --seeds 30`"
    assert not report.clean_failures


@pytest.mark.accept
def test_harness_mutants_are_killed() -> None:
    report = run_campaign(*HARNESS_MUTANTS, seeds=10)
    survived = [each.mutant.name for each in report.results if each.fate != "killed"]
    assert not survived, f"nothing noticed {survived}"
