"""Runs the programs of docs/frameworks.md under uvicorn, gunicorn and Celery, against a real node."""

import json
import os
import signal
import subprocess
import sys
from contextlib import contextmanager, suppress
from urllib.error import URLError
from urllib.request import ProxyHandler, build_opener

import pytest
from websockets.exceptions import ConnectionClosed
from websockets.sync.client import connect

from jepsen_like.real.raft_cluster import raft_cluster
from raftlog.client.cluster_file import FORMAT, ClusterFile, NodeEntry, reserve_ports
from raftlog.machine.builtin.sessions import Sessions
from raftlog.machine.state_machine import SESSIONS
from tests.docs.pages import python_blocks
from tests.support.polling import wait_until
from tests.support.processes import TIMEOUT, run_program, succeed

pytestmark = [pytest.mark.real, pytest.mark.slow]

DJANGO_VIEWS = """
from django.http import JsonResponse
from django.urls import path
from django.views.decorators.http import require_POST
from raftlog import BlockingClient
from shop import Shop

client = BlockingClient()


@require_POST
def sell(request, item):
    return JsonResponse({"takings": client.call(Shop.sell, item, int(request.GET["price"]))})


urlpatterns = [path("sell/<item>", sell)]
"""

CELERY_TASKS = """
from celery import Celery
from raftlog import BlockingClient
from shop import Shop

app = Celery(broker="sqla+sqlite:///broker.db")  # needs SQLAlchemy; any broker works
client = BlockingClient()


@app.task
def sell(item, price):
    return client.call(Shop.sell, item, price)
"""

DJANGO_PROJECT = """
from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.urls import include, path

settings.configure(ROOT_URLCONF=__name__, ALLOWED_HOSTS=["127.0.0.1"], SECRET_KEY="for a test")
application = get_wsgi_application()
urlpatterns = [path("", include("with_django"))]
"""

TWO_TEST_CLIENTS = """
from fastapi.testclient import TestClient
from with_fastapi import app

for item in ("first", "second"):
    with TestClient(app) as browser, browser.websocket_connect("/sales") as socket:
        assert browser.post(f"/sell/{item}?price=1").status_code == 200
        assert socket.receive_json() == {"item": item, "price": 1}
"""

ENDS_IN_SEVERAL_WAYS = """
import atexit, multiprocessing
from raftlog import BlockingClient
from shop import Shop

client = BlockingClient()
sell = client.machine(Shop).sell
atexit.register(sell, "last", 1)
for _ in range(2):  # before and after this process has opened it
    worker = multiprocessing.get_context("fork").Process(target=sell, args=("tea", 1))
    worker.start()
    worker.join()
    assert worker.exitcode == 0
    sell("tea", 1)
"""


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    """With the page's files."""
    found = tmp_path_factory.mktemp("frameworks")
    for block in python_blocks("docs/frameworks.md"):
        (found / block.split()[1]).write_text(block, encoding="utf-8")
    (found / "pyproject.toml").write_text('[tool.raftlog]\nmachine = "shop:Shop"\ndir = "demo-shop"\n')
    (found / "with_django.py").write_text(DJANGO_VIEWS, encoding="utf-8")
    (found / "with_celery.py").write_text(CELERY_TASKS, encoding="utf-8")
    (found / "project.py").write_text(DJANGO_PROJECT, encoding="utf-8")
    return found


@pytest.fixture(scope="module")
def sessions(folder):
    """Starts the cluster `demo-shop`; gives what counts its open sessions."""
    with pytest.MonkeyPatch.context() as patch:
        patch.syspath_prepend(folder)
        patch.delitem(sys.modules, "shop", raising=False)
        with (
            raft_cluster(folder / "demo-shop", machine="shop:Shop", nodes=1) as nodes,
            nodes.client() as client,
        ):
            del sys.modules["shop"]
            ClusterFile(FORMAT, (NodeEntry("n1", nodes.addresses[0]),)).write(folder / "demo-shop")
            yield lambda: client.options(machine=SESSIONS, deadline=TIMEOUT).call(Sessions.count)


@contextmanager
def running(folder, words, stop=signal.SIGTERM):
    """A server, which must end by the signal, and without a traceback."""
    with (folder / "log").open("w+") as log:
        command = [sys.executable, "-m", *words.split()]
        process = subprocess.Popen(command, cwd=folder, stdout=log, stderr=log, process_group=0)
        try:
            yield process
            process.send_signal(stop)
            process.wait(TIMEOUT)
        finally:
            if process.poll() is None:
                os.killpg(process.pid, signal.SIGKILL)
                process.wait()
            sys.stderr.write(said := (folder / "log").read_text())
    assert "Traceback" not in said


def sell(port, item):
    def answer():
        with suppress(URLError), build_opener(ProxyHandler({})).open(url, b"", TIMEOUT) as response:
            return json.load(response)

    url = f"http://127.0.0.1:{port}/sell/{item}?price=3"
    return wait_until(answer, TIMEOUT)


def test_ctrl_c_ends_uvicorn_whether_web_sockets_were_closed_or_are_open(folder, sessions):
    (port,) = reserve_ports(1)
    url = f"ws://127.0.0.1:{port}/sales"
    with running(folder, f"uvicorn with_fastapi:app --port {port}", signal.SIGINT) as server:
        sell(port, "history")
        with connect(url, proxy=None, open_timeout=TIMEOUT) as stays:
            with connect(url, proxy=None, open_timeout=TIMEOUT) as leaves:
                leaves.send("are you there?")
                sell(port, "tea")
                for socket in (stays, leaves):
                    assert json.loads(socket.recv(TIMEOUT)) == {"item": "tea", "price": 3}
            assert sessions() == 1
            server.send_signal(signal.SIGINT)
            with pytest.raises(ConnectionClosed):
                stays.recv(TIMEOUT)
            server.wait(TIMEOUT)
    wait_until(lambda: not sessions(), TIMEOUT)


@pytest.mark.parametrize("program", [TWO_TEST_CLIENTS, ENDS_IN_SEVERAL_WAYS], ids=["TestClient", "exits"])
def test_a_program_leaves_no_session(folder, sessions, program):
    command = [sys.executable, "-c", program]
    done = run_program(command, cwd=folder, timeout=4 * TIMEOUT)
    assert (done.returncode, done.stderr) == (0, "")
    wait_until(lambda: not sessions(), TIMEOUT)


def test_the_guides_tests_pass_and_leave_the_developers_cluster_alone(folder, sessions):
    sell_own = ("call", "sell", "tea", "1", "--dir", folder / "demo-shop")
    takings = int(succeed(*sell_own))
    command = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", "test_with_fastapi.py"]
    done = run_program(
        command, cwd=folder, timeout=4 * TIMEOUT, env={**os.environ, "RAFTLOG_NODES": "demo-shop"}
    )
    assert "2 passed" in done.stdout, done.stdout
    assert int(succeed(*sell_own)) == takings + 1


@pytest.mark.parametrize("app", ["--preload with_flask:app", "project:application"], ids=["Flask", "Django"])
def test_each_worker_of_gunicorn_opens_a_session_and_closes_it(folder, sessions, app):
    (port,) = reserve_ports(1)
    with running(folder, f"gunicorn --workers 2 --no-control-socket --bind 127.0.0.1:{port} {app}"):
        assert sell(port, "tea")["takings"] + 3 == sell(port, "tea")["takings"]
        assert sessions() in (1, 2)
    wait_until(lambda: not sessions(), TIMEOUT)


def test_a_forked_worker_of_celery_opens_a_session_and_closes_it(folder, sessions):
    send = ["celery", "--app", "with_celery", "call", "with_celery.sell", "--args", '["tea", 3]']
    subprocess.run([sys.executable, "-m", *send], cwd=folder, check=True, capture_output=True)
    with running(folder, "celery --app with_celery worker --concurrency 2 --pool prefork --loglevel info"):
        wait_until(lambda: "succeeded" in (folder / "log").read_text(), TIMEOUT)
        assert sessions() == 1
    wait_until(lambda: not sessions(), TIMEOUT)
