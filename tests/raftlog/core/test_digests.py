"""Digests of states: which ones a node keeps, and how the leader finds replicas that differ."""

from random import Random

import pytest

from raftlog.core.digests import ALIGNED_INTERVAL, MAX_ALIGNED, MAX_RECENT, Checkpoint, Difference, Digests
from raftlog.core.ids import Index, NodeId
from raftlog.core.leadership.digest_comparison import DigestComparison
from raftlog.core.quorum import Quorum
from tests.golden.harness.script import run

N1, N2, N3, N4, N5 = map(NodeId, range(1, 6))
THREE = Quorum.of([N1, N2, N3])


def digests_up_to(last: Index, wrong_from: Index | None = None, kind: int = 1) -> Digests:
    """A state machine's that has applied so much, rightly up to somewhere."""
    digests = Digests()
    for index in range(1, last + 1):
        wrong = wrong_from is not None and index >= wrong_from
        digests.record(index, index * 10 + (kind if wrong else 0))
    return digests


def follower_report(digests: Digests, asked: Index | None) -> list[Checkpoint]:
    """What a follower reports."""
    newest = digests.latest
    assert newest is not None, "it has applied nothing"
    found = (digests.aligned_before(newest.index), newest, digests.checkpoint(asked or 0))
    return [each for each in found if each is not None]


def test_recent_and_aligned_digests_are_kept() -> None:
    digests = digests_up_to(20_000)
    known = [index for index in range(20_001) if digests.at(index) is not None]
    aligned = list(range(20_000 // ALIGNED_INTERVAL * ALIGNED_INTERVAL, 0, -ALIGNED_INTERVAL))[:MAX_ALIGNED]
    assert known == sorted({*aligned, *range(20_000 - MAX_RECENT + 1, 20_001)})
    assert all(digests.at(index) == index * 10 for index in known)
    digests.record(19_990, 5)  # told of again
    assert digests.at(19_990) == 199_900


@pytest.mark.parametrize("seed", range(30))
def test_every_difference_between_states_is_found(seed: int) -> None:
    random = Random(seed)
    last = random.randrange(200, 3_000)
    behind = last - random.randrange(0, min(last - ALIGNED_INTERVAL, ALIGNED_INTERVAL * MAX_ALIGNED // 2))
    began = random.randrange(1, behind + 1)
    own, comparison = digests_up_to(last), DigestComparison(N1)
    for _ in range(3):
        comparison.add(N2, follower_report(digests_up_to(last), comparison.disputed), own)
        comparison.add(N3, follower_report(digests_up_to(behind, began), comparison.disputed), own)
    shared = began <= behind // ALIGNED_INTERVAL * ALIGNED_INTERVAL or behind > last - MAX_RECENT
    if not shared:
        assert comparison.disputed is None, "nobody knows yet, and nobody says so"
        return
    (found,) = comparison.differences
    assert found.node == N3
    assert found.first <= began <= found.last, f"seed {seed}: it began at {began}"
    decided = comparison.agreed_checkpoints(THREE, own)[0]
    assert own.latest in comparison.agreed_checkpoints(THREE, own), "for a follower that has restarted since"
    assert digests_up_to(behind, began).at(decided.index) not in (None, decided.digest), (
        "it cannot tell that it is meant"
    )
    assert not comparison.is_overruled(THREE, own)


def test_quorum_of_followers_overrules_the_leader() -> None:
    own, comparison = digests_up_to(100, wrong_from=70), DigestComparison(N1)
    assert comparison.add(N2, follower_report(digests_up_to(90), None), own) == Difference(N2, 65, 90)
    assert not comparison.is_overruled(THREE, own), "it is one against one"
    assert comparison.agreed_checkpoints(THREE, own) == ()
    assert comparison.reference(own) == Checkpoint(90, 901)
    comparison.add(N3, follower_report(digests_up_to(97), comparison.disputed), own)
    assert comparison.is_overruled(THREE, own)


def test_followers_that_all_differ_do_not_overrule_the_leader() -> None:
    own, comparison = digests_up_to(100), DigestComparison(N1)
    for peer, kind in ((N2, 1), (N3, 2)):
        comparison.add(
            peer, follower_report(digests_up_to(100, wrong_from=70, kind=kind), comparison.disputed), own
        )
    assert not comparison.is_overruled(THREE, own)
    assert comparison.agreed_checkpoints(THREE, own) == ()
    assert [each.node for each in comparison.differences] == [N2, N3]


def test_minority_does_not_overrule_the_leader() -> None:
    five = Quorum.of([N1, N2, N3, N4, N5])
    own, comparison = digests_up_to(100, wrong_from=70), DigestComparison(N1)
    for peer in (N2, N3):
        comparison.add(peer, follower_report(digests_up_to(100), comparison.disputed), own)
    assert not comparison.is_overruled(five, own)
    comparison.add(N4, follower_report(digests_up_to(100), comparison.disputed), own)
    assert comparison.is_overruled(five, own)


def test_difference_ends_when_a_later_digest_agrees() -> None:
    own, comparison = digests_up_to(100), DigestComparison(N1)
    wrong = follower_report(digests_up_to(100, wrong_from=70), None)
    comparison.add(N2, wrong, own)
    for index in range(101, 110):
        own.record(index, index * 10)
    comparison.add(N2, follower_report(digests_up_to(109), None), own)
    assert comparison.differences == ()
    comparison.add(N2, wrong, own)  # late
    assert (comparison.differences, comparison.disputed) == ((), None)


def test_removed_members_are_not_compared() -> None:
    own, comparison = digests_up_to(100), DigestComparison(N1)
    comparison.add(N3, follower_report(digests_up_to(100, wrong_from=70), None), own)
    comparison.retain_peers([N2])
    comparison.add(N2, follower_report(digests_up_to(100), None), own)
    assert (comparison.differences, comparison.disputed) == ((), None)


def test_lagging_follower_is_compared_at_an_aligned_index() -> None:
    entries = [f"propose n1 {' '.join(f'{row}x{column}' for column in range(10))}" for row in range(26)]
    story = [
        "cluster voters=n1..n3",
        "campaign n1",
        "stabilize",
        "diverge n3",
        "hold-fetch n3",
        *entries[:13],
    ]
    story += ["stabilize", "propose n1 again", "stabilize", "hold-apply n3", "expect n3 applied 131"]
    story += [*entries[13:], "stabilize", "wait 500ms", "expect n3 applied 131"]
    story += ["expect n3 fenced since some entry of 1 to 128", "expect n1 not fenced"]
    run("# A story.\n\n" + "\n".join(story) + "\n", name="lagging")
