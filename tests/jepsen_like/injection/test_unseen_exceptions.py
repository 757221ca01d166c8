"""An exception that reaches no caller is reported once, with its line."""

import pytest

from jepsen_like import UnseenExceptionWarning, simulate
from jepsen_like.real.raft_cluster import raft_cluster
from raftlog import CallUnknown, MachineFault
from tests.jepsen_like.injection.machines import Faulty, Mailer
from tests.jepsen_like.user.pytest_subprocess import run_pytest

SHARED = """
import pytest
from tests.jepsen_like.injection.machines import Faulty

pytestmark = pytest.mark.raft_cluster(machine=Faulty, nodes=1, scope="module")


def test_without_a_check(raft_cluster):
    with raft_cluster.client(deadline=60) as client:
        client.call(Faulty.set)


def test_with_a_replay(raft_cluster):
    raft_cluster.kill().end()
    raft_cluster.check()
"""


@pytest.mark.real
@pytest.mark.slow
def test_on_real_nodes(tmp_path, capsys):
    with raft_cluster(tmp_path, machine=[Faulty, Mailer]) as cluster:
        with cluster.client(deadline=60, machine="faulty") as client:
            client.call(Faulty.set)
            client.machine("mailer").call(Mailer.emit)
            cluster.advance_time("1h")
            with pytest.raises(MachineFault, match=r"KeyError: 'in the timer' \(injection/machines.py line"):
                client.call(Faulty.lapse)
        app = cluster.application()
        with app.client(deadline=60, machine="faulty") as client:
            client.call(Faulty.set)
            with app.lose_response(), pytest.raises(CallUnknown):
                client.options(deadline=3).call(Faulty.lapse)
        with pytest.warns(UnseenExceptionWarning) as caught:
            cluster.check()
    (text,) = (str(warning.message) for warning in caught)
    assert text.count("Faulty.lapse raised KeyError: 'in the timer' (injection/machines.py line") == 1
    assert text.count("Faulty.session_ended raised KeyError") == 1
    assert "the lost response to app's lapse() was a fault" in text
    assert text.count('raise KeyError("in the handler")') == 1
    assert capsys.readouterr().out.count("the handler mail failed") == 1


@pytest.mark.real
@pytest.mark.slow
def test_a_shared_cluster_blames_the_test_that_caused_the_exception(tmp_path):
    (tmp_path / "test_it.py").write_text(SHARED)
    output = run_pytest(tmp_path, "--tb=line", "-rE")
    assert "2 passed, 1 error" in output, output
    assert "ERROR test_it.py::test_without_a_check" in output
    assert "in the cleanup" in output


@pytest.mark.medium
def test_a_handler_in_a_simulation():
    async def emit(client, random):
        await client.call(Mailer.emit)

    with pytest.warns(UnseenExceptionWarning, match="under seed 0, the handler mail has failed") as caught:
        report = simulate(
            Mailer, emit, seeds=2, span="2s", rate=2, faults=(), another_process=False, slow=None
        )
    assert len(caught) == 1
    assert 'raise KeyError("in the handler")' in str(report)
