"""The pages of machines in a real browser: each view and each of its buttons, forms, and the past."""

import asyncio
import enum
import importlib
from contextlib import asynccontextmanager
from dataclasses import dataclass
from datetime import UTC, datetime

import aiohttp
import pytest

from raftlog import Client, Machine, MachineError, command, query
from statemachines.kv import KeyValue
from statemachines.lock import Locks
from statemachines.queue import Queue
from statemachines.sql import Sql, Statement
from statemachines.topics import Topics
from statemachines.topics.groups import Committed
from statemachines.topics.links.messages import Message, encode_batch
from statemachines.topics.views import Commit
from tests.cli.running import process
from tests.docs.pages import python_blocks
from tests.server.http.browser import browser, needs_browser
from tests.server.nodes import HERE, member, member_of_all

pytestmark = [pytest.mark.real, pytest.mark.slow, needs_browser]

MARKUP = "<img src=x onerror=alert(1)>&#?"


class Size(enum.Enum):
    SMALL = "s"
    LARGE = "l"


@dataclass(frozen=True)
class Order:
    count: int
    size: Size
    note: str | None
    parts: list[int]


class TooMany(MachineError):
    most: int


class Orders(Machine):
    orders: dict[str, Order]

    def __init__(self):
        self.orders = {}

    @command(errors=[TooMany])
    def order(
        self, name: str, count: int, parts: list[int], note: str | None, size: Size = Size.LARGE
    ) -> int:
        if count == 13:
            raise TooMany(12)
        self.orders[name] = Order(count, size, note, parts)
        return count

    @query
    def all(self) -> dict[str, Order]:
        return self.orders


class Careless(KeyValue):
    console_view = f"{__name__}:careless"


async def careless(page):
    await page.call(KeyValue.put, "by a look", b"")


@asynccontextmanager
async def opened(directory, machine):
    """The page of a machine, on a phone, and a client; no text has become markup in the end."""
    async with (
        member_of_all(
            directory / "n1", machine, {}, http=HERE, http_on_demand=True, machine_name="it"
        ) as server,
        Client([server.advertised]) as client,
        browser() as page,
    ):
        await page.size(390, 800)
        await page.go(f"http://{server.http_address}/")
        await page.click("it", "nav")
        yield page, client, server
        assert await page.run("[document.images.length, document.documentElement.scrollWidth]") == [0, 390]
        assert page.errors == []


async def act(page, label, question, **typed):
    await page.click(label, "#view")
    await page.shows(question, "#confirm")
    for name, text in typed.items():
        await page.type(f"#confirm [name={name}]", text)
    await page.click(label, "#confirm")


async def test_a_class_without_a_view_shows_its_queries_and_has_forms(tmp_path):
    async with opened(tmp_path, Orders) as (page, client, _):

        async def order(count, shown):
            await page.type("#method-order [name=count]", count)
            await page.click("Run", "#method-order")
            await page.shows(f"count={count}, parts=[0], note=null)", "#confirm")
            await page.click("Run", "#confirm")
            await page.shows(shown, "#method-order output")

        await page.type("#method-order [name=name]", MARKUP)
        await order("1, 2", "Nothing was done: count takes a whole number")
        await order("13", "Nothing was changed: TooMany(most=12)")
        await order(str(2**63 - 1), str(2**63 - 1))
        await page.shows(f"{MARKUP} {2**63 - 1} Size.LARGE null [0]")
        assert await client.call(Orders.all) == {MARKUP: Order(2**63 - 1, Size.LARGE, None, [0])}


async def test_keys_are_browsed_and_changed_unless_another_was_quicker(tmp_path):
    async with opened(tmp_path, KeyValue) as (page, client, _):
        await client.call_many(KeyValue.put, [(f"k{number:02}", b"\xff") for number in range(60)])
        await page.click("Next keys")
        await page.shows("k59 0xff")
        await act(page, "Put a key", "whether it exists or not", key=MARKUP, value="one\ntwö")
        await page.type("#view input", "<")
        await page.press("Enter")
        await page.shows("Keys: 1 ")
        await page.click(MARKUP, "#view")
        await act(page, "Edit", "unless it has changed", value="three")
        await page.shows("three Version 62")
        await page.click("Delete", "#view")
        await client.call(KeyValue.put, MARKUP, b"four")
        await page.click("Delete", "#confirm")
        await page.shows("Nothing was changed: Mismatch(version=63)", "#note")
        await page.shows("four")
        await act(page, "Delete", "Delete <img")
        await page.shows("There is no key")


async def test_a_statement_that_writes_says_how_many_rows_before_it_runs(tmp_path):
    async with opened(tmp_path, Sql) as (page, client, _):

        async def enter(sql, shown):
            await page.type("#view textarea", sql)
            await page.click("Run", "#view .field")
            await page.shows(shown)

        count = "with recursive s(n) as (select 1 union all select n + 1 from s where n < 30000)"
        await enter(
            f"""create table "<a'>" (n); {count} insert into "<a'>" select n from s""", "several statements"
        )
        await act(page, "Run it", "all or none")
        await page.shows("select n + ? from s where n < ?")  # among the slowest, without its values
        await page.click("<a'>", "#view")
        await page.click("Next rows")
        await page.shows("rows 51 to 100 n 51 52")
        await enter("select nothing from", "syntax error")
        await enter("""delete from "<a'>" where n > 2""", "would change 29,998 rows now")
        [rows] = await client.call(Sql.select, [Statement("""select count(*) from "<a'>" """)])
        assert rows.rows == [[30_000]]
        await act(page, "Run it", "29,998 rows")
        await page.click("Count rows")
        await page.shows("count(*) 2")


async def test_topics_show_their_records_and_the_lag_of_groups(tmp_path):
    async with opened(tmp_path, Topics) as (page, client, _):
        await act(page, "Create a topic", "Create", name="no name")
        await page.shows("a topic's name has", "#confirm")
        await page.type("#confirm [name=name]", "orders")
        await page.click("Create a topic", "#confirm")
        await page.shows("orders 1 0")
        await client.call(
            Topics.append, "orders", 0, encode_batch([Message(b"k", MARKUP.encode(), 1 << 62)] * 30)
        )
        await client.call(Topics.commit, MARKUP, "", -1, None, [Commit("orders", 0, Committed(10, -1, ""))])
        await page.shows(f"{MARKUP} empty 0 orders 20")
        await page.click(MARKUP, "#view")
        await page.shows("orders 0 10 30 20")
        await page.click("orders", "#view")
        await page.shows(f"k {MARKUP} 28")
        await act(page, "Delete the topic", "with all its records")
        await page.shows("There is no topic")


async def test_a_lock_is_taken_from_its_holder(tmp_path):
    async with opened(tmp_path, Locks) as (page, client, _):
        for holder in (MARKUP, "next"):
            await client.call(Locks.acquire, "reports", holder, 600_000, wait=True)
        await page.shows(f"reports {MARKUP} 1")
        await act(page, "Release", "only the token protects")
        await page.shows("reports next 2")


async def test_a_claimed_item_is_put_back(tmp_path):
    async with opened(tmp_path, Queue) as (page, client, _):
        await act(page, "Add an item", "at the end", value=MARKUP)
        await page.shows("Delayed 1 0 0")
        await client.call(Queue.claim, 600_000)
        await act(page, "Put back", "End the claim of item 1?")
        await page.shows(f"Next items Item Value 1 {MARKUP}")


async def test_the_documented_view(tmp_path, monkeypatch):
    (tmp_path / "stock.py").write_text(*python_blocks("docs/console.md"))
    monkeypatch.syspath_prepend(tmp_path)
    stock = importlib.import_module("stock").Stock
    async with opened(tmp_path, stock) as (page, client, _):
        await client.call(stock.deliver, "tea", 1)
        await act(page, "Deliver", "a delivery of tea")
        await page.shows("tea 11")


async def test_a_view_changes_nothing_and_its_mistakes_end_no_node(tmp_path):
    async with member(tmp_path, Careless, http=HERE) as server, aiohttp.ClientSession() as http:
        view = await (await http.post(f"http://{server.http_address}/console/view", json={})).json()
        assert "KeyValue.put is a command" in view["blocks"][0]["text"]
        async with Client([server.advertised]) as client:
            assert await client.call(KeyValue.count) == 0


async def test_the_past_is_shown_and_not_changed(tmp_path):
    async with opened(tmp_path, KeyValue) as (page, client, server):
        await client.call(KeyValue.put, "greeting", b"hello")
        await asyncio.sleep(1)  # the field has whole seconds
        then = datetime.now(UTC)
        await client.call(KeyValue.put, "greeting", b"oops")
        done = await asyncio.to_thread(
            process, "archive", server.advertised, "--to", tmp_path / "archive", "--once"
        )
        assert done.code == 0, done

        async def show(time):
            await page.until("document.querySelector('#moment').checkVisibility()")
            await page.run(f"document.querySelector('#moment input').value = '{time.astimezone():%FT%T}'")
            await page.click("Show the past")

        await show(then.replace(year=2000))
        await page.until("Boolean(document.querySelector('#view .error'))")
        await show(then)
        await page.click("greeting", "#view")
        await page.shows("hello Version 1")
        assert await page.run("document.querySelector('#view button, #method-put button:enabled')") is None
        await page.click("Back to now")
        await page.shows("oops Version 2")
