"""The children of a split come from one division, even if a build is interrupted."""

from unittest.mock import patch

from raftlog.shards.splitting.builder import ChildBuilder
from tests.support.cluster import cluster_test
from tests.support.placement import add_placed, group_list, split_machine
from tests.support.splitting import Visits


@cluster_test()
async def test_a_child_that_other_code_has_left_behind_is_built_again(world):
    digests = {}

    async def write(builder, child, *, is_file, write=ChildBuilder._write):
        if not digests:
            snapshots = builder._context.wal.snapshots
            leftover = snapshots.begin(child.group, builder._meta, snapshots.new_id())
            for piece in child.pieces:
                await leftover.write(piece)
            await leftover.commit(child.digest ^ 1)
        digests[child.group] = child.digest
        return await write(builder, child, is_file=is_file)

    await add_placed(world, "visits", Visits, replicas=1)
    with patch.object(ChildBuilder, "_write", write):
        children = await split_machine(world, "visits", 2)
    assert {child: group_list(world).find(child).birth.digest for child in children} == digests
