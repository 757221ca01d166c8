"""Pydantic's comparisons with the present use the log's time in a command, and the real time elsewhere."""

import pydantic
import pytest

from raftlog import Machine, command
from raftlog.machine.result import Kind
from tests.support.logs import Replica


class Period(pydantic.BaseModel):
    begins: pydantic.PastDate
    ends: pydantic.FutureDatetime | None = None


class Offer(pydantic.BaseModel):
    periods: list[Period]


class Offers(Machine):
    @command
    def build(self, begins: str, ends: str) -> list[str]:
        try:
            Offer(periods=[{"begins": begins, "ends": ends}])
        except pydantic.ValidationError as error:
            return [each["type"] for each in error.errors()]
        return []


@pytest.mark.parametrize("zone", ["", "Z"])
def test_a_command_compares_with_the_time_of_its_entry(zone, set_zone):
    set_zone("Asia/Tokyo")
    replica = Replica(Offers)  # its log begins one second after 1970
    accepted = replica.call(Offers.build, "1969-12-31", f"1970-01-01T00:00:02{zone}")
    assert (accepted.kind, accepted.body) == (Kind.OK, b"\x90")
    rejected = replica.call(Offers.build, "1970-01-01", f"1970-01-01T00:00:01{zone}").body
    assert b"date_past" in rejected
    assert b"datetime_future" in rejected
    assert Period(begins="2000-01-01", ends=f"2999-01-01T00:00:00{zone}").ends.year == 2999
    with pytest.raises(pydantic.ValidationError, match="should be in the future"):
        Period(begins="2000-01-01", ends=f"2001-01-01T00:00:00{zone}")
