"""Follows the shell commands of docs/topics.md and docs/connectors.md.

The Python clients of docs/topics.md run in tests/statemachines/topics/kafka/test_clients.py.
"""

import re
import shutil
from pathlib import Path

import pytest

from tests.docs.hosts import Hosts
from tests.docs.pages import blocks
from tests.docs.reader import follow
from tests.statemachines.topics.kafka.secured_node import with_access_list
from tests.support import ROOT

pytestmark = [
    pytest.mark.real,
    pytest.mark.slow,
    pytest.mark.skipif(not shutil.which("kcat"), reason="needs kcat"),
]


def with_free_ports(page: str, folder: Path) -> Path:
    """Copy a page, and replace Kafka's port with the port for which `follow` substitutes a free one."""
    copy = folder / page
    copy.write_text((ROOT / "docs" / page).read_text().replace("9092", "8001"))
    return copy


def test_a_consumer_group_reads_what_kcat_wrote(tmp_path: Path) -> None:
    assert follow(str(with_free_ports("topics.md", tmp_path)), tmp_path, ["start-a-cluster"]) == 1


def test_spread_topics_return_what_kcat_wrote(tmp_path: Path) -> None:
    assert follow(str(with_free_ports("topics.md", tmp_path)), tmp_path, ["spreading"]) == 1


async def test_kcat_logs_in_with_a_token(tmp_path: Path) -> None:
    (command,) = blocks("topics#authenticate-clients", "sh")

    def list_brokers(address: str, _: object) -> None:
        script = f"RAFTLOG_TOKEN=checkout\n{command.replace('10.0.0.1:9092', address)}"
        assert "1 brokers:" in Hosts(tmp_path).run(script)

    await with_access_list(tmp_path, list_brokers)


def test_connectors_copy_a_table_through_a_topic(tmp_path: Path) -> None:
    page = with_free_ports("connectors.md", tmp_path)
    # The page reads the copy "a moment later", so repeat that query until the change has arrived.
    text, count = re.subn(
        r"^(raftlog sql .*--machine copy .*?) +# prints (\w+)$",
        r"bash -c 'until \1 | grep \2; do sleep 0.1; done'  # prints \2",
        page.read_text(),
        flags=re.MULTILINE,
    )
    assert count == 1
    page.write_text(text)
    sections = ["copy-a-table-to-a-topic", "copy-a-topic-to-a-table", "monitor-and-remove-connectors"]
    assert follow(str(page), tmp_path, sections) == 1
