"""The dashboard, the alert rules and the catalogue use only metrics, labels and values that nodes export."""

import json
import re
import shutil
from collections import defaultdict
from pathlib import Path

import pytest
import yaml

import raftlog
from raftlog.server.http.metrics import ServerMetrics, families
from raftlog.server.monitoring.catalogue import catalogue_entries
from tests.support import ROOT
from tests.support.cluster import additions, node_of, run_cluster, submit, wait_for_leader
from tests.support.processes import program_output

MONITORING = Path(raftlog.__file__).parent / "server" / "http" / "monitoring"
SELECTOR = re.compile(r"\b(raftlog_\w+)(?:\{([^}]*)\})?")
MATCHER = re.compile(r'(\w+)\s*(?:=~|!~|!=|=)\s*"([^"]*)"')
OF_PROMETHEUS = {"job", "instance"}


def queries():
    """Every query of the dashboard and of the alert rules."""
    rules = yaml.safe_load((MONITORING / "alerts.yml").read_text())["groups"][0]["rules"]
    panels = json.loads((MONITORING / "dashboard.json").read_text())["panels"]
    return [rule["expr"] for rule in rules] + [
        target["expr"] for panel in panels for target in panel.get("targets", ())
    ]


def real_labels():
    """The values of each label, by the name of each sample that a leader with followers has."""
    found = defaultdict(lambda: defaultdict(set))

    async def scenario(world):
        leader = node_of(await wait_for_leader(world))
        await submit(leader, additions(1)).wait()
        now = ServerMetrics(
            labels={"name": "n1"}, serving=True, node=leader.measures(), internal_errors={"http": 0}
        )
        for family in families(now):
            for name in {family.name, *(sample.name for sample in family.samples)}:
                found[name]  # also without a sample
            for sample in family.samples:
                for label, value in sample.labels.items():
                    found[sample.name][label].add(value)

    run_cluster(scenario)
    return found


def test_dashboard_and_alert_queries_use_existing_metrics_and_labels():
    real = real_labels()
    asked = [selector for query in queries() for selector in SELECTOR.findall(query)]
    assert len(asked) > 40
    for name, matchers in asked:
        assert name in real
        for label, values in MATCHER.findall(matchers):
            assert label in {*real[name], *OF_PROMETHEUS}, f"{name} has no label {label}"
            if label not in OF_PROMETHEUS:
                assert set(values.split("|")) <= real[name][label], f"{name} has no such {label}"


def test_the_catalogue_lists_every_metric_and_every_alert():
    texts = defaultdict(dict)
    for entry in catalogue_entries():
        texts[entry.section][entry.name] = entry.text
    suffix = {"counter": "_total", "info": "_info"}
    now = ServerMetrics(labels={}, serving=False, node=None)
    assert list(texts["Metrics"]) == [each.name + suffix.get(each.type, "") for each in families(now)]
    assert texts["Metrics"]["raftlog_calls_total"].startswith("Counter, by `call`, `outcome`. Calls of")
    rules = yaml.safe_load((MONITORING / "alerts.yml").read_text())["groups"][0]["rules"]
    assert list(texts["Alerts"]) == [rule["alert"] for rule in rules]
    for rule in rules:
        text = texts["Alerts"][rule["alert"]]
        assert text.lower().startswith(rule["labels"]["severity"])
        assert rule["annotations"]["description"].replace("{{ $value }}", "`value`") in text
        assert text.endswith(f"{rule['for'] + ' of' if 'for' in rule else 'on'} `{rule['expr']}`.")


@pytest.mark.medium
def test_each_fault_fires_its_own_alert():
    promtool = shutil.which("promtool")
    if promtool is None:
        pytest.skip("promtool is missing: it comes with Prometheus")
    rules = ROOT / "tests/raftlog/server/http/alerts_test.yml"
    program_output([promtool, "test", "rules", rules])
