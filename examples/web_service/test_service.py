"""The service on three real nodes, while they are killed and cut off."""

from concurrent.futures import ThreadPoolExecutor

import pytest
from fastapi.testclient import TestClient
from seats import Seats
from service import app


@pytest.fixture(scope="session")
def nodes(shared_raft_cluster):
    """One cluster for all tests, healed before each. A node that is killed loses what it has not synced."""
    return shared_raft_cluster(machine=Seats, disk="volatile")


@pytest.fixture
def browser(nodes):
    with TestClient(app) as browser:
        yield browser


def book(browser, customer, *seats):
    """Book seats, retrying on 503 and 504, and return whether the customer got them."""
    for _ in range(10):
        status = browser.post("/bookings", json={"customer": customer, "seats": seats}).status_code
        if status not in (503, 504):
            break
    assert status in (201, 409)
    return status == 201


@pytest.mark.parametrize("fault", ["kill", "partition"])
def test_no_seat_is_sold_twice_while_the_leader_is_lost(nodes, browser, fault):
    seats = [f"{fault}-{number}" for number in range(20)]

    def customer(name):
        got = {}
        for seat in seats:
            if name == "ann" and seat == seats[5]:
                getattr(nodes, fault)("leader")  # while the others are booking
            if book(browser, name, seat):
                got[seat] = name
        return got

    with browser.websocket_connect("/seats") as socket, ThreadPoolExecutor() as pool:
        shown = socket.receive_json()
        sold = [each for got in pool.map(customer, ["ann", "ben", "cem"]) for each in got.items()]
        assert sorted(seat for seat, _ in sold) == sorted(seats)
        for _ in seats:
            shown |= socket.receive_json()
    assert shown == browser.get("/seats").json()
    assert set(sold) <= shown.items()


def test_bookings_survive_a_power_failure(nodes, browser):
    assert book(browser, "ann", "A1", "A2")
    nodes.kill()
    nodes.heal()
    assert not book(browser, "ben", "A3", "A2")
    assert browser.delete("/seats/A2?customer=ben").status_code == 409
    assert browser.delete("/seats/A2?customer=ann").status_code == 204
    plan = browser.get("/seats").json()
    assert [plan.get(seat) for seat in ("A1", "A2", "A3")] == ["ann", None, None]
    nodes.check()
