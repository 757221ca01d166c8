"""The application on three real nodes, while the leader is killed."""

import pytest
from app import app
from fastapi.testclient import TestClient
from questions import Questions


def next_top(socket):
    while "top" not in (message := socket.receive_json()):
        pass
    return message["top"]


@pytest.mark.raft_cluster(machine=Questions)
def test_one_socket_follows_the_votes_through_a_failover(raft_cluster):
    with TestClient(app) as browser, browser.websocket_connect("/top") as socket:
        assert next_top(socket) == []
        for votes in (1, 2):
            assert browser.post("/votes", json={"question": "Why?"}).status_code == 204
            assert next_top(socket) == [["Why?", votes]]
            if votes == 1:
                raft_cluster.kill("leader")
