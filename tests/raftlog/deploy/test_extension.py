"""`Deploy` waits for each group to catch up before it checks a changed class again."""

import asyncio
from types import SimpleNamespace

from raftlog.deploy.extension import Deploy
from raftlog.testing.loop import run


def test_the_check_gives_up_a_read_at_a_replica_that_has_become_a_standby():
    """A standby answers reads only after the switch, and the switch waits for the check."""
    standbys = set()
    node = SimpleNamespace(
        wal=SimpleNamespace(groups=lambda: [1]),
        stands_by=standbys.__contains__,
        serves=lambda group: True,
        is_group_serving=lambda group: True,
        read=lambda group, level, done: asyncio.get_running_loop().call_later(5, standbys.add, group),
    )
    deploy = SimpleNamespace(_node=node, deployers={1: SimpleNamespace(has_whole_log=True)})

    async def ask_twice():
        async with asyncio.timeout(60):
            return [await Deploy._has_caught_up(deploy, 1) for _ in range(2)]

    assert run(ask_twice()) == [False, True]
