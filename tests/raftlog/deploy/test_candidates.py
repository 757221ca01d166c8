"""Which voters count together for a new code, and in which parts the hosts may differ."""

import pytest
from msgspec.structs import replace

from raftlog.core.deployment import RELEASE, CodeReport, Stage
from raftlog.core.membership import Member, Membership
from raftlog.deploy.candidates import choose_code, named_anew, with_admitted_hosts
from raftlog.past.levels import RELEASE_0_6
from tests.support.codes import code_named

QUORUM = Membership.of_voters([Member(id, f"n{id}", f"n{id}:1", f"n{id}:1") for id in (1, 2, 3)]).quorum
IN_FORCE = code_named("Old", {"money": "0"}, settings=0)
FILE = "the file rates.json"


def reports_of(codes, **fields):
    return {node: CodeReport(0, 1, code, Stage.READY, **fields) for node, code in enumerate(codes, 1)}


def differing_in(part, logic="New", per_host=()):
    """Return three codes that differ from each other and from the code in force in one part."""
    if part in ("settings", "fees"):
        codes = [code_named(logic, {"money": "0"}, **{"settings": 0, part: n}) for n in (1, 2, 3)]
    else:
        codes = [code_named(logic, {"money": "0", part: n}, settings=0) for n in "123"]
    return [replace(code, per_host=per_host) for code in codes]


@pytest.mark.parametrize("part", ["settings", "fees", "money", FILE, RELEASE])
@pytest.mark.parametrize(
    "reason", ["none", "recorded", "named", "founder", "settings flag", "earlier release"]
)
def test_hosts_differ_only_for_a_known_reason(part, reason):
    is_module = part in ("settings", "fees")
    is_due = {"none": False, "settings flag": is_module, "earlier release": not is_module}.get(reason, True)
    is_due &= part != RELEASE
    in_force = replace(IN_FORCE, per_host=(part,)) if reason == "recorded" and is_due else IN_FORCE
    in_force = in_force.at_level(RELEASE_0_6 - (reason == "earlier release"))
    named, fields = (
        (part,) * (reason == "named"),
        {"is_founder": reason == "founder", "may_differ": "flag" in reason},
    )

    codes = differing_in(part, per_host=named)
    chosen = choose_code(in_force, reports_of(codes, **fields), QUORUM)
    assert (len(chosen.voters), chosen.code.per_host) == ((3, (part,)) if is_due else (1, ()))
    assert [code.may_run(chosen.code) for code in codes] == [True, is_due, is_due]
    assert not differing_in(part, "Other")[0].may_run(chosen.code)

    codes = differing_in(part, "Old", named)
    admitting = with_admitted_hosts(in_force, reports_of(codes, **fields))
    assert codes[0].may_run(admitting) == (is_due or (part, reason) == (RELEASE, "earlier release"))


def test_a_module_that_belongs_to_the_hosts_stays_so_while_it_exists():
    in_force = replace(code_named("Old", {}, gone=0, settings=0), per_host=("gone", "money", "settings"))
    chosen = choose_code(in_force, reports_of([code_named("New", {}, settings=0)] * 2), QUORUM)
    assert chosen.code.per_host == ("money", "settings")


@pytest.mark.parametrize(
    "part, values, named, stays",
    [
        ("money", "112", (), True),
        ("money", "111", (), False),
        ("money", "111", ("money",), True),
        (FILE, "111", (), True),
    ],
)
def test_only_a_library_that_nobody_has_named_stops_belonging_to_the_hosts(part, values, named, stays):
    codes = {
        node: replace(code_named("Old", {part: each}), per_host=named) for node, each in enumerate(values)
    }
    assert named_anew(replace(codes[0], per_host=(part,)), codes, 0).per_host == (part,) * stays


def test_a_code_has_its_former_identity_until_the_log_names_environments():
    former = code_named("Unread")
    code = replace(code_named("Read", {"money": "1"}, app=1), former=former)
    assert code.at_level(RELEASE_0_6 - 1) == former
    assert [code.may_run(each) for each in (former, replace(former, environment=()))] == [True, False]
    assert named_anew(former, {1: code}, 1) == replace(code, former=None)


def test_details_may_differ_until_the_log_names_some():
    shared = "the version of msgspec"
    reports = reports_of([code_named("New", {shared: n}) for n in "123"])
    chosen = choose_code(code_named("Old", {}), reports, QUORUM)
    assert (len(chosen.voters), chosen.code.per_host) == (3, (shared,))
    assert len(choose_code(code_named("Old", {shared: "0"}), reports, QUORUM).voters) == 1


def test_two_hosts_may_differ_in_a_build_that_the_leader_lacks():
    x86, arm = "the build of money for x86", "the build of money for arm"
    codes = [code_named("Old", items) for items in ({x86: "1"}, {arm: "1"}, {arm: "2"})]
    named = named_anew(None, dict(enumerate(codes, 1)), 1)
    assert (named.details, named.per_host) == (set(), (arm,))
