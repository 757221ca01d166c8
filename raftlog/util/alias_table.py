"""The module paths and names of earlier releases, which `aliases` keeps working.

Both tables are keyed by a module's present path, and their values are lists separated by whitespace.

- `FORMER_PATHS`: the module's former paths.
- `FORMER_NAMES`: `old=new`, or `old=module:new` for a name that is now in another module.

Add rows only for public modules, for names that a guide mentions, and for paths that an earlier release stores or
starts. Internal modules get no new rows. Type checkers do not see these tables, so a public path also keeps a module.
"""

FORMER_PATHS = {
    "jepsen_like.check.errors": "jepsen_like.check.misused jepsen_like.check.unreadable",
    "jepsen_like.check.formats.edn": "jepsen_like.check.edn",
    "jepsen_like.check.formats.events": "jepsen_like.check.formats.independent_keys",
    "jepsen_like.check.formats.jepsen": """
        jepsen_like.check.formats.edn_history jepsen_like.check.formats.jepsen_log
    """,
    "jepsen_like.check.formats.jsonl": "jepsen_like.check.jsonl",
    "jepsen_like.check.linearizable.checker": "jepsen_like.check.linearizable.ordering",
    "jepsen_like.check.linearizable.search": "jepsen_like.check.linearizable.quick_refutation",
    "jepsen_like.check.linearizable.visualization": """
        jepsen_like.check.linearizable.picture jepsen_like.check.picture
    """,
    "jepsen_like.check.models": "jepsen_like.check.gathering",
    "jepsen_like.check.models.counter": "jepsen_like.check.models.counter_order",
    "jepsen_like.check.models.grow_set": """
        jepsen_like.check.models.set_order jepsen_like.check.models.set_removals
    """,
    "jepsen_like.check.models.model": "jepsen_like.check.model",
    "jepsen_like.check.models.multi_register": "jepsen_like.check.models.multi_register_reads",
    "jepsen_like.check.models.queue": "jepsen_like.check.models.queue_order",
    "jepsen_like.check.specialized.bank": "jepsen_like.check.bank",
    "jepsen_like.check.specialized.counter": "jepsen_like.check.counter",
    "jepsen_like.check.specialized.fenced_lock": "jepsen_like.check.fenced_lock",
    "jepsen_like.check.specialized.set_full": "jepsen_like.check.set_full",
    "jepsen_like.check.specialized.total_queue": "jepsen_like.check.total_queue",
    "jepsen_like.check.specialized.unique_ids": "jepsen_like.check.unique_ids",
    "jepsen_like.check.specialized.watch": "jepsen_like.check.watch",
    "jepsen_like.check.transactions.checker": "jepsen_like.check.transactions.single_reads",
    "jepsen_like.check.transactions.cycles": "jepsen_like.check.transactions.graph",
    "jepsen_like.check.transactions.dependencies": "jepsen_like.check.transactions.versions",
    "jepsen_like.check.verdict": "jepsen_like.check.finding",
    "jepsen_like.cli.against": "jepsen_like.real.external_cluster",
    "jepsen_like.cli.check": "jepsen_like.check.command",
    "jepsen_like.cli.explore": "jepsen_like.sim.explore.command",
    "jepsen_like.cli.mutants": "jepsen_like.mutants.command",
    "jepsen_like.cli.real": "jepsen_like.real.command",
    "jepsen_like.cli.record": "jepsen_like.report.record_command",
    "jepsen_like.cli.replay": "jepsen_like.sim.commands.replay",
    "jepsen_like.cli.report": "jepsen_like.report.pages.command",
    "jepsen_like.cli.shrink": "jepsen_like.sim.commands.shrink",
    "jepsen_like.cli.sim": "jepsen_like.sim.commands.sim",
    "jepsen_like.cli.sim_options": "jepsen_like.sim.commands jepsen_like.sim.commands.options",
    "jepsen_like.cli.soak": "jepsen_like.sim.commands.soak",
    "jepsen_like.cli.verify": "jepsen_like.sim.commands.verify",
    "jepsen_like.faults": "jepsen_like.sim.faults jepsen_like.sim.nemesis",
    "jepsen_like.faults.disk_fault_budget": "jepsen_like.sim.nemesis.atlas",
    "jepsen_like.faults.links": "jepsen_like.sim.nemesis.links",
    "jepsen_like.faults.membership_changes": "jepsen_like.sim.nemesis.membership_changes",
    "jepsen_like.faults.quorums": "jepsen_like.sim.nemesis.quorums",
    "jepsen_like.faults.text": "jepsen_like.report.fault_text",
    "jepsen_like.mutants.guarding_tests": "jepsen_like.mutants.own_tests",
    "jepsen_like.mutants.patching": "jepsen_like.mutants.plant",
    "jepsen_like.real.containers.cluster": """
        jepsen_like.real.containers.attachments jepsen_like.real.containers.system
    """,
    "jepsen_like.real.containers.container": "jepsen_like.real.containers.engine",
    "jepsen_like.real.control": "jepsen_like.cluster.orders",
    "jepsen_like.real.faults.nemesis": "jepsen_like.real.faults.corruption",
    "jepsen_like.real.network.network": "jepsen_like.cluster.network",
    "jepsen_like.real.network.proxy": "jepsen_like.real.network.proxies",
    "jepsen_like.real.nodes.cluster": "jepsen_like.real.nodes.membership",
    "jepsen_like.real.nodes.cluster_base": """
        jepsen_like.cluster.observed jepsen_like.real.nodes.raftlog_cluster
    """,
    "jepsen_like.real.nodes.host": "jepsen_like.cluster.host",
    "jepsen_like.real.raft_cluster": "jepsen_like.cluster.blocking jepsen_like.real.shared_clusters",
    "jepsen_like.real.runs.clients": "jepsen_like.cluster.callers",
    "jepsen_like.real.runs.recovery_times": "jepsen_like.real.runs.recovery",
    "jepsen_like.real.runs.run": "jepsen_like.cluster.run",
    "jepsen_like.real.system": "jepsen_like.cluster.system",
    "jepsen_like.real.trial": "jepsen_like.cluster.trial",
    "jepsen_like.report.pages.files": "jepsen_like.report.pages.written",
    "jepsen_like.report.pages.plot": "jepsen_like.report.pages.scale",
    "jepsen_like.report.summary": "jepsen_like.report.oracles",
    "jepsen_like.report.trace": "jepsen_like.report.readable_trace",
    "jepsen_like.sim.campaign.build_info": "jepsen_like.sim.campaign.build",
    "jepsen_like.sim.campaign.coverage_gates": "jepsen_like.sim.campaign.gates",
    "jepsen_like.sim.campaign.statistics": "jepsen_like.sim.campaign.tally",
    "jepsen_like.sim.campaign.verdict": "jepsen_like.sim.campaign.judge jepsen_like.sim.judge",
    "jepsen_like.sim.core.clients.clients": """
        jepsen_like.sim.core.clients.client jepsen_like.sim.core.clients.outcomes
    """,
    "jepsen_like.sim.core.context": "jepsen_like.sim.core.trace",
    "jepsen_like.sim.core.environment.disk": "jepsen_like.sim.core.environment.store",
    "jepsen_like.sim.core.nemesis.nemesis": """
        jepsen_like.sim.core.nemesis.links jepsen_like.sim.core.nemesis.operator
    """,
    "jepsen_like.sim.core.nemesis.targets": "jepsen_like.sim.core.nemesis.scene",
    "jepsen_like.sim.core.nodes.driver": """
        jepsen_like.sim.core.nodes.applying jepsen_like.sim.core.nodes.disks
    """,
    "jepsen_like.sim.core.nodes.requests": "jepsen_like.sim.core.nodes.serving",
    "jepsen_like.sim.core.recovery": "jepsen_like.sim.core.healing",
    "jepsen_like.sim.disk_image": "jepsen_like.sim.image",
    "jepsen_like.sim.explore.nodes.disk": "jepsen_like.sim.explore.nodes.store",
    "jepsen_like.sim.explore.nodes.step": "jepsen_like.sim.explore.nodes.turn",
    "jepsen_like.sim.explore.space": "jepsen_like.sim.explore.budget jepsen_like.sim.explore.history",
    "jepsen_like.sim.invariants.catalog": "jepsen_like.sim.invariants.table",
    "jepsen_like.sim.invariants.core_view": "jepsen_like.sim.invariants.view",
    "jepsen_like.sim.invariants.history.committed_log": "jepsen_like.sim.invariants.history.applied_states",
    "jepsen_like.sim.invariants.history.leaders": "jepsen_like.sim.invariants.history.membership_steps",
    "jepsen_like.sim.invariants.rules.leases": """
        jepsen_like.sim.invariants.rules.promises jepsen_like.sim.invariants.rules.read_rounds
    """,
    "jepsen_like.sim.invariants.rules.limits": """
        jepsen_like.sim.invariants.rules.bounds jepsen_like.sim.invariants.rules.disk_space
    """,
    "jepsen_like.sim.invariants.rules.responses": "jepsen_like.sim.invariants.rules.answers",
    "jepsen_like.sim.machines": "jepsen_like.sim.stores",
    "jepsen_like.sim.machines.kv_unversioned_edit": "jepsen_like.sim.stores.mended",
    "jepsen_like.sim.machines.kv_v1": "jepsen_like.sim.stores.first",
    "jepsen_like.sim.machines.kv_v2": "jepsen_like.sim.stores.migrated",
    "jepsen_like.sim.machines.registry": "jepsen_like.sim.stores.classes",
    "jepsen_like.sim.machines.sql": "jepsen_like.sim.stores.tables",
    "jepsen_like.sim.machines.topics": "jepsen_like.sim.stores.records",
    "jepsen_like.sim.node.clients.transactional_producers": "jepsen_like.sim.node.clients.transactional",
    "jepsen_like.sim.node.clients.transactions": "jepsen_like.sim.node.clients.open_transactions",
    "jepsen_like.sim.node.disks.integrity": "jepsen_like.sim.node.disks.expected",
    "jepsen_like.sim.node.disks.snapshot_states": "jepsen_like.sim.node.disks.states",
    "jepsen_like.sim.node.fault_effects": "jepsen_like.sim.node.effects",
    "jepsen_like.sim.node.group": "jepsen_like.sim.node.machines",
    "jepsen_like.sim.node.hosts.observed_node": """
        jepsen_like.sim.node.hosts.group_observer jepsen_like.sim.node.hosts.observed
    """,
    "jepsen_like.sim.node.hosts.process": "jepsen_like.sim.node.hosts.decisions",
    "jepsen_like.sim.node.nemesis.active_faults": "jepsen_like.sim.node.nemesis.under_way",
    "jepsen_like.sim.node.nemesis.operator_actions": """
        jepsen_like.sim.node.nemesis.backups jepsen_like.sim.node.nemesis.groups
        jepsen_like.sim.node.nemesis.membership
    """,
    "jepsen_like.sim.node.recovery": "jepsen_like.sim.node.group_recovery jepsen_like.sim.node.repair",
    "jepsen_like.sim.node.restored_cluster": "jepsen_like.sim.node.new_cluster",
    "jepsen_like.sim.node.world": "jepsen_like.sim.node.traffic",
    "jepsen_like.sim.shrinker": """
        jepsen_like.sim.shrinking jepsen_like.sim.shrinking.reductions jepsen_like.sim.shrinking.shrinker
    """,
    "jepsen_like.sim.swarm.optional_features": "jepsen_like.sim.swarm.groups jepsen_like.sim.swarm.later",
    "jepsen_like.sim.swarm.plans": "jepsen_like.sim.swarm.draw jepsen_like.sim.swarm.mixture",
    "jepsen_like.sim.swarm.random_choices": "jepsen_like.sim.swarm.chance",
    "jepsen_like.sim.swarm.single_faults": "jepsen_like.sim.swarm.kinds",
    "jepsen_like.sim.verdict": "jepsen_like.sim.invariants.violation",
    "jepsen_like.user.generated_workload": "jepsen_like.user.drawn",
    "jepsen_like.user.local_replay": "jepsen_like.user.script",
    "jepsen_like.user.monitored_machine": "jepsen_like.user.monitored",
    "jepsen_like.user.shrinker": "jepsen_like.user.fewest jepsen_like.user.fewest_actions",
    "jepsen_like.user.simulate": "jepsen_like.user.campaign jepsen_like.user.runner",
    "jepsen_like.util.console": "jepsen_like.console",
    "jepsen_like.util.exit_codes": "jepsen_like.exits",
    "jepsen_like.util.html": "jepsen_like.markup",
    "jepsen_like.util.process_pool": "jepsen_like.process_pool",
    "jepsen_like.workloads.bank": "jepsen_like.workloads.banks",
    "jepsen_like.workloads.counter": "jepsen_like.workloads.counters",
    "jepsen_like.workloads.grow_set": "jepsen_like.workloads.sets",
    "jepsen_like.workloads.list_append": "jepsen_like.workloads.appends",
    "jepsen_like.workloads.lock": "jepsen_like.workloads.locks",
    "jepsen_like.workloads.queue": "jepsen_like.workloads.queues",
    "jepsen_like.workloads.register": "jepsen_like.workloads.registers",
    "jepsen_like.workloads.registry": "jepsen_like.workloads.names",
    "jepsen_like.workloads.watch": "jepsen_like.workloads.watches",
    "raftlog.admin": "raftlog.operations",
    "raftlog.admin.backup": "raftlog.backup raftlog.operations.backup",
    "raftlog.admin.backup.format": "raftlog.backup.format raftlog.operations.backup.format",
    "raftlog.admin.backup.offline_node": "raftlog.operations.backup.offline_node",
    "raftlog.admin.backup.online": "raftlog.backup.taking raftlog.operations.backup.taking",
    "raftlog.admin.backup.reader": """
        raftlog.backup.checking raftlog.backup.reading raftlog.operations.backup.checking
        raftlog.operations.backup.reading
    """,
    "raftlog.admin.backup.restore": "raftlog.backup.restoring raftlog.operations.backup.restoring",
    "raftlog.admin.backup.rotation": "raftlog.operations.backup.folder",
    "raftlog.admin.backup.salvage": "raftlog.backup.salvage raftlog.operations.backup.salvage",
    "raftlog.admin.backup.sqlite_conversion": "raftlog.operations.backup.sqlite",
    "raftlog.admin.backup.writer": "raftlog.backup.writing raftlog.operations.backup.writing",
    "raftlog.admin.bootstrap": """
        raftlog.bootstrap raftlog.operations.bootstrap raftlog.operations.discovery
    """,
    "raftlog.admin.certificates": "raftlog.operations.certificates",
    "raftlog.admin.client": "raftlog.admin.operator",
    "raftlog.admin.codec": "raftlog.admin.messages",
    "raftlog.admin.group_view": "raftlog.operations.groups",
    "raftlog.admin.local_cluster": """
        raftlog.cluster raftlog.cluster.foreign raftlog.cluster.local raftlog.cluster.process
    """,
    "raftlog.admin.machines": "raftlog.operations.machines",
    "raftlog.admin.members": "raftlog.members raftlog.operations.members",
    "raftlog.admin.members.changes": "raftlog.members.changing raftlog.operations.members.changing",
    "raftlog.admin.members.commands": "raftlog.operations.members.commands",
    "raftlog.admin.members.joining": "raftlog.members.joining raftlog.operations.members.joining",
    "raftlog.admin.members.view": "raftlog.members.view raftlog.operations.members.view",
    "raftlog.admin.snapshots": """
        raftlog.backup.asking raftlog.operations.backup.asking raftlog.operations.snapshot
        raftlog.operations.snapshot_fetching
    """,
    "raftlog.admin.state_comparison": "raftlog.operations.comparison",
    "raftlog.admin.status": "raftlog.operations.status",
    "raftlog.admin.values": "raftlog.admin.archive_values",
    "raftlog.archive.files": "raftlog.archive.stored",
    "raftlog.archive.files.archive_files": "raftlog.archive.stored.files",
    "raftlog.archive.files.catalog": "raftlog.archive.stored.catalog",
    "raftlog.archive.files.encryption": "raftlog.archive.stored.keys",
    "raftlog.archive.files.format": "raftlog.archive.stored.format",
    "raftlog.archive.files.store": "raftlog.archive.stored.store",
    "raftlog.archive.query_worker": "raftlog.archive.answering",
    "raftlog.archive.reading.bisection": "raftlog.archive.reading.search",
    "raftlog.archive.reading.class_loader": "raftlog.archive.reading.classes",
    "raftlog.archive.reading.comparison": """
        raftlog.archive.reading.differences raftlog.archive.reading.reference
    """,
    "raftlog.archive.reading.consistent_cut": "raftlog.archive.reading.cut",
    "raftlog.archive.reading.debugger": "raftlog.archive.reading.debugging",
    "raftlog.archive.reading.inspection": """
        raftlog.archive.reading.contents raftlog.archive.reading.verifying
    """,
    "raftlog.archive.reading.restore": "raftlog.archive.reading.restoring",
    "raftlog.archive.writing.active_archiver": "raftlog.archive.writing.shift",
    "raftlog.archive.writing.archiver": "raftlog.archive.writing.presence",
    "raftlog.archive.writing.retention": "raftlog.archive.writing.removal",
    "raftlog.checks": "raftlog.machine.checking",
    "raftlog.archive.resharding": "raftlog.admin.backup.resharding",
    "raftlog.checks.audit": "raftlog.machine.checking.audit",
    "raftlog.checks.call_source": "raftlog.machine.checking.source_text",
    "raftlog.checks.command_log": "raftlog.machine.checking.command_log raftlog.machine.checking.timed_log",
    "raftlog.checks.detectors.divergence": "raftlog.machine.checking.first_unlike",
    "raftlog.checks.detectors.environment": "raftlog.machine.checking.surroundings",
    "raftlog.checks.detectors.global_mutation": "raftlog.machine.checking.outside",
    "raftlog.checks.detectors.import_time_reads": """
        raftlog.machine.checking.altered raftlog.machine.checking.imported
    """,
    "raftlog.checks.detectors.timeout": "raftlog.machine.checking.endless",
    "raftlog.checks.detectors.tracing": """
        raftlog.machine.checking.exceptions raftlog.machine.checking.tracing
    """,
    "raftlog.checks.determinism": """
        raftlog.machine.check raftlog.machine.checking.check raftlog.machine.checking.drawn_check
    """,
    "raftlog.checks.diagnosis.causes": "raftlog.machine.checking.reasons",
    "raftlog.checks.diagnosis.failure_trace": """
        raftlog.machine.checking.last_calls raftlog.machine.checking.statement_trace
    """,
    "raftlog.checks.diagnosis.line_coverage": "raftlog.machine.checking.executed",
    "raftlog.checks.diagnosis.lint": "raftlog.machine.checking.suspects",
    "raftlog.checks.diagnosis.object_identity": "raftlog.machine.checking.identity",
    "raftlog.checks.diagnosis.shrinker": "raftlog.machine.checking.fewest",
    "raftlog.checks.float_rounding": "raftlog.machine.checking.rounding",
    "raftlog.checks.formatting": "raftlog.machine.checking.text",
    "raftlog.checks.generate": "raftlog.machine.checking.drawn",
    "raftlog.checks.generate.calls": "raftlog.machine.checking.drawn.calls",
    "raftlog.checks.generate.logs": """
        raftlog.machine.checking.drawn.excuses raftlog.machine.checking.drawn.expiry
        raftlog.machine.checking.drawn.log raftlog.machine.checking.drawn.times
    """,
    "raftlog.checks.generate.values": """
        raftlog.machine.checking.drawn.known raftlog.machine.checking.drawn.values
    """,
    "raftlog.checks.replay": "raftlog.machine.checking.steps raftlog.machine.checking.wrapper",
    "raftlog.checks.replicas": "raftlog.machine.checking.replicas raftlog.machine.checking.session_ends",
    "raftlog.checks.reproduction": "raftlog.machine.checking.reproduction",
    "raftlog.checks.state_growth": "raftlog.machine.checking.growth",
    "raftlog.checks.subprocess_replay": """
        raftlog.machine.checking.other_process raftlog.machine.checking.replay_process
    """,
    "raftlog.checks.unordered_sql": "raftlog.machine.checking.selects raftlog.machine.checking.statements",
    "raftlog.checks.upgrade": "raftlog.operations.upgrades",
    "raftlog.cli.archive_options": "raftlog.cli.past raftlog.cli.past.options",
    "raftlog.cli.commands.backup": "raftlog.cli.backup",
    "raftlog.cli.commands.cluster": "raftlog.cli.cluster",
    "raftlog.cli.commands.docs": "raftlog.cli.manual",
    "raftlog.cli.commands.init": "raftlog.cli.init",
    "raftlog.cli.commands.log": "raftlog.cli.log",
    "raftlog.cli.commands.member": "raftlog.cli.member",
    "raftlog.cli.commands.restore": "raftlog.cli.past.restoring raftlog.cli.restore",
    "raftlog.cli.commands.salvage": "raftlog.cli.salvage",
    "raftlog.cli.commands.serve": "raftlog.cli.retention raftlog.cli.serve raftlog.cli.toml",
    "raftlog.cli.commands.snapshot": "raftlog.cli.snapshot",
    "raftlog.cli.commands.status": "raftlog.cli.status",
    "raftlog.cli.commands.transfer": "raftlog.cli.transfer",
    "raftlog.cli.commands.version": "raftlog.cli.version",
    "raftlog.cli.demo": "raftlog.demo raftlog.demo.failover raftlog.demo.files",
    "raftlog.cli.exit_codes": "raftlog.cli.exits",
    "raftlog.cli.history_format": "raftlog.cli.past.text",
    "raftlog.cli.invocation": "raftlog.cli.targets",
    "raftlog.cli.machines": "raftlog.cli.chosen_machine raftlog.cli.machine",
    "raftlog.cli.past_queries": "raftlog.cli.past.asking",
    "raftlog.cli.stopped_node": "raftlog.cli.stopped",
    "raftlog.client.address_picker": "raftlog.client.addresses",
    "raftlog.client.cluster_file": "raftlog.cluster.file",
    "raftlog.client.engine.connection": "raftlog.client.connection",
    "raftlog.client.engine.engine": "raftlog.client.engine.frames",
    "raftlog.client.engine.ordered_engine": "raftlog.client.engine.ordered raftlog.client.ordered",
    "raftlog.client.engine.pending_calls": """
        raftlog.client.engine.errors raftlog.client.engine.pending raftlog.client.pending
    """,
    "raftlog.client.engine.retries": "raftlog.client.engine.retry_queue",
    "raftlog.client.engine.session": """
        raftlog.client.engine.renewal raftlog.client.renewal raftlog.client.session
    """,
    "raftlog.client.loop_thread": "raftlog.client.exits raftlog.client.hosted raftlog.client.hosting",
    "raftlog.client.methods": "raftlog.client.calls",
    "raftlog.client.options": "raftlog.client.engine.options raftlog.client.limits",
    "raftlog.client.router": "raftlog.client.shared_links",
    "raftlog.client.subscription": "raftlog.client.until",
    "raftlog.core.leadership.digest_comparison": """
        raftlog.core.comparison raftlog.core.leadership.comparison
    """,
    "raftlog.core.leadership.log_clock": "raftlog.core.log_clock",
    "raftlog.core.leadership.progress": "raftlog.core.progress",
    "raftlog.core.leadership.reconfiguration": "raftlog.core.catchup raftlog.core.leadership.catchup",
    "raftlog.core.leadership.replication": "raftlog.core.leadership.thrift",
    "raftlog.core.leadership.state_comparison": "raftlog.core.leadership.state_tally",
    "raftlog.core.membership_change": "raftlog.core.change",
    "raftlog.core.persistent_state": "raftlog.core.durable",
    "raftlog.core.roles.follower": "raftlog.core.state.lost_entries",
    "raftlog.core.state.fence": "raftlog.core.fence",
    "raftlog.core.state.fence_transitions": "raftlog.core.state.fencing",
    "raftlog.core.state.log": "raftlog.core.log",
    "raftlog.core.state.snapshot_install": "raftlog.core.state.installation",
    "raftlog.core.state.state": "raftlog.core.outbox raftlog.core.state.outbox",
    "raftlog.machine.applying.applier": "raftlog.machine.applier raftlog.machine.applying.checks",
    "raftlog.machine.applying.class_versions": "raftlog.machine.applying.generations",
    "raftlog.machine.applying.command_runner": """
        raftlog.machine.applying.longest_times raftlog.machine.applying.pace raftlog.machine.applying.runner
        raftlog.machine.pace
    """,
    "raftlog.machine.applying.faults": """
        raftlog.machine.applying.interruption raftlog.machine.applying.reports
    """,
    "raftlog.machine.code.fingerprint": "raftlog.machine.applying.code",
    "raftlog.machine.applying.snapshot_check": "raftlog.machine.applying.readback",
    "raftlog.machine.applying.state_parts": "raftlog.machine.applying.parts",
    "raftlog.machine.command_catalog": "raftlog.machine.known_calls",
    "raftlog.machine.method": "raftlog.machine.arguments",
    "raftlog.machine.values.object_fields": "raftlog.machine.object_fields raftlog.machine.objects",
    "raftlog.machine.saving.attributes": "raftlog.machine.saving.comparison raftlog.machine.saving.state",
    "raftlog.machine.saving.plain_data": "raftlog.machine.plain raftlog.machine.saving.plain",
    "raftlog.machine.saving.shared_file": "raftlog.machine.saving.shared",
    "raftlog.machine.saving.strategy": "raftlog.machine.saving.chosen raftlog.machine.saving.composed",
    "raftlog.machine.saving.stream_format": "raftlog.machine.saving.snapshot raftlog.machine.snapshot",
    "raftlog.machine.serialization": "raftlog.machine.wire",
    "raftlog.machine.builtin.sessions": """
        raftlog.machine.sessions
        raftlog.machine.answers raftlog.machine.session_table raftlog.machine.session_table.answers
        raftlog.machine.session_table.expiry_heap raftlog.machine.session_table.sessions
    """,
    "raftlog.machine.state_machine": "raftlog.machine.contract raftlog.machine.former_names",
    "raftlog.machine.timer_requests": "raftlog.machine.timer_changes",
    "raftlog.machine.typed_machine": "raftlog.machine.nesting raftlog.machine.typed",
    "raftlog.node.state.apply_queue": "raftlog.node.applying.command_reports",
    "raftlog.node.applying.event_stream": "raftlog.node.applying.events raftlog.node.events",
    "raftlog.node.applying.machine_thread": "raftlog.node.applying.runner raftlog.node.applying.watchdog",
    "raftlog.node.state.quarantine": "raftlog.node.applying.doubts raftlog.node.applying.quarantine",
    "raftlog.node.calls.blocked_machine": "raftlog.node.calls.overrun",
    "raftlog.node.calls.forwarding": "raftlog.node.calls.forwards",
    "raftlog.node.calls.read_queue": "raftlog.node.calls.waiters",
    "raftlog.node.calls.scheduled_commands": """
        raftlog.node.calls.session_expiry raftlog.node.calls.timer_schedule
    """,
    "raftlog.node.coalesced_heartbeats": "raftlog.node.pulses",
    "raftlog.node.core_logging": "raftlog.node.event_log",
    "raftlog.node.fork": "raftlog.node.copies",
    "raftlog.node.gc_tuning": "raftlog.node.collecting",
    "raftlog.node.group_manager": "raftlog.node.machine_changes raftlog.node.machines",
    "raftlog.node.state.log_feeder": "raftlog.node.log_reader",
    "raftlog.node.log_writer": "raftlog.node.writer",
    "raftlog.node.membership.leadership_transfer": "raftlog.node.membership.transfer",
    "raftlog.node.membership_sync": "raftlog.node.following",
    "raftlog.node.metrics": "raftlog.node.counts raftlog.node.measures",
    "raftlog.node.node": "raftlog.node.entrance raftlog.node.view",
    "raftlog.node.peers": """
        raftlog.node.membership.copies raftlog.node.membership.joining_nodes raftlog.node.membership.leader_address
    """,
    "raftlog.node.rejection_types": "raftlog.node.error_reply",
    "raftlog.node.replay": "raftlog.replay",
    "raftlog.node.replay.__main__": "raftlog.replay.__main__",
    "raftlog.node.replay.builder": "raftlog.replay.process",
    "raftlog.node.replay.file_readers": "raftlog.replay.files",
    "raftlog.node.replay.job": "raftlog.replay.job raftlog.replay.machine",
    "raftlog.node.replay.worker": "raftlog.replay.worker",
    "raftlog.node.replica": "raftlog.node.deferral raftlog.node.replica_view raftlog.node.replicas",
    "raftlog.node.scheduler": "raftlog.node.turns",
    "raftlog.node.snapshots.builders": "raftlog.node.snapshots.makers",
    "raftlog.node.snapshots.retention": "raftlog.node.retention",
    "raftlog.node.snapshots.transfer": """
        raftlog.node.snapshots.fetcher raftlog.node.snapshots.parts raftlog.node.snapshots.source
    """,
    "raftlog.node.state_comparison": "raftlog.node.state_digests",
    "raftlog.server.access.access_control": "raftlog.server.access.access raftlog.server.access.permit",
    "raftlog.server.access.roles": "raftlog.server.access.rights raftlog.server.access.role",
    "raftlog.server.admin_service": """
        raftlog.server.operators raftlog.server.operators.calls raftlog.server.operators.service
    """,
    "raftlog.server.archive_registry": "raftlog.server.archives",
    "raftlog.server.archive_service": "raftlog.server.operators.archiving",
    "raftlog.server.build_info": "raftlog.server.build raftlog.server.runtime",
    "raftlog.server.connection_limit": "raftlog.server.connections",
    "raftlog.server.console": "raftlog.server.http.console",
    "raftlog.server.console.cluster_page": "raftlog.server.http.console.cluster",
    "raftlog.server.console.log_entries": "raftlog.server.http.console.entries raftlog.server.http.entries",
    "raftlog.server.console.machine_page": """
        raftlog.server.http.console.forms raftlog.server.http.console.machines raftlog.server.http.console.values
    """,
    "raftlog.server.console.page": "raftlog.server.http.console.page",
    "raftlog.server.console.past_queries": "raftlog.server.http.console.past",
    "raftlog.server.console.status_poller": "raftlog.server.http.console.watch",
    "raftlog.server.console.time_series": "raftlog.server.http.console.history raftlog.server.http.history",
    "raftlog.server.context": "raftlog.server.disk_space raftlog.server.followed_files",
    "raftlog.server.data_directory": "raftlog.server.directory",
    "raftlog.server.enrollment": "raftlog.server.enrolment",
    "raftlog.server.front_end.port": "raftlog.server.front_end.served",
    "raftlog.server.grpc.log_service": """
        raftlog.server.grpc.log_rpc raftlog.server.grpc.served_link raftlog.server.grpc.unary_rpc
    """,
    "raftlog.server.grpc.port": """
        raftlog.server.grpc.admin_rpc raftlog.server.grpc.health raftlog.server.health
    """,
    "raftlog.server.http.access_guard": "raftlog.server.http.guard",
    "raftlog.server.http.metrics": "raftlog.server.http.metric_families",
    "raftlog.server.http.port": "raftlog.server.http.head_and_options raftlog.server.http.surplus",
    "raftlog.server.http.routing": "raftlog.server.http.machines raftlog.server.http.routes",
    "raftlog.server.http_app": """
        raftlog.server.http.node_http raftlog.server.http.probes raftlog.server.http.status
    """,
    "raftlog.server.http_listener": "raftlog.server.http.listener",
    "raftlog.server.logging_setup": "raftlog.server.reports",
    "raftlog.server.machine_loader": "raftlog.server.machine_spec",
    "raftlog.server.readdress": "raftlog.server.moving",
    "raftlog.server.services": "raftlog.service",
    "raftlog.server.services.client_stream": """
        raftlog.server.services.call_checks raftlog.server.services.conversation
        raftlog.server.services.stream_queries raftlog.service.conversation
    """,
    "raftlog.server.services.limits": "raftlog.service.limits",
    "raftlog.server.services.responses": "raftlog.server.services.answers raftlog.service.answers",
    "raftlog.server.services.routing": "raftlog.server.services.finding",
    "raftlog.server.services.service": "raftlog.service.service",
    "raftlog.server.services.subscriptions": "raftlog.service.subscriptions",
    "raftlog.server.services.unary": "raftlog.service.unary",
    "raftlog.server.startup_progress": "raftlog.server.start",
    "raftlog.server.status": "raftlog.server.operators.status_reply",
    "raftlog.server.upgrade_check": "raftlog.server.class_check",
    "raftlog.sqlite": "raftlog.machine.sql",
    "raftlog.sqlite.authorizer": "raftlog.machine.sql.rules",
    "raftlog.sqlite.database": "raftlog.machine.sql.database",
    "raftlog.machine.saving.database_file": "raftlog.machine.sql.files raftlog.sqlite.database_file",
    "raftlog.sqlite.datetime_functions": "raftlog.machine.sql.moments",
    "raftlog.sqlite.deterministic_functions": "raftlog.machine.sql.functions",
    "raftlog.sqlite.errors": "raftlog.machine.sql.errors",
    "raftlog.sqlite.foreign_keys": "raftlog.machine.sql.references",
    "raftlog.sqlite.machine": "raftlog.machine.sql.machine raftlog.machine.sql.pages",
    "raftlog.sqlite.orm_functions": "raftlog.machine.sql.library_functions",
    "raftlog.sqlite.regexp": "raftlog.machine.sql.regular_expressions",
    "raftlog.sqlite.row_ids": "raftlog.machine.sql.row_ids",
    "raftlog.sqlite.scripts": "raftlog.machine.sql.dumped raftlog.machine.sql.scripts",
    "raftlog.sqlite.slow_statements": "raftlog.machine.sql.slow",
    "raftlog.sqlite.sql_text": "raftlog.machine.sql.text",
    "raftlog.sqlite.statements": "raftlog.machine.sql.statements",
    "raftlog.sqlite.transactions": "raftlog.machine.sql.transactions",
    "raftlog.sqlite.trials": "raftlog.machine.sql.trials",
    "raftlog.storage.atomic_write": "raftlog.storage.whole_files",
    "raftlog.storage.checksummed_file": "raftlog.storage.sealed",
    "raftlog.storage.directory.group_list": "raftlog.storage.directory.listed",
    "raftlog.storage.directory.identity": "raftlog.storage.directory.folder raftlog.storage.identity",
    "raftlog.storage.directory.restored": "raftlog.storage.restored",
    "raftlog.storage.directory.skipped_commands": "raftlog.storage.directory.skipped",
    "raftlog.storage.errors": "raftlog.storage.damage",
    "raftlog.storage.failpoints": "raftlog.storage.intercepted",
    "raftlog.storage.local_disk": "raftlog.storage.local",
    "raftlog.storage.segments.format": "raftlog.storage.format",
    "raftlog.storage.segments.group_index": "raftlog.storage.group raftlog.storage.segments.group",
    "raftlog.storage.segments.records": """
        raftlog.storage.batch raftlog.storage.records raftlog.storage.segments.batch
        raftlog.storage.segments.group_write
    """,
    "raftlog.storage.segments.segment": "raftlog.storage.segment",
    "raftlog.storage.snapshots.shared_parts": "raftlog.storage.snapshots.shared",
    "raftlog.storage.snapshots.store": "raftlog.storage.snapshots.files",
    "raftlog.storage.snapshots.writer": "raftlog.storage.snapshots.steps raftlog.storage.snapshots.writing",
    "raftlog.storage.wal.inspection": "raftlog.storage.inspect raftlog.storage.recovery.inspect",
    "raftlog.storage.wal.opening": """
        raftlog.storage.states raftlog.storage.wal.bootstrap raftlog.storage.wal.states
    """,
    "raftlog.storage.wal.recovery": "raftlog.storage.recovery raftlog.storage.recovery.recovery",
    "raftlog.storage.wal.repair": """
        raftlog.storage.recovery.damage_scan raftlog.storage.recovery.repair raftlog.storage.repair
    """,
    "raftlog.storage.wal.segment_writer": """
        raftlog.storage.segments.next_segment raftlog.storage.wal.writing raftlog.storage.writing
    """,
    "raftlog.storage.wal.wal": """
        raftlog.storage.reading raftlog.storage.wal.admission raftlog.storage.wal.reading
    """,
    "raftlog.testing.client_link": "raftlog.testing.link",
    "raftlog.testing.determinism_guard": "raftlog.testing.sealed",
    "raftlog.testing.disk": "raftlog.testing.operation_faults",
    "raftlog.testing.disk_contents": "raftlog.testing.platter",
    "raftlog.testing.transport": "raftlog.testing.bulk",
    "raftlog.testing.volatile_disk": "raftlog.testing.volatile",
    "raftlog.transport.client": "raftlog.transport.clients",
    "raftlog.transport.client.consistency": "raftlog.transport.clients.levels raftlog.transport.levels",
    "raftlog.transport.client.frames": """
        raftlog.transport.client_frames raftlog.transport.clients.client_frames raftlog.transport.clients.event_frames
        raftlog.transport.clients.fields raftlog.transport.event_frames raftlog.transport.fields
    """,
    "raftlog.transport.client.grpc_link": "raftlog.transport.grpc_link",
    "raftlog.transport.client.link": "raftlog.transport.clients.link raftlog.transport.link",
    "raftlog.transport.client.local_link": "raftlog.transport.clients.local_link",
    "raftlog.transport.client.relay": """
        raftlog.transport.relay raftlog.transport.relay.dialer raftlog.transport.relay.stream
    """,
    "raftlog.transport.client.relay_process": "raftlog.transport.relay.process",
    "raftlog.transport.grpc_errors": "raftlog.transport.grpc.errors",
    "raftlog.transport.grpc_options": "raftlog.transport.grpc.options",
    "raftlog.transport.peer": "raftlog.transport.grpc raftlog.transport.nodes",
    "raftlog.transport.peer.bulk": "raftlog.transport.bulk raftlog.transport.nodes.bulk",
    "raftlog.transport.peer.codec": "raftlog.transport.codec raftlog.transport.nodes.codec",
    "raftlog.transport.peer.connection_log": "raftlog.transport.events raftlog.transport.nodes.events",
    "raftlog.transport.peer.grpc_bulk": "raftlog.transport.grpc.bulk raftlog.transport.grpc_bulk",
    "raftlog.transport.peer.grpc_receiver": """
        raftlog.transport.grpc.receiver raftlog.transport.grpc_receiver
    """,
    "raftlog.transport.peer.grpc_transport": """
        raftlog.transport.grpc.outbox raftlog.transport.grpc.peer raftlog.transport.grpc.sender
        raftlog.transport.grpc_peer raftlog.transport.grpc_sender raftlog.transport.outbox
    """,
    "raftlog.transport.peer.handshake": "raftlog.transport.handshake raftlog.transport.nodes.handshake",
    "raftlog.transport.peer.port": """
        raftlog.transport.frames raftlog.transport.nodes.frames raftlog.transport.nodes.port raftlog.transport.port
    """,
    "raftlog.transport.struct_codec": "raftlog.transport.protobuf",
    "raftlog.transport.tls_reload": "raftlog.transport.renewed_tls",
    "raftlog.upgrade": "raftlog.machine.upgrades",
    "raftlog.upgrade.comparison": """
        raftlog.machine.upgrades.comparison raftlog.machine.upgrades.queries raftlog.machine.upgrades.renames
    """,
    "raftlog.upgrade.diff": "raftlog.machine.upgrades.matching",
    "raftlog.upgrade.flatten": """
        raftlog.machine.upgrades.content raftlog.machine.upgrades.leaves raftlog.machine.upgrades.timers
    """,
    "raftlog.upgrade.process_comparison": "raftlog.replay.changed_class raftlog.replay.version_process",
    "raftlog.upgrade.recorded_commands": "raftlog.replay.recorded",
    "raftlog.upgrade.replay": "raftlog.machine.upgrades.replay",
    "raftlog.upgrade.report": "raftlog.machine.upgrades.causes raftlog.machine.upgrades.report",
    "raftlog.upgrade.schema": "raftlog.machine.upgrades.declared raftlog.machine.upgrades.used",
    "raftlog.upgrade.source_store": "raftlog.replay.kept_code",
    "raftlog.util.aliases": "raftlog.moved",
    "raftlog.util.clock": "raftlog.clock",
    "raftlog.util.event_loop": "raftlog.lazy_timer raftlog.node.answer",
    "raftlog.util.failpoints": """
        raftlog.failpoints raftlog.failpoints.failpoints raftlog.failpoints.points raftlog.failpoints.rules
    """,
    "raftlog.util.file_watcher": "raftlog.transport.watched_files",
    "raftlog.util.fork_safety": "raftlog.transport.fork_safety raftlog.transport.forks",
    "raftlog.util.fsync": "raftlog.syncs",
    "raftlog.util.lazy_import": "raftlog.on_demand",
    "raftlog.util.native_threads": "raftlog.transport.real_threads",
    "raftlog.util.picklable_error": "raftlog.portable",
    "raftlog.util.resource_errors": "raftlog.shortage",
    "raftlog.util.text": "raftlog.text",
    "raftlog.util.worker": "raftlog.worker",
    "raftlog.util.worker.fork": "raftlog.worker.fork",
    "raftlog.util.worker.machine_import": "raftlog.worker.importable raftlog.worker.origin",
    "raftlog.util.worker.process": """
        raftlog.worker.caller raftlog.worker.frames raftlog.worker.priority raftlog.worker.process
    """,
    "statemachines.cli_arguments": "statemachines.arguments",
    "statemachines.held.block": "statemachines.held.interrupt",
    "statemachines.held.blocking_bridge": "statemachines.held.threads",
    "statemachines.held.command_runner": "statemachines.held.command",
    "statemachines.held.lease_keeper": "statemachines.held.tenure",
    "statemachines.kv.cli": "statemachines.kv_cli",
    "statemachines.kv.http": "statemachines.kv_http",
    "statemachines.kv.live_copy": "statemachines.kv_copy",
    "statemachines.kv.roles": "statemachines.kv_roles",
    "statemachines.kv.watch": "statemachines.kv_watch",
    "statemachines.sql.cdc": "statemachines.sql.following",
    "statemachines.sql.change_recorder": "statemachines.sql.recording",
    "statemachines.sql.cli": "statemachines.sql_cli",
    "statemachines.sql.csv_import": "statemachines.sheets",
    "statemachines.sql.csv_import.cells": "statemachines.sheets.cells",
    "statemachines.sql.csv_import.columns": "statemachines.sheets.columns",
    "statemachines.sql.csv_import.importer": "statemachines.sql.csv_files statemachines.sql_import",
    "statemachines.sql.csv_import.rows": "statemachines.sheets.rows",
    "statemachines.sql.csv_import.sheet": "statemachines.sheets.headers statemachines.sheets.sheet",
    "statemachines.sql.dbapi.connection": "statemachines.sql.dbapi.statements",
    "statemachines.sql.dbapi.retry": "statemachines.sql.dbapi.repeated",
    "statemachines.sql.dbapi.shared_clients": "statemachines.sql.dbapi.clients",
    "statemachines.sql.dump": "statemachines.sql_dump",
    "statemachines.sql.link_commands": "statemachines.sql.linked",
    "statemachines.sql.machine": "statemachines.sql.parts",
    "statemachines.sql.rqlite": """
        statemachines.rqlite statemachines.rqlite.results statemachines.rqlite.routes statemachines.rqlite.statements
    """,
    "statemachines.sql.script_runner": "statemachines.sql.script statemachines.sql_script",
    "statemachines.sql.transaction_steps": "statemachines.sql.savepoints statemachines.sql.steps",
    "statemachines.sql.write_lock": "statemachines.sql.turn",
    "statemachines.topics.append_buffer": "statemachines.topics.content",
    "statemachines.topics.cli": "statemachines.topics.transactions_cli",
    "statemachines.topics.compaction": "statemachines.topics.compaction_process",
    "statemachines.topics.compression": "statemachines.topics.codecs",
    "statemachines.topics.consumer_groups": "statemachines.topics.groups",
    "statemachines.topics.fetch": "statemachines.topics.reading",
    "statemachines.topics.kafka.acl_operations": "statemachines.topics.kafka.operations",
    "statemachines.topics.kafka.config_requests": "statemachines.topics.kafka.setting_requests",
    "statemachines.topics.kafka.connection": "statemachines.topics.kafka.features",
    "statemachines.topics.kafka.front_end": "statemachines.topics.kafka.presence",
    "statemachines.topics.kafka.record_requests": "statemachines.topics.kafka.key_check",
    "statemachines.topics.kafka.responses": "statemachines.topics.kafka.answers",
    "statemachines.topics.kafka.transaction_requests": """
        statemachines.topics.kafka.producer_notes statemachines.topics.kafka.transaction_admin
    """,
    "statemachines.topics.kafka.unsupported_requests": "statemachines.topics.kafka.absent_features",
    "statemachines.topics.links.debezium": "statemachines.topics.links.envelope",
    "statemachines.topics.links.json_schema": "statemachines.topics.links.schemas",
    "statemachines.topics.links.restore_check": "statemachines.topics.links.fitting",
    "statemachines.topics.links.row_writer": "statemachines.topics.links.rows",
    "statemachines.topics.links.table_source": "statemachines.topics.links.repairs",
    "statemachines.topics.messages": "statemachines.topics.views",
}

FORMER_NAMES = {
    "jepsen_like.check": "Misused=UnsupportedHistory",
    "jepsen_like.check.checkers": "REMARK=WARNING_PREFIX",
    "jepsen_like.check.errors": "Misused=UnsupportedHistory",
    "jepsen_like.check.formats": "read_edn_at=jepsen_like.check.formats.edn:read_edn_at",
    "jepsen_like.check.formats.edn": "DEEPEST=MAX_DEPTH",
    "jepsen_like.check.formats.events": "events_of=parse_events",
    "jepsen_like.check.formats.files": "MOST_BYTES=MAX_BYTES format_of=detect_format utf8=to_utf8",
    "jepsen_like.check.history": "paired=pair_events",
    "jepsen_like.check.linearizable.checker": "Ordering=ObjectSearch",
    "jepsen_like.check.models.model": "exactly=with_exact_values",
    "jepsen_like.check.specialized.per_key": "each_object=check_per_key",
    "jepsen_like.check.transactions.cycles": "Reach=Reachability",
    "jepsen_like.cli.against": "LEAST_SUCCESSES=MIN_SUCCESSES",
    "jepsen_like.cli.sim": "carry_out=run_campaign",
    "jepsen_like.cli.sim_options": "refuse_reserved=reject_reserved_seed",
    "jepsen_like.cli.verify": "SHOWN=MAX_SHOWN",
    "jepsen_like.faults": "LATER=NEXT_RELEASE Weather=raftlog.testing.network:Weather",
    "jepsen_like.faults.disk_fault_budget": "Atlas=DiskFaultBudget",
    "jepsen_like.faults.quorums": "Halves=VoterSets halves=voter_sets",
    "jepsen_like.faults.text": "weather_text=network_conditions_text",
    "jepsen_like.mutants.campaign": """
        LEAST_LIVENESS_SHARE=MIN_LIVENESS_SHARE MOST_SEEDS_IN_MEDIAN=MAX_MEDIAN_SEEDS
    """,
    "jepsen_like.mutants.evaluation": "FREQUENT=MIN_CLEAN_OCCURRENCES Stopped=CampaignStopped",
    "jepsen_like.mutants.guarding_tests": "Failed=FailedTests TestsEnded=TestProcessDied",
    "jepsen_like.mutants.table": "IN_A_CHECKOUT=DEFAULT_TABLE_PATH",
    "jepsen_like.real.containers.cluster": """
        Attachments=DockerCarrier PREFIX=PROJECT_PREFIX why_unfit=unsupported_reason
    """,
    "jepsen_like.real.containers.container": "DATA=DATA_DIR",
    "jepsen_like.real.faults.nemesis": "CannotDo=UnsupportedFault",
    "jepsen_like.real.faults.schedules": "Draw=FaultGenerator",
    "jepsen_like.real.network.namespace": "check=check_namespace_support",
    "jepsen_like.real.network.network": "Carriers=CarrierFactory",
    "jepsen_like.real.nodes.cluster": "MemberChanges=ProcessCluster",
    "jepsen_like.real.nodes.cluster_base": "Observed=RaftlogCluster",
    "jepsen_like.real.runs.clients": "Callers=Clients",
    "jepsen_like.real.runs.log_check": "MOST_SENTENCES=MAX_MESSAGES",
    "jepsen_like.real.runs.run": "LEAST=LEAST_SHARE_OF_SUCCESSES",
    "jepsen_like.real.runs.run_process": "FolderTaken=DirectoryInUse",
    "jepsen_like.real.system": """
        RAFTLOG=jepsen_like.real.nodes.system:RAFTLOG Raftlog=jepsen_like.real.nodes.system:Raftlog
    """,
    "jepsen_like.real.trial": "Struck=InjectedFault",
    "jepsen_like.report.pages.fault_spans": "clocks=clock_offsets",
    "jepsen_like.report.pages.plot": "LETTER=CHAR_WIDTH NARROWEST=MIN_FAULT_WIDTH ROW=ROW_HEIGHT",
    "jepsen_like.report.pages.run_page": "SENTENCES=MAX_MESSAGES_SHOWN",
    "jepsen_like.report.pages.series": "SHORTEST_GAP=MIN_GAP",
    "jepsen_like.report.summary": "SHOWN=MAX_FAILURES_SHOWN",
    "jepsen_like.report.timeline": "MOST_EVENTS=MAX_EVENTS",
    "jepsen_like.report.trace": "with_flights=with_message_ids",
    "jepsen_like.sim.campaign.verdict": """
        Exit=jepsen_like.util.exit_codes:Exit FEWEST_ACKNOWLEDGED=MIN_ACKNOWLEDGED_RATE
        FEWEST_ACKNOWLEDGED_BY_FEW=MIN_ACKNOWLEDGED_RATE_FEW_RUNS FEWEST_LEADER_CHANGES=MIN_LEADER_CHANGES
        Judgement=CampaignVerdict MOST_INVALID=MAX_INVALID_SHARE MOST_QUIET=MAX_QUIET_SHARE judge=evaluate
    """,
    "jepsen_like.sim.campaign.worker": """
        ENDED_ENDLESS=EXIT_CPU_LIMIT RunOrder=RunRequest most_memory=peak_memory
    """,
    "jepsen_like.sim.campaign.worker_pool": "MOST_MEMORY=MAX_MEMORY",
    "jepsen_like.sim.core.clients.clients": "PAUSE=BACKOFF",
    "jepsen_like.sim.core.clients.oracle": "Oracle=ClientOracle",
    "jepsen_like.sim.core.clients.requests": "Answer=Response Broken=OutcomeUnknown Refused=Rejected",
    "jepsen_like.sim.core.context": "context_of=create_context",
    "jepsen_like.sim.core.environment.clock": "Act=Callback WALL=START_WALL_TIME",
    "jepsen_like.sim.core.environment.network": "LONGEST_COPY_DELAY=MAX_DUPLICATE_DELAY",
    "jepsen_like.sim.core.nemesis.targets": "Scene=FaultTargets",
    "jepsen_like.sim.core.nodes.driver": "Applying=Applier DURATIONS=APPLY_DURATIONS MOST_TICKS=MAX_TICKS",
    "jepsen_like.sim.core.nodes.host": "hosts_of=create_hosts",
    "jepsen_like.sim.core.nodes.requests": "Serving=RequestHandler",
    "jepsen_like.sim.core.nodes.snapshots": """
        FETCH_FAILURE_SHARE=FETCH_FAILURE_RATE LONGEST_REPORT_DELAY=MAX_REPORT_DELAY
    """,
    "jepsen_like.sim.core.simulation": "BUDGET=MAX_LINEARIZABILITY_STEPS",
    "jepsen_like.sim.disk_image": "Image=DiskImage",
    "jepsen_like.sim.explore.nodes.copier": "name_of=fingerprint",
    "jepsen_like.sim.explore.nodes.step": "Turn=NodeInput",
    "jepsen_like.sim.explore.recovery": "MOST_INPUTS=MAX_INPUTS",
    "jepsen_like.sim.explore.search": "Finding=Counterexample",
    "jepsen_like.sim.explore.space": "Bounds=BoundHits Broken=BrokenInvariant Space=StateSpace",
    "jepsen_like.sim.explore.steps": "Numbered=Interner Step=StepResult Steps=StepCache",
    "jepsen_like.sim.invariants.core_view": "View=CoreView",
    "jepsen_like.sim.invariants.quorum": "halves=voter_sets",
    "jepsen_like.sim.invariants.rules.elections": """
        ALIKE_PART=ALIKE_DIVISOR Elections=ElectionRules MOST_ALIKE_PAIRS=MAX_ALIKE_PAIRS
    """,
    "jepsen_like.sim.invariants.rules.leases": "Promises=VotePromises",
    "jepsen_like.sim.invariants.rules.limits": "Bounds=LeaderLimits",
    "jepsen_like.sim.invariants.rules.requested_changes": """
        Parts=VotersAndLearners parts_after=members_after
    """,
    "jepsen_like.sim.invariants.rules.responses": "Answers=ResponseRules",
    "jepsen_like.sim.machines.kv_v1": """
        ALONE=LOCAL_ERROR_TEXT TROUBLE=LOCAL_ERRORS meet_trouble=raise_local_error
    """,
    "jepsen_like.sim.node": "Story=ClientWorkload",
    "jepsen_like.sim.node.clients.producers": "Client=ClientState",
    "jepsen_like.sim.node.clients.registers": "BUDGET=MAX_SEARCH_STEPS",
    "jepsen_like.sim.node.fault_effects": "Effects=FaultEffects Leak=FaultLeak",
    "jepsen_like.sim.node.hosts.directory": "NamingClock=FixedIdClock naming_clock=fixed_id_clock",
    "jepsen_like.sim.node.hosts.slow_work": "CommandTimes=CommandLatency",
    "jepsen_like.sim.node.nemesis.active_faults": "FaultsUnderWay=ActiveFaults",
    "jepsen_like.sim.node.recovery": "CALLS=PROBE_CALLS TIMEOUTS=RECOVERY_TIMEOUTS",
    "jepsen_like.sim.node.simulation": "FEWEST_ACKNOWLEDGED=MIN_ACKNOWLEDGED",
    "jepsen_like.sim.notation": "hard_text=hard_state_text versions_of=pop_versions",
    "jepsen_like.sim.plan": "BOUND=MAX_LEASE_DRIFT_PPM RESERVED=FIRST_RESERVED_SEED",
    "jepsen_like.sim.shrinker": """
        LARGE=LARGE_REDUCTIONS SHORTEST=MIN_FAULT_DURATION SMALL=SMALL_REDUCTIONS Shrunk=ShrinkResult TRIES=MAX_TRIES
        clients=lighter_workloads defaults=default_settings faults=milder_faults gaps=shorter_gaps
        network_conditions=better_networks nodes=fewer_nodes snapshots=simpler_snapshots spans=shorter_runs
    """,
    "jepsen_like.sim.swarm.failpoints": "crashes_at_birth=crashes_during_init",
    "jepsen_like.sim.swarm.optional_features": "MOST_GROUPS=MAX_GROUPS operator_acts=operator_actions",
    "jepsen_like.user.cluster": "FOR_EVER=jepsen_like.faults:FOREVER",
    "jepsen_like.user.generated_workload": "DrawnCalls=GeneratedWorkload LOGS=LOGS_PER_SEED",
    "jepsen_like.user.monitored_machine": "LONGEST_WATCHED=MAX_CALL_SECONDS",
    "jepsen_like.user.outcome": """
        MOST_VARIABLE=MAX_SEEDS_VARIABLE most_seeds=max_seeds only_some_seeds=seeds_are_restricted
    """,
    "jepsen_like.user.plans": "SHORTEST_SPAN=MIN_SPAN",
    "jepsen_like.user.probe": "BODIES=PROBE_BODIES",
    "jepsen_like.user.seeds": "USUAL_SEEDS=DEFAULT_SEEDS",
    "jepsen_like.user.shrinker": """
        Fewest=FailingScript fewest_actions=shrink_actions fewest_calls=shrink_commands
    """,
    "jepsen_like.util.console": "remarks=stderr_console results=stdout_console",
    "jepsen_like.util.process_pool": "Unanswered=TaskLost",
    "jepsen_like.workloads.watch": "SUBSCRIBERS=CLIENTS_PER_SUBSCRIBER SUBSCRIPTION=SUBSCRIPTION_SECONDS",
    "jepsen_like.workloads.workload": "PATIENCE=TIMEOUT",
    "raftlog.admin": """
        Can=raftlog.pb.admin_pb2:Can InviteReply=raftlog.pb.admin_pb2:InviteReply Member=raftlog.pb.admin_pb2:Member
        SnapshotReply=raftlog.pb.admin_pb2:SnapshotReply TransferReply=raftlog.pb.admin_pb2:TransferReply
    """,
    "raftlog.admin.backup.format": "FIXED=HEADER_PREFIX",
    "raftlog.admin.backup.offline_node": "newborn_log=initial_log",
    "raftlog.admin.backup.online": """
        Nodes=BackupSource Step=BackupProgress Taken=BackedUpGroup Wishes=BackupOptions
    """,
    "raftlog.admin.backup.reader": "Contents=BackupContents check=check_backup",
    "raftlog.admin.backup.rotation": "Kept=AddedBackup",
    "raftlog.admin.bootstrap": """
        Plan=BootstrapPlan ask_all=require_statuses carry_out=write_record plan=plan_bootstrap
        record=plan_initial_cluster refuse_repeated=reject_repeated_addresses
    """,
    "raftlog.admin.certificates": "Certified=IssuedCertificate",
    "raftlog.admin.codec": """
        ARCHIVE_ANSWER=ARCHIVE_RESPONSE LOG_READ=LOG_RESPONSE LOG_WANTED=LOG_REQUEST
        membership_answer_message=membership_response_message read_membership_answer=read_membership_response
    """,
    "raftlog.admin.group_view": "merge_sentences=merge_messages name_machines=machines_suffix",
    "raftlog.admin.local_cluster": """
        ClusterFailed=raftlog.client.cluster_file:ClusterFailed ClusterFile=raftlog.client.cluster_file:ClusterFile
        FILE=raftlog.client.cluster_file:FILE FORMAT=raftlog.client.cluster_file:FORMAT
        LOCALHOST=raftlog.client.cluster_file:LOCALHOST NodeEntry=raftlog.client.cluster_file:NodeEntry
        free_ports=raftlog.client.cluster_file:free_ports reserve_ports=raftlog.client.cluster_file:reserve_ports
    """,
    "raftlog.admin.members": "Invitation=raftlog.admin:Invitation View=MembersView",
    "raftlog.admin.members.view": "View=MembersView",
    "raftlog.admin.snapshots": "SentDamaged=BadResponse take=take_snapshot",
    "raftlog.admin.status": """
        Answers=NodeStatuses as_values=node_values
        LAGS=raftlog.admin.archives:MAX_ARCHIVE_LAG MAX_ARCHIVE_LAG=raftlog.admin.archives:MAX_ARCHIVE_LAG
        archive_sentence=raftlog.admin.archives:describe_archive
        describe_archive=raftlog.admin.archives:describe_archive
        ask_cluster=cluster_statuses look=cluster_statuses remarks=cluster_warnings verdict=cluster_problem
    """,
    "raftlog.admin.values": """
        ArchiveAnswer=ArchiveResponse LogRead=LogResponse LogWanted=LogRequest MembershipAnswer=MembershipResponse
        RecordGroupStatus=raftlog.admin.record_groups:RecordGroupStatus StatesOf=ComparisonProgress
    """,
    "raftlog.archive.archive": "Which=MachineRef",
    "raftlog.archive.files.catalog": "GroupFiles=GroupCatalog",
    "raftlog.archive.files.format": "Forgotten=ForgottenRange",
    "raftlog.archive.moments": "span_of=parse_micros",
    "raftlog.archive.reading.bisection": "Search=Bisection",
    "raftlog.archive.reading.class_loader": "ARCHIVED_CODE=ARCHIVED_CODE_HINT Classes=ClassLoader",
    "raftlog.archive.reading.comparison": "MOST_LISTED=MAX_LISTED Question=CommandOutcome",
    "raftlog.archive.reading.consistent_cut": "Cut=ConsistentCut LATEST_GOES_BACK=MAX_LATEST_REWIND",
    "raftlog.archive.reading.inspection": "problems=find_problems",
    "raftlog.archive.reading.past": "Step=ReplayedEntry",
    "raftlog.archive.writing.active_archiver": "Shift=ActiveArchiver",
    "raftlog.archive.writing.archiver": "Presence=Reporter",
    "raftlog.archive.writing.retention": """
        MOST_MOMENTS=MAX_MOMENTS Thinning=RetentionPlan plan_thinning=plan_retention
        remove_unnamed_parts=remove_orphaned_parts thin=apply_retention
    """,
    "raftlog.checks.command_log": "MOST_IN_ALL=MAX_TIMERS MOST_IN_A_ROW=MAX_TIMERS_IN_A_ROW",
    "raftlog.checks.detectors.divergence": "first_unlike=first_divergence",
    "raftlog.checks.detectors.environment": "SURROUNDINGS=VARIATIONS",
    "raftlog.checks.detectors.import_time_reads": "READ_APART=IMPORT_TIME_ADVICE",
    "raftlog.checks.detectors.timeout": """
        Endless=CommandTimeout HOLDS_UP=SLOW_ADVICE LONGEST=TIMEOUT_SECONDS
    """,
    "raftlog.checks.detectors.tracing": "is_broken_sql=is_sql_syntax_error",
    "raftlog.checks.determinism": """
        DRAWN=DEFAULT_SEEDS FEW=MAX_UNSHRUNK_COMMANDS check_drawn=check_generated
    """,
    "raftlog.checks.diagnosis.causes": "Reasons=CauseFinder",
    "raftlog.checks.diagnosis.lint": "BUILTINS=BUILTIN_ADVICE OUTSIDE=GLOBAL_STATE_ADVICE",
    "raftlog.checks.diagnosis.shrinker": "fewest_commands=shrink_commands",
    "raftlog.checks.float_rounding": "EXACT=MAX_EXACT_INT",
    "raftlog.checks.formatting": "cut=truncate short=short_repr",
    "raftlog.checks.generate.logs": """
        DrawnLog=GeneratedLog Reached=Coverage draw_log=generate_log finds_nothing=is_empty_error is_mistake=is_bug
    """,
    "raftlog.checks.generate.values": "CannotDraw=CannotGenerate LARGEST=MAX_CONSTANT",
    "raftlog.checks.replay": "kept_result=compact_result",
    "raftlog.checks.reproduction": "Find=FindDefect",
    "raftlog.checks.subprocess_replay": "OtherProcess=ReplayProcess",
    "raftlog.checks.unordered_sql": """
        expect_answer=record_result_type find_open_select=find_unordered_select
    """,
    "raftlog.cli.app": "Commands=LazyCommandGroup",
    "raftlog.cli.archive_options": "Parsed=ParsedType WorkBar=ArchiveProgressBar",
    "raftlog.cli.commands.restore": """
        machine_lines=_machine_lines machine_values=_machines_json room_beside=_writable_parent
        write_moment=_write_moment
    """,
    "raftlog.cli.commands.serve": "config_option=_load_config",
    "raftlog.cli.demo": "Advance=OnProgress FEWEST_KEYS=MIN_KEYS Report=DemoReport Say=OnEvent",
    "raftlog.cli.exit_codes": "exit_of=exit_code_of",
    "raftlog.cli.failpoints": "VARIABLE=FAILPOINTS_VARIABLE",
    "raftlog.cli.history_format": "command_line=format_command json_of=encode_json",
    "raftlog.cli.invocation": "DEFAULT=DEFAULT_ADDRESS VARIABLE=NODES_VARIABLE targets=resolve_addresses",
    "raftlog.cli.local_nodes": "is_back=has_restarted",
    "raftlog.cli.machines": """
        choose_machine=raftlog.cli.machine_choice:choose_machine runs_only=raftlog.cli.machine_choice:runs_only
        read_directory=raftlog.cli.machine_choice:read_directory
    """,
    "raftlog.cli.parameters": "LARGEST=MAX_SIZE",
    "raftlog.cli.past_queries": "QUESTIONS=QUERIES_HELP ask=run_query",
    "raftlog.cli.plugins": "PLUGINS=ENTRY_POINT_GROUP",
    "raftlog.cli.terminal": "busy=spinner remark=print_note",
    "raftlog.client.address_picker": "Addresses=AddressPicker",
    "raftlog.client.blocking": "Happened=EventT",
    "raftlog.client.engine.pending_calls": "give_outcomes=deliver_results",
    "raftlog.client.engine.session": "Renewal=RenewalTimer",
    "raftlog.client.loop_thread": "HostedClient=ClientThread Hosting=ClientThreads",
    "raftlog.client.subscription": "becomes_true=poll_until",
    "raftlog.core.digests": "Finding=WrongStateRecord KEPT_EVERY=ALIGNED_INTERVAL named_parts=format_parts",
    "raftlog.core.entry": "seal=create_entry",
    "raftlog.core.group_list": "MOST_GROUPS=MAX_GROUPS",
    "raftlog.core.leadership.replication": "Thrift=ThriftyReplication",
    "raftlog.core.membership_change": "step=next_membership",
    "raftlog.core.roles.follower": "acknowledgement=build_heartbeat_ack note_lost_entries=mark_impaired",
    "raftlog.core.roles.leader": "MOST_PULSES=MAX_COALESCED_HEARTBEATS",
    "raftlog.core.roles.voting": "answer_stale=reject_stale tell_non_member=notify_non_member",
    "raftlog.core.settings": "next_common_beat=next_aligned_heartbeat",
    "raftlog.core.state.disk_health": "ENTRY_ROOM=ENTRY_OVERHEAD room_for=disk_space_for",
    "raftlog.core.state.snapshot_install": "contradiction=find_conflict takes_state=can_replace_state",
    "raftlog.machine.applying.class_versions": "Generations=ClassVersions",
    "raftlog.machine.applying.command_runner": "LongestTimes=MaxDurations",
    "raftlog.machine.applying.isolation": "Arithmetic=DecimalSettings",
    "raftlog.machine.applying.snapshot_check": "Unreadable=SnapshotNotRestorable read_back=verify_snapshot",
    "raftlog.machine.applying.state_digests": "MOST_PARTS=MAX_PARTS",
    "raftlog.machine.calls": """
        AnswerGone=raftlog.machine.call_errors:AnswerGone BadCommand=raftlog.machine.call_errors:BadCommand
        CallError=raftlog.machine.call_errors:CallError CallFailed=raftlog.machine.call_errors:CallFailed
        CallForbidden=raftlog.machine.call_errors:CallForbidden CallTooLarge=raftlog.machine.call_errors:CallTooLarge
        CallUnknown=raftlog.machine.call_errors:CallUnknown
        DEADLINE_PASSED=raftlog.machine.call_errors:DEADLINE_PASSED
        IdempotencyKeyReused=raftlog.machine.call_errors:IdempotencyKeyReused
        LeadershipLost=raftlog.machine.call_errors:LeadershipLost
        MachineFault=raftlog.machine.call_errors:MachineFault OutOfOrder=raftlog.machine.call_errors:OutOfOrder
        SESSION_LOST=raftlog.machine.call_errors:SESSION_LOST
        SessionExpired=raftlog.machine.call_errors:SessionExpired SessionLost=raftlog.machine.call_errors:SessionLost
        Skipped=raftlog.machine.call_errors:Skipped decode_arguments=raftlog.machine.older_json:decode_arguments
        fields_of=raftlog.machine.older_json:fields_of named_arguments=raftlog.machine.older_json:named_arguments
        older_schema_type=raftlog.machine.older_json:older_schema_type
        plain_field=raftlog.machine.older_json:plain_field plain_value=raftlog.machine.older_json:plain_value
        result_form=raftlog.machine.older_json:result_form result_json=raftlog.machine.older_json:result_json
        no_method=not_a_method_error
    """,
    "raftlog.machine.command_catalog": "known_calls=encode_catalog reduce_call=downgrade_call",
    "raftlog.machine.errors": "type_of_any=union_of",
    "raftlog.machine.event": """
        MOST_PER_COMMAND=MAX_BYTES_PER_COMMAND MOST_PER_ENTRY=MAX_BYTES_PER_ENTRY Outlet=EventBuffer
    """,
    "raftlog.machine.inheritance": "attributes_beside=attributes_outside",
    "raftlog.machine.method": "CHANGES=CHANGES_WHEN_DECODED",
    "raftlog.machine.naming": "name_objection=why_invalid_name",
    "raftlog.machine.values.object_fields": "ObjectPlace=ObjectChecker PLAIN=SCALAR_TYPES",
    "raftlog.machine.result": """
        Unfamiliar=UnknownCallRefusal undeliverable=result_too_large unfamiliar=unknown_call_refusal
    """,
    "raftlog.machine.saving.plain_data": "WrittenClasses=CapturedBases encode_dated=encode_with_time_zones",
    "raftlog.machine.serialization": "nodes=walk_type objection=why_unsupported rewritten=map_deep",
    "raftlog.machine.builtin.sessions": "Answers=ResultCache MOST_EXPIRED=MAX_EXPIRED charge=accounted_size",
    "raftlog.machine.state_machine": "MISFIT=MALFORMED_VERSION",
    "raftlog.machine.timer_requests": "LONGEST_NAME=MAX_NAME_LENGTH",
    "raftlog.machine.typed_machine": """
        NOT_FITTING=NO_MATCHING_METHOD is_deeper=is_nested_deeper name_in=method_name_in
    """,
    "raftlog.node.state.quarantine": "Doubts=Quarantine",
    "raftlog.node.applying.queries": "Question=WaitingQuery",
    "raftlog.node.calls.blocked_machine": "Overrun=BlockedMachineHandler",
    "raftlog.node.calls.error_replies": "refuse_all=reject_all",
    "raftlog.node.calls.forwarding": "Arrivals=ForwardDeduplicator",
    "raftlog.node.calls.proposals": "GATHER_AT_MOST=MAX_BATCHING_DELAY GATHER_BEHIND=BATCHING_THRESHOLD",
    "raftlog.node.calls.read_queue": "Waiters=IndexWaiters",
    "raftlog.node.calls.scheduled_commands": """
        LONGEST_TICK=MAX_TICK MOST_FIRED=MAX_TIMERS_PER_ENTRY SHORTEST_TICK=MIN_TICK
    """,
    "raftlog.node.coalesced_heartbeats": "PulseExchange=HeartbeatCoalescer",
    "raftlog.node.fork": "CopyFailed=ForkFailed ForkedCopies=ProcessForker ProcessCopies=Forker",
    "raftlog.node.gc_tuning": "Collector=GcTuner YOUNG=YOUNG_THRESHOLDS",
    "raftlog.node.group_manager": "NodeMachines=GroupManager",
    "raftlog.node.membership.leadership_transfer": """
        Leads=NewLeader LeadsOn=TransferFailed TransferEnd=TransferOutcome TransferWait=TransferTracker
    """,
    "raftlog.node.metrics": "AnswerCounts=ResultCounts BOUNDS=BUCKET_BOUNDS",
    "raftlog.node.node": "FULL_TURN_EVERY=FULL_RUN_HEARTBEATS NodeEntrance=Node NodeView=Node",
    "raftlog.node.peers": "FORGOTTEN_AFTER=JOINING_NODE_EXPIRY TRIED_FOR=ADDRESS_ATTEMPT_TIMEOUTS",
    "raftlog.node.replay": """
        Job=SnapshotJob NotReadBack=StateNotRestorable Outcome=JobOutcome Processes=ReplaySnapshotBuilder
        ReplayFailed=SnapshotBuildFailed Replays=SnapshotBuilder
    """,
    "raftlog.node.replica": "Deferral=ApplyDeferral ReplicaView=Replica",
    "raftlog.node.scheduler": "Turns=Scheduler",
    "raftlog.node.snapshots.builders": """
        Differs=ReplayDiverged InDoubt=StateUnconfirmed NoRoom=ReplayOutOfResources NotTaken=SnapshotNotTaken
        Overtaken=ReplayOvertaken READ_BACK=MAX_VERIFIED_BYTES TooLarge=StateTooLarge Useless=SnapshotUnrestorable
    """,
    "raftlog.server.access": "Role=AccessRole caller_by=identify_caller",
    "raftlog.server.access.caller": "caller_by=identify_caller",
    "raftlog.server.access.roles": "combined=combine_rights",
    "raftlog.server.address": "no_http_at=http_bind_error_message",
    "raftlog.server.admin_service": "MOST_CHANGES=MAX_CHANGES",
    "raftlog.server.archive_registry": """
        Archives=ArchiveRegistry MOST_ARCHIVES=MAX_ARCHIVES SILENCE=ARCHIVER_TIMEOUT
    """,
    "raftlog.server.build_info": "build=source_digest runtime=runtime_versions",
    "raftlog.server.connection_limit": """
        Connections=ConnectionLimit MOST_CONNECTIONS=MAX_CONNECTIONS OWN_FILES=RESERVED_FILES
    """,
    "raftlog.server.console.machine_page": "Wanted=PageRequest",
    "raftlog.server.console.page": "MOST_ROWS=MAX_ROWS",
    "raftlog.server.console.past_queries": "NoPast=PastUnavailable",
    "raftlog.server.console.status_poller": "ClusterWatch=StatusPoller",
    "raftlog.server.console.time_series": "History=LoadHistory LONGEST=COARSE_SECONDS SECONDS=FINE_SECONDS",
    "raftlog.server.context": "FollowedFiles=FileReloader",
    "raftlog.server.enrollment": "Enrolment=Enrollment",
    "raftlog.server.front_end.own_node": "CALLER=CURRENT_PERMIT",
    "raftlog.server.grpc.log_service": "LogRpc=LogService",
    "raftlog.server.grpc.port": "SERVICE=HEALTH",
    "raftlog.server.http.access_guard": "Guard=HttpGuard",
    "raftlog.server.http.calls": "LONGEST_DEADLINE=MAX_DEADLINE",
    "raftlog.server.http.metrics": "ServerMeasures=ServerMetrics",
    "raftlog.server.http.port": "MOST_BYTES=MAX_BODY_BYTES",
    "raftlog.server.http.routing": """
        Reached=TargetMachine also_by_name=with_named_variant refuse_if=raise_if_denied
    """,
    "raftlog.server.http_app": "NodeHttp=HttpApp probes=probe_routes",
    "raftlog.server.logging_setup": "start_log=configure_logging",
    "raftlog.server.machine_loader": "prefer_ours_unless_here=prefer_bundled_machines",
    "raftlog.server.process": "EXPECTED=EXPECTED_ERRORS sentence=describe_failure",
    "raftlog.server.readdress": "MemberCalls=raftlog.admin:Operator",
    "raftlog.server.services": """
        Administration=raftlog.server.admin_service:Administration
        AlreadyInitialised=raftlog.server.admin_service:AlreadyInitialised Joining=raftlog.admin:Joining
        Limits=ServiceLimits NodeStatus=raftlog.server.status:NodeStatus
    """,
    "raftlog.server.services.client_stream": """
        Conversation=ClientStream Received=ReceivedFrame TakeAnswers=OnResults
    """,
    "raftlog.server.services.responses": "pack=pack_frames",
    "raftlog.server.services.subscriptions": """
        MOST_SUBSCRIBERS=MAX_SUBSCRIBERS SILENCE_SECONDS=KEEPALIVE_SECONDS
    """,
    "raftlog.server.startup_progress": "Replaying=ReplayingNode Start=StartupProgress",
    "raftlog.server.upgrade_check": "ClassCheck=UpgradeCheck ClassChecks=UpgradeChecks",
    "raftlog.machine.saving.database_file": "PIECE=CHUNK_BYTES in_memory=read_serialized",
    "raftlog.sqlite.datetime_functions": "FUNCTIONS=DATETIME_FUNCTIONS",
    "raftlog.sqlite.deterministic_functions": "DATES=DATE_FUNCTIONS Functions=DeterministicFunctions",
    "raftlog.sqlite.foreign_keys": "Broken=BrokenReferences",
    "raftlog.sqlite.orm_functions": "LibraryFunctions=OrmFunctions",
    "raftlog.sqlite.row_ids": "LAST_ID=MAX_ROWID has_last=has_max_rowid",
    "raftlog.sqlite.slow_statements": "SLOW=SLOW_SECONDS",
    "raftlog.sqlite.sql_text": "of_row=qualify_columns",
    "raftlog.sqlite.statements": "SingleCursor=RowByRowCursor",
    "raftlog.storage": "Compacted=CompactedLog Identity=DirectoryIdentity keep_machine=check_machine_name",
    "raftlog.storage.checksummed_file": """
        load_sealed=load_checksummed save_sealed=save_checksummed seal_file=encode_checksummed
        unseal_file=decode_checksummed
    """,
    "raftlog.storage.directory.identity": """
        Identity=DirectoryIdentity LONGEST_NAME=MAX_NAME_BYTES has_joined=record_joined
        keep_machine=check_machine_name refuse_foreign=reject_foreign_files
    """,
    "raftlog.storage.directory.restored": "Restoring=RestoreWriter adopt=adopt_restored_state",
    "raftlog.storage.errors": """
        Compacted=CompactedLog SET_ASIDE_SUFFIX=QUARANTINE_SUFFIX set_aside_name=quarantine_name
    """,
    "raftlog.storage.events": "Portion=EventPortion Ring=EventRing",
    "raftlog.storage.events.format": "group_in=parse_group number_in=parse_number seal_frame=frame_pieces",
    "raftlog.storage.events.ring": "SMALLEST_FILE=MIN_FILE_SIZE",
    "raftlog.storage.segments.format": "batch_is_whole=batch_is_intact seal_batch=encode_batch",
    "raftlog.storage.segments.group_index": """
        Contradiction=InconsistentRecord RecordPlace=RecordLocation hard_state_objection=hard_state_violation
    """,
    "raftlog.storage.segments.records": """
        EntryPoint=IndexPoint Loss=LogReset Standing=GroupCheckpoint encode_standing=encode_checkpoint
    """,
    "raftlog.storage.snapshots": """
        HELD=HOLD_TIME Part=SnapshotPart Receiver=SnapshotReceiver Writer=SnapshotWriter
    """,
    "raftlog.storage.snapshots.manifest": "snapshot_in=parse_snapshot_id",
    "raftlog.storage.snapshots.store": "MOST_HELD=MAX_HELD",
    "raftlog.storage.snapshots.writer": "seal_snapshot=commit_snapshot",
    "raftlog.storage.wal.opening": """
        Prepared=PreparedLog check_newest=verify_newest_snapshot installations=install_writes losses=reset_writes
    """,
    "raftlog.storage.wal.recovery": """
        Examined=ExaminedLog FoundLog=ExaminedLog Reader=BatchReader settle=make_end_durable
    """,
    "raftlog.storage.wal.repair": "LogPart=ScannedRange set_aside=quarantine_segments",
    "raftlog.storage.wal.wal": "objection=write_violation",
    "raftlog.testing.disk_contents": "Platter=DiskContents",
    "raftlog.testing.network": "Connection=SimConnection Direction=DeliveryQueue Resident=HostComponent",
    "raftlog.testing.offload": "Inline=InlineOffload",
    "raftlog.transport.address": "plain_host=normalize_host",
    "raftlog.transport.backoff": "FIRST_DELAY=INITIAL_DELAY LONGEST_DELAY=MAX_DELAY",
    "raftlog.transport.client.consistency": "Promise=LevelKind",
    "raftlog.transport.client.grpc_link": "CallFailed=UnaryCallFailed",
    "raftlog.transport.grpc_errors": "keep_cancellation=raise_if_cancelled plain_text=simplify_details",
    "raftlog.transport.peer.bulk": "NotThere=SnapshotNotFound",
    "raftlog.transport.peer.codec": "decode_fetched=decode_fetch_reply encode_fetched=encode_fetch_reply",
    "raftlog.transport.peer.connection_log": "Reporter=ConnectionLog",
    "raftlog.transport.peer.grpc_receiver": "HangUp=AbortStream",
    "raftlog.transport.peer.grpc_transport": "OutboxClosed=SendQueueClosed",
    "raftlog.transport.peer.handshake": """
        Blame=RejectReason Protocols=ProtocolRange SPOKEN=SUPPORTED_PROTOCOLS accept_welcome=check_welcome
    """,
    "raftlog.upgrade.comparison": "Finding=BehaviorChange",
    "raftlog.upgrade.diff": """
        Matching=Differ Unlike=Difference is_alike=has_same_structure pairs=type_pairs
    """,
    "raftlog.upgrade.flatten": "MOST_ITEMS=MAX_ITEMS content=state_leaves",
    "raftlog.upgrade.process_comparison": """
        ChangedClass=ProcessComparison Compared=CheckOutcome LARGEST_STATE=MAX_SNAPSHOT_BYTES
    """,
    "raftlog.upgrade.recorded_commands": "MOST_BYTES=MAX_BYTES MOST_COMMANDS=MAX_COMMANDS",
    "raftlog.upgrade.replay": "Recorded=RecordedCommand Replay=ReplayRequest",
    "raftlog.upgrade.schema": """
        Declared=Schema DeclaredCall=MethodSchema DeclaredType=TypeSchema Used=Dependency declared=schema_of
        lines_of=line_hashes place_of=location_of used_by=dependencies_of
    """,
    "raftlog.upgrade.source_store": """
        KeptClass=StoredClass KeptCode=SourceStore KeptModule=StoredModule load_kept=load_stored_class
        read_kept=read_stored_sources
    """,
    "raftlog.util.fork_safety": "FORKED_BESIDE_GRPC=FORKED_WHILE_GRPC_RAN",
    "raftlog.util.lazy_import": "hidden=hide_package on_demand=lazy_getattr",
    "raftlog.util.native_threads": "threads_are_replaced=uses_green_threads",
    "raftlog.util.resource_errors": "shortage=describe_shortage",
    "raftlog.util.text": "LARGEST_SETTINGS_FILE=MAX_SETTINGS_FILE_BYTES encoding_of=detect_encoding",
    "raftlog.util.worker": "Caller=ParentProcess importing=importing_machine load=load_machine_factory",
    "raftlog.util.worker.machine_import": "prefer_ours=import_bundled",
    "raftlog.util.worker.process": "yield_to_node=lower_priority",
    "statemachines.held.acquisition": "Request=LockRequest",
    "statemachines.held.block": "Block=LockContext",
    "statemachines.held.cli": "LOST=EXIT_LOCK_LOST",
    "statemachines.held.command_runner": "CommandEnd=CommandOutcome handling=signal_handlers",
    "statemachines.held.lease_keeper": "Tenure=LeaseKeeper",
    "statemachines.console": "keys=statemachines.kv.console:keys",
    "statemachines.kv.watch": "MOST=PAGE_KEYS Present=InitialScan store_wide=statemachines.kv.follower:store_wide",
    "statemachines.sql.csv_import.cells": """
        Kind=CellKind LONGEST_NUMBER=MAX_NUMBER_LENGTH Style=NumberFormat TRUTH_ANSWERS=BOOLEAN_ANSWERS
        TRUTH_PAIRS=BOOLEAN_PAIRS
    """,
    "statemachines.sql.csv_import.rows": "LONGEST_ROW=MAX_ROW_SIZE UnlikeCell=UnexpectedText",
    "statemachines.sql.dbapi.connection": "Kind=StatementInfo kind_of=classify",
    "statemachines.sql.dbapi.cursor": "Owner=CursorConnection",
    "statemachines.sql.dbapi.errors": "error_of=to_operational_error",
    "statemachines.sql.dbapi.transaction": "run_alone=run_autocommit",
    "statemachines.sql.dump": "target=verb_and_table with_virtual_tables=rewrite_virtual_tables",
    "statemachines.sql.links.sinks": "MOST_WRITES=MAX_WRITES",
    "statemachines.sql.links.sources": "begin_anew=reset_source",
    "statemachines.sql.machine": "take_parts=read_parts",
    "statemachines.sql.script_runner": "StatementRefused=StatementRejected",
    "statemachines.sql.subscribers": """
        AT_ONCE=MAX_SCAN MOST_CHANGES=MAX_CHANGES OWN_TABLES=INTERNAL_TABLES give_up_furthest_behind=mark_slowest_lost
        halves=old_and_new_columns kept_changes=retained_range number_of=layout_id
    """,
    "statemachines.sql.write_lock": "WriteTurn=WriteLock",
    "statemachines.topics.append_buffer": "Content=AppendBuffer Folder=RecordFolder",
    "statemachines.topics.batch": "marker=encode_marker",
    "statemachines.topics.compaction": """
        Clock=TombstoneClock MOST_KEYS=MAX_KEYS Newest=OffsetMap find_newest=build_offset_map
    """,
    "statemachines.topics.compression": """
        MOST_BYTES=MAX_BYTES compressed=compress decompressed=decompress reads_all_codecs=has_all_codecs
    """,
    "statemachines.topics.console": "Place=TopicPartition",
    "statemachines.topics.fetch": "MOST_ANSWERED=MAX_RESULT_BYTES Source=ReadPlan read_sources=run_reads",
    "statemachines.topics.kafka.config_requests": """
        SettingRequests=ConfigRequests refuse_unkept=check_cluster_supports
    """,
    "statemachines.topics.kafka.connection": "MOST_BYTES=MAX_BYTES Unanswerable=InvalidRequest",
    "statemachines.topics.kafka.fetch_sessions": "MOST_PARTITIONS=MAX_PARTITIONS",
    "statemachines.topics.kafka.front_end": "Presence=BrokerRegistration",
    "statemachines.topics.kafka.responses": "answer_of=response_of",
    "statemachines.topics.kafka.transaction_requests": """
        Opened=ConnectionOrder ProducerNotes=ProducerTracker Purpose=ConnectionPurpose
    """,
    "statemachines.topics.link_state": "MOST_LINKS=MAX_LINKS",
    "statemachines.topics.links.changes": "Unfit=RecordRejected",
    "statemachines.topics.links.debezium": "change=encode_change",
    "statemachines.topics.links.json_schema": "row_check=compile_row_check",
    "statemachines.topics.links.messages": "RECORD_BYTES=RECORD_OVERHEAD Stored=StoredRecord",
    "statemachines.topics.links.worker": "CannotGoOn=LinkBlocked End=LinkEnd Shipment=RecordBuffer",
    "statemachines.topics.machine": "MOST_PARTITIONS=MAX_PARTITIONS",
    "statemachines.topics.settings": """
        LARGEST_BATCH=MAX_BATCH_BYTES SMALLEST_SEGMENT=MIN_SEGMENT_BYTES refuse_later=require_version_2
        refuse_setting=validate_setting
    """,
    "statemachines.topics.transactions": """
        LONGEST_TIMEOUT_MS=MAX_TIMEOUT_MS MOST_IDS=MAX_IDS Place=TopicPartition
    """,
}
