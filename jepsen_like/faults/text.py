"""One-line descriptions of faults for traces and plots, such as `kill n1, n3, down for 250ms`."""

from dataclasses import fields

from jepsen_like import faults
from jepsen_like.faults import LEADER, AnyFault, FixtureOnly
from raftlog.core.ids import Micros
from raftlog.testing.network import NetworkConditions


def fault_text(fault: AnyFault) -> str:
    """Describe a fault and its duration, but not its start time."""
    text = short_fault_text(fault)
    if isinstance(fault, faults.IsolatedLeader):
        text += f", each for {span_text(fault.alone)}"
    if down := getattr(fault, "down", 0):
        condition = " if it ends" if isinstance(fault, faults.DiskFails | faults.Failpoint) else ""
        text += f", down for {span_text(down)}{condition}"
    if span := getattr(fault, "span", 0):
        text += f" for {span_text(span)}"
    return text


def short_fault_text(fault: AnyFault | FixtureOnly) -> str:
    """Describe a fault without its start time and duration."""
    match fault:
        case faults.Crash():
            return f"power loss: {_join_names(fault.nodes)}"
        case faults.Kill() | faults.Stop() | faults.Pause() | faults.Hang() | faults.Ring():
            return f"{type(fault).__name__.lower()} {_join_names(fault.nodes)}"
        case faults.Wipe() | faults.Campaign() | faults.Upgrade() | faults.Drain():
            return f"{type(fault).__name__.lower()} {fault.node}"
        case faults.Partition():
            return f"partition {' | '.join(map(_join_names, fault.sides))}"
        case faults.OneWay():
            return f"one way: nothing from {_join_names(fault.origins)} to {_join_names(fault.targets)}"
        case faults.IsolatedLeader():
            return f"isolate leaders with {fault.node}{', whose disk stalls' if fault.stalls else ''}"
        case faults.Squall():
            return f"squall: {network_conditions_text(fault.weather)}"
        case faults.SlowLink():
            return f"slow link {fault.origin} -> {fault.target}: {span_text(fault.delay)} longer"
        case faults.Drift():
            return f"clock of {fault.node} runs {fault.ppm / 10_000:+g}%"
        case faults.WallJump():
            return f"wall clock of {fault.node} {fault.by / 1_000_000:+g} s"
        case faults.DiskStall():
            return f"disk of {fault.node} stalls"
        case faults.DiskSlow():
            return f"disk of {fault.node}: {span_text(fault.latency)} a sync"
        case faults.DiskFails():
            return f"disk of {fault.node} fails the next {fault.operation}"
        case faults.DiskFull():
            return f"disk of {fault.node} is full"
        case faults.Damage():
            return f"damage {fault.node}: {fault.how} at {fault.place:.0%} of the file"
        case faults.DamageSnapshot():
            return f"damage a snapshot of {fault.node}: {fault.how}"
        case faults.Failpoint():
            return f"failpoint {fault.arm} on {fault.node}"
        case faults.MemberChange():
            options = ", forced" * fault.force + ", blind" * fault.blind
            return f"membership: {fault.how} {_join_names(fault.nodes)}{options}"
        case faults.Readdress():
            return "all nodes get other addresses"
        case faults.NewCluster():
            return f"a new cluster is made from a {fault.source}"
        case faults.AddGroup():
            shards = f", {fault.shards} shards" if fault.shards else ""
            replicas = f", {fault.replicas} replicas" if fault.replicas else ""
            return f"add the group {fault.name}: {fault.machine}{shards}{replicas}"
        case faults.PauseMoves():
            return "pause placement"
        case faults.SteerMoves():
            return "move replicas by hand, and cancel moves"
        case faults.SetReplicas():
            return f"give {fault.name} {fault.replicas} replicas"
        case faults.MoveScenario():
            return f"scenario {fault.how}"
        case faults.SplitMachine():
            return f"split the journals into {fault.shards} shards"
        case faults.AtSplitStep():
            return f"at the split's step {fault.step} #{fault.occurrence}: {fault.how} ({fault.victims})"
        case faults.SpreadTopics():
            return f"spread {fault.name} over {fault.shards} record groups"
        case faults.AtSpreadStep():
            return f"at the topics' step {fault.step}: {fault.how} ({fault.victims})"
        case faults.Maintenance():
            return f"maintenance: {fault.how}"
        case faults.RemoveGroup():
            return f"remove the group {fault.name}"
        case faults.ChangeClass():
            return f"{fault.node} runs class {fault.to} of the machine"
        case faults.FailAlone():
            return f"a command fails on {fault.node} alone: {fault.how}"
        case faults.DamageTables():
            return f"the tables of {fault.node} are damaged: {fault.how}"
        case faults.SlowCommands():
            return f"commands of {fault.node} take {span_text(fault.latency)}"
        case faults.Poison():
            return "a command that no node can apply"
        case faults.CorrectClocks():
            return "all wall clocks are corrected"
        case faults.StoreTrouble():
            return f"the archive's store: {fault.how}"
        case faults.LoseArchive():
            return f"the archive's store loses data: {fault.how}"
        case faults.RestartArchiver():
            return (
                "restart all archivers with a new key" if fault.new_key else f"kill archiver {fault.number}"
            )
        case faults.ArchiveOnce():
            return "archive --once"
        case faults.CloneCluster():
            return "the cluster is cloned"
        case faults.ChangeTable():
            return f"change the linked table: {fault.how}"
        case faults.Transfer():
            return f"transfer leadership{'' if fault.node == LEADER else f' to {fault.node}'}"
        case faults.RollingUpgrade():
            return f"upgrade {_join_names(fault.nodes)} to {getattr(fault.to, '__name__', fault.to)}"
        case faults.CompactEvents():
            return "compact all events"
        case faults.RejectSubscribers():
            return f"{fault.node} rejects subscribers"
        case faults.CutOff():
            return f"cut off {fault.application}"
        case faults.Delay():
            what = "responses" if fault.responses else "requests"
            return f"delay the {what} of {fault.application} by {span_text(fault.delay)}"
        case faults.LoseRequest() | faults.LoseResponse():
            what = "request" if isinstance(fault, faults.LoseRequest) else "response"
            times = f", {fault.times} times" if fault.times > 1 else ""
            return f"lose the {what} of {fault.application}'s next {fault.call or 'write'}{times}"
        case faults.ResetConnections():
            return f"reset the connections of {fault.application}"
        case faults.ExpireSessions():
            return f"expire the sessions of {fault.application}{fault.during and f' during {fault.during}'}"


def span_text(micros: Micros) -> str:
    """Format a duration as `1.5s` or `250ms`."""
    return f"{micros / 1_000_000:g}s" if micros >= 1_000_000 else f"{micros / 1_000:g}ms"


def network_conditions_text(conditions: NetworkConditions) -> str:
    """Describe the network conditions that differ from the defaults, or return `calm` if none differ."""
    unusual = [
        f"{field.name} {_format_value(getattr(conditions, field.name))}"
        for field in fields(conditions)
        if getattr(conditions, field.name) != field.default
    ]
    return ", ".join(unusual) or "calm"


def _format_value(value: tuple[int, int] | int | float) -> str:
    match value:
        case (low, high):
            return f"{span_text(low)} to {span_text(high)}"
        case float():
            return f"{value:.1%}"
        case _:
            return span_text(value)


def _join_names(names: tuple[str, ...]) -> str:
    return ", ".join(names)
