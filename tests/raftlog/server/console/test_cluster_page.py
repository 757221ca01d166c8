"""The web console in a real browser: unreachable nodes, actions by keyboard, and escaped text."""

from contextlib import AsyncExitStack
from pathlib import Path

import pytest
import pytest_asyncio

from raftlog.admin.bootstrap import InitialCluster
from raftlog.admin.local_cluster import LocalCluster
from raftlog.client import Client
from raftlog.client.cluster_file import reserve_ports
from raftlog.core.settings import Settings
from raftlog.server import Address, Server
from raftlog.transport.tls import TlsFiles
from statemachines.kv import KeyValue
from tests.raftlog.server.access.support import change_list, guarded
from tests.raftlog.server.console.browser import Page, browser, needs_browser, needs_nss_tools
from tests.support.polling import until
from tests.support.servers import HERE, options

pytestmark = [pytest.mark.real, pytest.mark.asyncio(loop_scope="module"), needs_browser]

NODES = ("n1", "n2", "n3")
ROW = "[...document.querySelectorAll('#members tbody tr')].find(row => row.innerText.includes('{}'))"


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def page():
    async with browser() as opened:
        yield opened


async def start(stack: AsyncExitStack, root: Path, name: str, ports: dict[str, int]) -> Server:
    listen, initial = Address("127.0.0.1", ports[name]), tuple(f"127.0.0.1:{port}" for port in ports.values())
    more = {"listen": listen, "http": HERE, "initial": InitialCluster(initial, 3), "settings": Settings()}
    return await stack.enter_async_context(Server(options(root / name, KeyValue, **more)))


async def wait_until_serving(server: Server) -> None:
    async def is_serving() -> bool:
        return server.node is not None and server.node.serving

    await until(is_serving, timeout=60, what="the node serves")


@pytest.mark.medium
async def test_the_console_shows_and_controls_the_cluster(page: Page, tmp_path: Path) -> None:
    ports = dict(zip(NODES, reserve_ports(3), strict=True))
    async with (
        AsyncExitStack() as rest,
        AsyncExitStack() as second,
        AsyncExitStack() as third,
    ):
        first = await start(rest, tmp_path, "n1", ports)
        await start(second, tmp_path, "n2", ports)
        await start(third, tmp_path, "n3", ports)
        await wait_until_serving(first)
        async with Client([str(first.address)]) as client:
            await client.call(KeyValue.put, "<img src=x onerror=alert(1)>", b"\xff\x00")

        await page.size(1280, 900)
        await page.go(f"http://{first.http_address}/")
        await page.until("document.querySelectorAll('#members tbody tr').length == 3")
        await page.until("document.querySelector('#health').innerText == 'Serving'")
        await page.until("document.querySelector('#entries').innerText.includes('put(\\'<img src=x onerror')")
        assert not await page.run("document.images.length")

        # By keyboard: the snapshot's button, then Tab from Cancel to Yes.
        await page.run(ROW.format("n2") + ".querySelector('[data-action=snapshot]').focus()")
        await page.press("Enter")
        await page.until("document.querySelector('#confirm').open")
        await page.press("Tab")
        await page.press("Enter")
        await page.until("document.querySelector('#note').innerText.includes('n2 has a snapshot at entry')")

        await page.click("Make leader")
        await page.click("Make leader", "#confirm")
        await page.shows("leads now", "#note")
        await page.shows("leads term", "#marks")
        assert await page.run("document.querySelectorAll('figure:has(.mark.election)').length") == 4

        await third.aclose()
        await page.until("document.querySelector('#health').innerText == 'Serving, with warnings'")
        await page.until(ROW.format("n3") + ".innerText.includes('unreachable')")

        await page.shows(
            "n3 does not respond. Start it again, or replace it with raftlog member replace", "#problems"
        )
        await page.shows("No more nodes may fail", "#problems")
        problems = await page.run("document.querySelector('#problems').innerText")
        assert "127.0.0.1" not in problems
        assert "certificate" not in problems
        await second.aclose()
        await page.shows("no member can be replaced", "#problems")
        assert "member replace" not in await page.run("document.body.innerText")

        await page.size(360, 700)
        assert await page.run("document.documentElement.scrollWidth") == 360, (
            "a phone need not scroll sideways"
        )
        assert page.errors == []
        await rest.aclose()
        await page.shows("n1 does not respond", "#problems")
        assert await page.run("import('./units.js').then(units => units.duration(0.9999))") == "1 s"


@pytest.mark.slow
async def test_an_open_tab_recovers_when_a_local_cluster_restarts(page: Page, tmp_path: Path) -> None:
    async with LocalCluster(tmp_path, nodes=1, http_port=0) as cluster:
        await cluster.until_serving()
        await page.go(f"{cluster.urls[0]}/")
        await page.shows("Serving", "#health")
    await page.shows("No response", "#health")
    async with LocalCluster(tmp_path, http_port=0):
        await page.shows("Serving", "#health")


@pytest.mark.slow
async def test_a_revoked_token_is_told_apart_from_a_silent_node(page: Page, tmp_path: Path) -> None:
    await page.send("Security.setIgnoreCertificateErrors", ignore=True)
    async with guarded(tmp_path) as server:
        await page.go(f"https://any:reader@{server.http_address}/")
        await page.shows("Serving", "#health")
        change_list(server, tmp_path, reader=[])
        await page.shows("Access denied", "#health")
        assert "does not respond" not in await page.run("document.body.innerText")


@pytest.mark.slow
@needs_nss_tools
@pytest.mark.parametrize("name", ["admin", "reader"])
async def test_the_name_in_a_client_certificate_gives_the_role(tmp_path: Path, name: str) -> None:
    identity = TlsFiles(tmp_path / "ca.pem", tmp_path / f"{name}.pem", tmp_path / f"{name}.key")
    async with guarded(tmp_path, mutual=True) as server, browser(identity) as page:
        await page.send("Emulation.setTimezoneOverride", timezoneId="Asia/Tokyo")
        await page.go(f"https://{server.http_address}/#/kv")
        await page.shows("Keys: 0")
        if name == "admin":
            await page.click("Put a key", "#view")
            await page.type("#confirm [name=key]", "mine")
            await page.click("Put a key", "#confirm")
            await page.shows("set_if_version('mine'", "#entries")
        else:
            await page.until("document.querySelector('#method-put button').disabled")
            assert await page.run("document.querySelector('#view').innerText.includes('Put a key')") is False
        await page.shows("its certificate is valid until", "#problems")
        assert "UTC" not in await page.run("document.querySelector('#problems').innerText")
        change_list(server, tmp_path, **{name: []})
        await page.shows("Access denied", "#health")
        await page.shows(name, "#problems")


@pytest.mark.medium
async def test_the_console_of_a_waiting_node_names_raftlog_init(page: Page, tmp_path: Path) -> None:
    async with Server(options(tmp_path, KeyValue, http=HERE)) as server:
        await page.go(f"http://{server.http_address}/")
        await page.until("document.querySelector('#problems').innerText.includes('raftlog init')")
