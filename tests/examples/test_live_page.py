"""The page of examples/live_page in a real browser."""

import asyncio
import os
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from jepsen_like.real.raft_cluster import raft_cluster
from raftlog import Client
from tests.raftlog.server.console.browser import browser, needs_browser
from tests.support import ROOT

pytestmark = [pytest.mark.real, pytest.mark.slow, needs_browser]

FOLDER = ROOT / "examples" / "live_page"
MARKUP = "<img src=x onerror=alert(1)> & <b>why</b>?"
_OBSERVE_MESSAGES = """(parse => void (JSON.parse = text => {
  window.newestTop = parse(text).top ?? window.newestTop; // a heartbeat has none
  return parse(text);
}))(JSON.parse)"""


@contextmanager
def application(addresses) -> Iterator[tuple[subprocess.Popen, str]]:
    """Run the example's server, and yield its process and its URL."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        command = [
            sys.executable,
            "-X",
            "faulthandler",
            "-m",
            "uvicorn",
            "app:app",
            "--fd",
            str(listener.fileno()),
        ]
        environment = {**os.environ, "RAFTLOG_TEST_CLUSTER": ",".join(addresses)}
        # The server gets its own process group, because a test stops it. Preloaded programs join pytest's group from
        # outside. If their exit orphans a group with a stopped member, the kernel sends SIGHUP to that whole group.
        with subprocess.Popen(
            command, cwd=FOLDER, env=environment, pass_fds=[listener.fileno()], process_group=0
        ) as process:
            try:
                url = f"http://127.0.0.1:{listener.getsockname()[1]}/"
                listener.close()  # or the browser would wait forever for a server that has failed
                yield process, url
            finally:
                status = process.poll()
                process.kill()
                assert status is None, f"the server has ended by itself, with the status {status}"


@pytest.fixture
def nodes(tmp_path, monkeypatch):
    monkeypatch.syspath_prepend(FOLDER)
    with raft_cluster(tmp_path, machine="questions:Questions") as cluster:
        yield cluster


@pytest.mark.asyncio
async def test_the_page_follows_a_failover_and_shows_when_it_is_out_of_contact(nodes):
    with application(nodes.addresses) as (server, url):
        async with browser() as page:
            await page.go(url)
            await page.shows("Live", "#status")
            await page.type("input", MARKUP)
            await page.press("Enter")
            await page.shows(f"▲ 1 {MARKUP}", "ol")
            assert await page.run("document.querySelectorAll('img, b').length") == 0

            await asyncio.to_thread(nodes.kill, "leader")
            await page.click("▲")
            await page.shows("▲ 2", "ol")
            # On a busy host, the page rightly gives up a socket that is slow to open.
            assert [error for error in page.errors if "is closed before the connection" not in error] == []

            await asyncio.to_thread(nodes.kill, "leader")  # no quorum is left
            await page.shows("Out of contact", "#status")
            await asyncio.to_thread(nodes.heal)
            await page.shows("Live", "#status")  # although the result is the same

            server.send_signal(signal.SIGSTOP)  # the socket stays open
            await page.shows("Out of contact", "#status")
            server.send_signal(signal.SIGCONT)
            await page.click("▲")
            await page.shows("▲ 3", "ol")
            await page.shows("Live", "#status")


@pytest.mark.asyncio
async def test_a_press_counts_while_votes_arrive_and_a_double_click_asks_once(nodes):
    with application(nodes.addresses) as (_, url):
        async with browser() as page, Client(nodes.addresses) as client:
            from questions import Questions

            await page.go(url)
            await page.shows("Live", "#status")
            await page.type("input", "mine")
            await page.run("[1, 2].forEach(() => document.querySelector('form button').click())")
            await page.until("document.querySelector('input').value == '' && !!document.querySelector('li')")

            box = await page.run("document.querySelector('li button').getBoundingClientRect().toJSON()")
            mouse = {"button": "left", "clickCount": 1, "x": box["x"] + 5, "y": box["y"] + 5}
            await page.run(_OBSERVE_MESSAGES)
            await page.send("Input.dispatchMouseEvent", type="mousePressed", **mouse)
            for _ in range(3):
                await client.call(Questions.vote, "other")  # overtakes the pressed row
            await page.until("window.newestTop?.[0][1] == 3")
            await page.send("Input.dispatchMouseEvent", type="mouseReleased", **mouse)
            await page.shows("▲ 3 other ▲ 2 mine", "ol")
