"""What first runs print reaches the developer in whole lines."""

from threading import Thread

import pytest

from raftlog.util.first_run import first_run, first_run_of_task, observer, show


@pytest.mark.parametrize("mark", [first_run, first_run_of_task])
def test_no_other_thread_gets_between_the_pieces_of_a_line(monkeypatch, mark):
    shown = []
    monkeypatch.setattr(observer, "show", shown.append)

    def fail():
        with first_run():
            show("failed\n")

    with mark():
        show("announcing")
        (thread := Thread(target=fail)).start()
        thread.join()
        for piece in (" ", "1", "\nno ", "end"):
            show(piece)
    assert shown == ["failed\n", "announcing 1\n", "no end"]
