"""How the cluster differs from the shards and replicas in a node's configuration.

A declaration applies only when its state machine is added. An edited file never splits or moves existing data.
"""

from collections.abc import Iterator, Mapping

from raftlog.core.group_list import GroupList
from raftlog.core.split import running_split
from raftlog.shards.splitting.driver import why_not_multiple


def layout_differences(
    listed: GroupList, first: str, shards: Mapping[str, int], replicas: Mapping[str, int]
) -> Iterator[str]:
    """Yield a sentence with the remedy for each declared number that the cluster lacks. `first` names group 0."""
    for name in sorted({*shards, *replicas}):
        group = next(iter(listed.groups_of(name)), None)
        if (group is None and name != first) or running_split(listed.splits, name):
            continue
        actual, placement = (0, None) if group is None else (group.shards, group.placement)
        if attached := listed.attached_to(name):  # `placement replicas` changes only these
            placement = attached[0].placement
        if (wanted := shards.get(name, actual)) != actual:
            flag = f" --replicas {replicas[name]}" if placement is None and name in replicas else ""
            remedy = (
                "shards can only be multiplied, so"
                if why_not_multiple(name, actual, wanted)
                else f"run `raftlog machine split {name} --shards {wanted}{flag}`, or"
            )
            yield (
                f"it was started with --shards {name}={wanted}, and {name} has {actual or 'no'} shards: {remedy} "
                "correct the setting"
            )
        elif name in replicas and (placement is None or placement.replicas != replicas[name]):
            state = "is on all nodes" if placement is None else f"has {placement.replicas}"
            yield (
                f"it was started with --replicas {name}={replicas[name]}, and {name} {state}: run "
                f"`raftlog placement replicas {name} {replicas[name]}`, or correct the setting"
            )
