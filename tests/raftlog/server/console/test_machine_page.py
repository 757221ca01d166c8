"""The pages of machines in a real browser: each view and each of its buttons, forms, and the past."""

import asyncio
import enum
import re
import sys
import textwrap
import time
from contextlib import asynccontextmanager
from dataclasses import dataclass
from datetime import UTC, datetime
from zoneinfo import ZoneInfo

import pytest
import pytest_asyncio
from aiohttp import ClientSession, web
from aiohttp.test_utils import TestServer as ProxyServer
from pydantic import BaseModel, Field

from raftlog import Client, ConsolePage, Machine, MachineError, command, query
from raftlog.client.cluster_file import reserve_ports
from raftlog.client.engine.watchdog import Verdict, Watchdog
from raftlog.server import Address
from raftlog.server.console import machine_page
from statemachines.kv import HistoryLimits, KeyValue, Put
from statemachines.lock import Held, Locks
from statemachines.queue import Queue
from statemachines.sql import Sql, Statement
from statemachines.topics import Topics
from statemachines.topics.consumer_groups import Committed
from statemachines.topics.links.messages import Message, encode_batch
from statemachines.topics.messages import Commit
from tests.raftlog.server.console.browser import browser, needs_browser
from tests.support.polling import until
from tests.support.processes import process
from tests.support.servers import HERE, member_of_all

pytestmark = [pytest.mark.real, pytest.mark.slow, pytest.mark.asyncio(loop_scope="module"), needs_browser]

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


class TopUp(BaseModel):
    amount: int = Field(gt=0, alias="cents")
    note: str = "gift"


class Wallet(Machine):
    last: TopUp | None = None

    @command
    def add(self, payment: TopUp) -> TopUp:
        self.last = payment
        return payment

    @query
    def latest(self) -> TopUp | None:
        return self.last


class Careless(Machine):
    console_view = f"{__name__}:careless"

    count: int = 0

    @command
    def add(self) -> None:
        self.count += 1

    @command
    def _tick(self) -> None:
        self.count += 1


async def careless(page):
    await page.call(Careless.add)


class Notes(Machine):
    console_view = f"{__name__}:notes"

    text: str | None = "one\r\ntwo"

    @command
    def change(self, text: str | None) -> None:
        self.text = text

    @query
    def note(self) -> str | None:
        return self.text


async def notes(page):
    text = await page.call(Notes.note)
    page.line(ascii(text), page.action("Edit", "Save?", Notes.change, {}, {"text": text or ""}))


STOCK = """\
from raftlog import ConsolePage, Machine, command, query


class Stock(Machine):
    console_view = "stock:view"

    left: dict[str, int]

    def __init__(self) -> None:
        self.left = {}

    @command
    def deliver(self, item: str, count: int) -> None:
        self.left[item] = self.left.get(item, 0) + count

    @query
    def find(self, part: str) -> list[tuple[str, int]]:
        return sorted(each for each in self.left.items() if part in each[0])[:50]


"""


def example_view() -> str:
    return textwrap.dedent(ConsolePage.__doc__.partition("Example:\n")[2])


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def console(tmp_path_factory):
    """One browser, and one node with every state machine of this module."""
    directory = tmp_path_factory.mktemp("console")
    (directory / "stock.py").write_text(STOCK + example_view())
    with pytest.MonkeyPatch.context() as patch:
        patch.syspath_prepend(directory)
        from stock import Stock  # a dynamic import would make all tests the code of this module's classes

        classes = Orders, Wallet, Careless, Notes, Sql, Topics, Locks, Queue, Stock
        further = {each.__name__.lower(): each for each in classes}
        kafka = Address("127.0.0.1", *reserve_ports(1))
        async with (
            member_of_all(
                directory / "n1", KeyValue, further, http=HERE, machine_name="kv", front_end=kafka
            ) as server,
            Client([server.advertised]) as client,
            browser() as page,
        ):
            await page.size(390, 800)
            yield page, client, server
    del sys.modules["stock"]


@asynccontextmanager
async def opened(console, place):
    """The page of a state machine, on a phone. In the end, no text has become markup."""
    page, _, server = console
    await page.run("location.protocol == 'about:' || sessionStorage.clear()")
    await page.go(f"http://{server.http_address}/#/{place}")
    await page.shows("Serving", "#health")
    yield console
    assert await page.run("[document.images.length, document.documentElement.scrollWidth]") == [0, 390]
    assert page.errors == []


async def labels(page, selector):
    return await page.run(f"[...document.querySelectorAll({selector!r})].map(each => each.textContent)")


async def act(page, label, question, **typed):
    await page.click(label, "#view")
    await page.shows(question, "#confirm")
    for name, text in typed.items():
        await page.type(f"#confirm [name={name}]", text)
    await page.click(label, "#confirm")


async def test_each_machine_takes_a_snapshot_and_lists_its_entries(console):
    async with opened(console, "") as (page, _, _):
        await page.shows("leads 10 of 10", "#members")
        await page.click("Take snapshot", "#machine-1")
        await page.click("Take snapshot", "#confirm")
        await page.shows("n1 has a snapshot of ", "#note")
        await page.run("document.querySelector('#entries-machine').value = 'notes'")
        await page.until("!document.querySelector('#entries').innerText.includes('machine add(')")


async def test_a_class_without_a_view_shows_its_queries_and_has_forms(console):
    async with opened(console, "orders") as (page, client, _):

        async def order(count, shown):
            await page.type("#method-order [name=count]", count)
            await page.click("Run", "#method-order")
            await page.shows(f"count={count}, parts=[0], note=null)", "#confirm")
            await page.click("Run", "#confirm")
            await page.shows(shown, "#method-order output")

        await page.type("#method-order [name=name]", MARKUP)
        await page.run("document.querySelector('#method-order .null').click()")
        await order("1, 2", "Nothing was done: count takes a whole number")
        await order("13", "The command was rejected, and nothing was changed. Too many (most: 12).")
        await page.shows("rejected Too many (most: 12).", "#entries")
        await order(str(2**63 - 1), str(2**63 - 1))
        await page.shows(f"{MARKUP} {2**63 - 1} Size.LARGE null [0]")
        assert await client.call(Orders.all) == {MARKUP: Order(2**63 - 1, Size.LARGE, None, [0])}
        await page.shows(str(2**63 - 1), "#entries")
        assert len(await labels(page, "#entries .outcome")) == 1


async def test_a_form_validates_a_model(console):
    async with opened(console, "wallet") as (page, client, _):
        for cents, shown, stored in (-500, "greater than 0", None), (5, "gift", TopUp(cents=5)):
            await page.type("#method-add [name=payment]", f'{{"cents": {cents}}}')
            await page.click("Run", "#method-add")
            await page.shows(f": {cents}", "#confirm")
            await page.click("Run", "#confirm")
            await page.shows(shown, "#method-add output")
            assert await client.call(Wallet.latest) == stored
        await page.shows("gift", "#entries")


async def test_keys_are_browsed_and_changed_unless_another_client_was_quicker(console):
    await console[1].call_many(KeyValue.put, [(f"k{number:02}", b"\xff") for number in range(60)])
    async with opened(console, "kv") as (page, client, _):
        await page.click("Next keys")
        await page.shows("k59 0xff")
        await act(page, "Put a key", "unless it exists", key="k00", value="lost")
        await page.shows("This key exists already", "#confirm")
        await page.type("#confirm [name=key]", MARKUP)
        await page.type("#confirm [name=value]", "one\ntwö")
        await page.click("Put a key", "#confirm")
        await page.shows("done", "#note")
        assert (await client.call(KeyValue.get, "k00")).value == b"\xff"
        await page.type("#view input", "<")
        await page.press("Enter")
        await page.shows("Keys: 1 ")
        await page.click(MARKUP, "#view")

        await page.click("Edit", "#view")
        assert await labels(page, ":is(#view, #confirm) .destructive") == ["Delete"]
        await client.call(KeyValue.put, MARKUP, b"three")
        await page.click("Edit", "#confirm")
        await page.shows("Nothing was done: the data has changed", "#confirm")
        await page.click("Cancel", "#confirm")
        await page.shows("three")

        await page.click("Delete", "#view")
        colour = "getComputedStyle(document.querySelector('{}')).backgroundColor"
        assert await page.run(colour.format("#confirm .primary")) != await page.run(
            colour.format("#method-get .primary")
        )
        await client.call(KeyValue.put, MARKUP, b"four")
        await page.click("Delete", "#confirm")
        await page.shows("nothing was changed. Another client has changed or deleted this key.", "#note")
        await page.shows("rejected The key does not have the expected value or version", "#entries")
        await page.shows("four")
        await act(page, "Delete", "Delete '<img")
        await page.shows("There is no key")


async def test_edit_keeps_the_key_and_its_expiry(console):
    await console[1].call(KeyValue.put, "motd", b"hello")
    async with opened(console, "kv?key=motd") as (page, client, _):
        await act(page, "Edit", "unless it has changed", value="")
        await page.shows(", 0 bytes")
        assert (await client.call(KeyValue.get, "motd")).value == b""

        # An expiry that is set while the dialog is open does not change the version.
        await page.click("Edit", "#view")
        await client.call(KeyValue.set_ttl, "motd", "1h")
        expires, began = await client.call(KeyValue.expires_at, "motd"), time.monotonic()
        await page.type("#confirm [name=value]", "\n a\tb \n")
        await page.click("Edit", "#confirm")
        await page.shows(", 7 bytes")
        assert (await client.call(KeyValue.get, "motd")).value == b"\n a\tb \n"
        moved = abs(await client.call(KeyValue.expires_at, "motd") - expires) / 1e6
        assert moved <= time.monotonic() - began + 1


async def test_a_change_is_rolled_back_and_erased(console):
    await console[1].call(KeyValue.keep_history, HistoryLimits())
    await console[1].call(KeyValue.put_many, [Put("past", b"good"), Put("past", MARKUP.encode())])
    async with opened(console, "kv?key=past") as (page, client, _):
        await page.shows("Previous value")
        await page.click("Changes since", "#view")
        await page.shows("A rollback")
        await act(page, "Roll back", "the key 'past'")
        await page.shows("None.")
        stored = await client.call(KeyValue.get, "past")
        assert stored.value == b"good"
    async with opened(console, "kv?key=past") as (page, client, _):
        await act(page, "Erase the history", "cannot be undone")
        await page.shows(f"{stored.version} good Changes since")
        assert len((await client.call(KeyValue.key_history, "past")).changes) == 1
        await client.call(KeyValue.keep_history, None)
        await client.call(KeyValue.delete, "past")


@asynccontextmanager
async def with_history(client):
    await client.call(KeyValue.keep_history, HistoryLimits())
    try:
        yield
    finally:
        await client.call(KeyValue.keep_history, None)
        await client.call(KeyValue.delete_prefix, "user/")


async def users(client):
    return {item.key: item.value for item in (await client.call(KeyValue.scan, "user/")).items}


@pytest.mark.parametrize("old", [b"old", b"x" * (600 << 10)], ids=["small", "beyond a transaction"])
async def test_the_undo_of_a_key_changes_no_other_key(console, old):
    async with with_history(client := console[1]):
        await client.call(KeyValue.put_many, [Put("user/1", old), Put("user/10", b"old")])
        await client.call(KeyValue.put_many, [Put(f"user/{number}", b"new") for number in (1, 10, 11)])
        async with opened(console, "kv?key=user/1") as (page, _, _):
            await page.click("Changes since", "#view")
            await act(page, "Roll back", "the key 'user/1'? This writes 1 key, deletes 0 keys")
            await page.shows("Wrote 1 key, deleted 0 keys and skipped 0 keys.", "#outcome")
        assert await users(client) == {"user/1": old, "user/10": b"new", "user/11": b"new"}


@pytest.mark.parametrize("count", [1, 1100])
async def test_a_rollback_changes_what_its_preview_has_counted(console, count):
    async with with_history(client := console[1]):
        since = await client.call(KeyValue.store_version)
        await client.call(KeyValue.put_with_ttl, "user/temporary", b"", "1h")
        async with opened(console, f"kv?prefix=user/&since={since}") as (page, _, _):
            await page.shows("A rollback would change nothing: it skips 1 key.")
            assert "Roll back" not in await labels(page, "#view button")
            await client.call(KeyValue.put_many, [Put(f"user/{number}", b"") for number in range(count)])
            await page.click("Roll back", "#view")
            await page.shows(f"deletes {count:,} key", "#confirm")
            await client.call(KeyValue.put, "user/unseen", b"")
            await page.click("Roll back", "#confirm")
            await page.shows("Nothing was done: the data has changed", "#note")
            assert await client.call(KeyValue.count, "user/") == count + 2
            await page.run("import('./machine.js').then(machine => machine.showMachine(true))")
            await act(page, "Roll back", f"deletes {count + 1:,} keys")
            await page.shows(f"deleted {count + 1:,} keys and skipped 1 key.", "#note")
        assert await users(client) == {"user/temporary": b""}


@pytest.mark.parametrize("count", [1, 1100])
@pytest.mark.parametrize("label", ["Roll back", "Delete this folder"])
async def test_a_key_that_arrives_just_before_the_command_is_spared(console, monkeypatch, label, count):
    dispatch = machine_page.dispatch

    async def overtaken(request, machine, options, method, arguments):
        if not method.call.is_query:
            await client.call(KeyValue.put, "user/unseen", b"")
        return await dispatch(request, machine, options, method, arguments)

    async with with_history(client := console[1]):
        since = await client.call(KeyValue.store_version)
        await client.call(KeyValue.put_many, [Put(f"user/{number}", b"") for number in range(count)])
        place = "kv?prefix=user/" + (f"&since={since}" if label == "Roll back" else "")
        async with opened(console, place) as (page, _, _):
            monkeypatch.setattr(machine_page, "dispatch", overtaken)
            await act(page, label, f"{count:,} key")
            if count == 1:  # the transaction names its keys
                await page.shows("eleted 1 key", "#note")
                assert await users(client) == {"user/unseen": b""}
            else:
                await page.shows("nothing was changed. Another client has changed the keys since", "#note")
                assert await client.call(KeyValue.count, "user/") == count + 1
                await page.run("import('./machine.js').then(machine => machine.showMachine(true))")
                monkeypatch.setattr(machine_page, "dispatch", dispatch)
                await act(page, label, f"{count + 1:,} keys")
                await page.shows(f"eleted {count + 1:,} keys", "#note")


async def test_results_errors_and_entries_show_times_with_units(console):
    page, client, _ = console
    lease = await client.call(Locks.acquire, "timed", "first", "10min")
    await client.call(Locks.acquire, "timed", "second", "90min", wait=True)
    ends = f"{datetime.fromtimestamp(lease.ends // 1_000_000, ZoneInfo('Asia/Tokyo')):%F %T}"
    await page.send("Emulation.setTimezoneOverride", timezoneId="Asia/Tokyo")
    async with opened(console, "locks"):
        await page.click("look(", "#methods")
        await page.type("#method-look [name=name]", "timed")
        await page.click("Query", "#method-look")
        await page.shows(f"token={lease.token}, ends={ends},", "#method-look output")
        await page.shows("ttl=1 hour 30 minutes", "#method-look output")
        with pytest.raises(Held):
            await client.call(Locks.acquire, "timed", "third", "1min")
        await page.shows("acquire('timed', 'third', '1min'", "#entries")
        await page.shows(f"ends: {ends})", "#entries")
    await page.send("Emulation.setTimezoneOverride", timezoneId="")
    await client.call(Locks.leave, "timed", "second")
    await client.call(Locks.release, "timed", lease.token)


async def test_a_folder_is_not_deleted_with_a_key_that_has_replaced_another(console):
    await console[1].call(KeyValue.put, "swap/seen", b"")
    async with opened(console, "kv?prefix=swap/") as (page, client, _):
        await page.click("Delete this folder")
        await client.call(KeyValue.delete, "swap/seen")
        await client.call(KeyValue.put, "swap/unseen", b"")
        await page.click("Delete this folder", "#confirm")
        await page.shows("Nothing was done: the data has changed", "#note")
        await page.shows("unseen")
        await act(page, "Delete this folder", "with its 1 key")
        await page.shows("Deleted 1 key.", "#note")


@pytest.mark.parametrize("zone", ["Asia/Tokyo", "America/Los_Angeles"])
async def test_times_are_shown_and_read_in_the_named_zone(console, zone):
    page, client, _ = console
    await page.send("Emulation.setTimezoneOverride", timezoneId=zone)
    async with with_history(client):
        await client.call(KeyValue.put, "user/1", b"old")
        second = int(time.time()) + 1
        await until(lambda: time.time() > second, timeout=60, what="the next second")
        await client.call(KeyValue.put, "user/1", b"new")
        async with opened(console, "kv?key=user/1"):
            await page.shows(f"Times are in {zone}", "header")
            await page.shows("Previous value")
            copied = (await labels(page, "#view td .time"))[0]
            await page.click("Changes since", "#view")
            await page.type("#view [name=since]", copied)
            await page.press("Enter")
            await page.shows(f"since {copied} Key Then Now A rollback user/1 old new")
            await page.type("#view [name=since]", "2001-01-01 12:00")
            await page.press("Enter")
            await page.shows("the oldest version is")
            [error] = await labels(page, "#view .error")
            oldest = datetime.fromisoformat(error.partition(", from ")[2][:19]).replace(tzinfo=ZoneInfo(zone))
            assert abs(oldest.timestamp() - second) < 3000
            assert "UTC" not in error
    await page.send("Emulation.setTimezoneOverride", timezoneId="")


async def test_a_view_with_selected_text_says_that_it_is_out_of_date(console):
    await console[1].call(KeyValue.put, "held", b"first")
    async with opened(console, "kv?key=held") as (page, client, _):
        await page.shows("first")
        await page.run("getSelection().selectAllChildren(document.querySelector('#view pre'))")
        await client.call(KeyValue.put, "held", b"second")
        await page.until("Boolean(document.querySelector('#view.held'))")
        await page.shows("Out of date", "#health")
        await page.run("getSelection().removeAllRanges()")
        await page.shows("second")
        await page.shows("Serving", "#health")


async def test_a_node_that_hangs_is_not_shown_as_serving_and_a_button_shows_progress(console):
    async with opened(console, "queue") as (page, _, _):
        await page.shows("Next items")
        await page.run("void (window.fetch = () => new Promise(() => {}))")
        await page.shows("Out of date: the state at", "#health")
        await page.shows("This view shows the state at", "#view-age")
        await act(page, "Add an item", "at the end")
        await page.shows("Add an item: in progress", "#note")


async def test_a_long_cell_opens_and_a_reload_keeps_a_form(console):
    await console[1].call(KeyValue.put, "long", b"x" * 500 + b"the end")
    async with opened(console, "kv?prefix=long") as (page, _, server):
        await page.click("Open", "#view")
        await page.shows("xthe end", "#cell")
        await page.click("Close", "#cell")
        await page.click("get(", "#methods")
        await page.type("#method-get [name=key]", "long")
        await page.go(f"http://{server.http_address}/#/kv?prefix=long")
        await page.click("Query", "#method-get")
        await page.shows("xxx", "#method-get output")


async def test_folders_are_browsed_and_deleted_and_edit_keeps_a_lease(console):
    lease = await console[1].call(KeyValue.grant_lease, "1h")
    await console[1].call(
        KeyValue.put_many, [Put("a/web/1", b"up", lease=lease), Put("a/b", b""), Put("ab", b"")]
    )
    async with opened(console, "kv") as (page, client, _):
        await page.shows("a/ Folder with 2 keys")
        assert "Delete this folder" not in await labels(page, "#view button")
        for label, shown in (("a/", "Keys: 2 "), ("web/", f"with lease {lease}"), ("1", ", 2 bytes")):
            await page.click(label, "#view")
            await page.shows(shown)
        await page.click("Edit", "#view")
        await page.type("#view textarea", "döwn")
        await page.click("Review", "#view")
        await act(page, "Save", "It keeps its lease")
        await page.shows(", 5 bytes")
        entry = await client.call(KeyValue.get_entry, "a/web/1")
        assert (entry.value, entry.lease) == ("döwn".encode(), lease)

        await page.click("a/", "#view")
        await page.shows("Keys: 2 ")
        await act(page, "Delete this folder", "with its 2 keys")
        await page.shows("Keys: 0 ")
        assert await client.call(KeyValue.delete, "ab")


async def test_values_that_a_browser_would_change_cannot_be_edited(console):
    values = {"is binary": b"\xff", "has carriage returns": b"a\r\nb", "has more than": b"x" * 200_000}
    async with opened(console, "kv") as (page, client, _):
        for reason, value in values.items():
            await client.call(KeyValue.put, reason, value)
            await page.run(f"location.hash = '#/kv?key={reason}'")
            await page.shows(f"This value {reason}")
            assert await labels(page, "#view button") == ["Delete"]


async def test_the_field_of_an_action_keeps_line_endings_and_empty_text(console):
    async with opened(console, "notes") as (page, _, _):
        await act(page, "Edit", "Save?", text="one\nthree")
        await page.shows(r"'one\r\nthree'")
        await act(page, "Edit", "Save?", text="")
        await page.shows("''")


async def test_internal_methods_get_no_forms(console):
    expected = {
        "kv": ("put", "remove_expired_key"),
        "queue": ("enqueue", "return_due_items"),
        "locks": ("acquire", "end_expired_lease"),
        "sql": ("execute", "transact"),
        "topics": ("create", "announce"),
        "careless": ("add", "_tick"),
    }
    async with opened(console, "") as (page, _, _):
        for machine, (public, internal) in expected.items():
            await page.click(machine, "nav")
            await page.until(f"Boolean(document.querySelector('#method-{public}'))")
            assert await labels(page, f"#method-{internal}") == []


async def test_a_statement_that_writes_says_how_many_rows_before_it_runs(console):
    async with opened(console, "sql") as (page, client, _):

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
        await client.call(Sql.execute, [Statement("""insert into "<a'>" values (3)""")])
        await act(page, "Run it", "29,998 rows")
        await page.shows("Nothing was done: the data has changed", "#note")
        await page.shows("would change 29,999 rows now")
        assert await labels(page, "#view .destructive") == ["Run it"]
        await act(page, "Run it", "29,999 rows")
        await page.click("Count rows")
        await page.shows("count(*) 2")


async def test_every_statement_shows_its_rows(console):
    async with opened(console, "sql") as (page, _, _):

        async def enter(sql):
            await page.type("#view textarea", sql)
            await page.click("Run", "#view .field")

        await enter("select 1 as a; select 2 as b")
        await page.shows("Rows of statement 1: 1 a 1 Rows of statement 2: 1 b 2")
        await page.shows("does not refresh", "#view-age")
        await enter("create table r (n); insert into r values (7); select n from r")
        await act(page, "Run it", "all or none")
        await page.shows("Changed rows: 1. Rows of statement 3: 1 n 7", "#outcome")
        await page.shows("Tables")
        await enter("insert into r values (8) returning n + 1 as next")
        await act(page, "Run it", "1 row")
        await page.shows("Changed rows: 1. Rows: 1 next 9", "#outcome")


@pytest.mark.parametrize("loses_link", [False, True])
async def test_an_endless_select_ends_with_its_timeout(console, tmp_path, monkeypatch, loses_link):
    begun, ended = [], []
    run = Sql._query_on_reader

    def observed(database, query, is_wanted):
        begun.append(query)
        try:
            return run(database, query, is_wanted)
        finally:
            ended.append(query)

    if loses_link:  # the node's own client then sends the query again, on a new link
        losses = [3.0]

        def check(self, now, **_):
            return Verdict(0.1, silent_seconds=losses.pop() if begun and losses else 0.0)

        monkeypatch.setattr(Watchdog, "check", check)

    monkeypatch.setattr(Sql, "_query_on_reader", staticmethod(observed))
    monkeypatch.setattr(Sql, "max_query_steps", 1 << 60)
    monkeypatch.setattr(machine_page, "_QUERY_SECONDS", 4.0)
    async with (
        member_of_all(tmp_path, KeyValue, {"sql": Sql}, http=HERE, machine_name="kv") as server,
        opened((console[0], None, server), "sql") as (page, _, _),
    ):
        endless = "with recursive s(n) as (select 1 union all select n + 1 from s) select count(*) from s"
        await page.type("#view textarea", endless)

        async def has_timed_out():
            await page.click("Run", "#view .field")
            await page.until("Boolean(document.querySelector('#view:not([aria-busy]) .error'))")
            return begun  # on a busy host, the timeout may pass before the query begins

        await until(has_timed_out)
        await until(lambda: len(ended) == len(begun) > 0, timeout=60, what="the end of the query")


async def test_topics_show_their_records_and_the_lag_of_groups(console):
    async with opened(console, "topics") as (page, client, _):
        await act(page, "Create a topic", "Create", name="no name")
        await page.shows("A topic's name has", "#confirm")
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
        await page.click("Reset all offsets in orders")
        await page.click("Earliest")
        await page.shows("New lag 0 10 0 30")
        await act(page, "Reset the offsets", "read 10 offsets again")
        await page.shows("New lag 0 0 0 30")
        await page.click("Back to the group")
        await page.click("orders", "#view")
        await page.shows(f"k {MARKUP} 28")
        await page.type("#view [name=value]", MARKUP)
        await page.press("Enter")
        await page.shows("Matching records: 30")
        await page.click("Back to orders")

        await page.click("Delete the topic", "#view")
        await client.call(Topics.delete, "orders")
        await client.call(Topics.create, "orders", 2, {})
        await page.click("Delete the topic", "#confirm")
        await page.shows("Nothing was done: the data has changed", "#note")
        await page.shows("Next offset 0 0 0 1 0 0")
        await act(page, "Delete the topic", "with all its records")
        await page.shows("There is no topic")


async def test_records_are_read_from_an_offset_or_a_time(console):
    page, client, server = console
    await client.call(Topics.create, "clicks", 2, {"retention.ms": "-1"})
    noon = int(datetime(2026, 5, 1, 12, tzinfo=UTC).timestamp() * 1000)
    headers = [(b"trace", MARKUP.encode()), (b"none", None)]
    messages = [Message(None, b"v%d" % at, noon + at * 60_000, headers) for at in range(50)]
    await client.call(Topics.append, "clicks", 1, encode_batch(messages))
    await page.send("Emulation.setTimezoneOverride", timezoneId="Asia/Tokyo")
    async with opened(console, "topics?topic=clicks&partition=1"):
        await page.shows(f"Bootstrap servers for Kafka clients: {server.options.front_end}")
        await page.shows(f"v49 trace={MARKUP}, none=null 48")
        await page.type("#view [name=offset]", "five")
        await page.press("Enter")
        await page.shows("'five' is not an offset")
        await page.type("#view [name=offset]", "5")
        await page.click("Show", "#view")
        await page.shows(
            "partition 1 from offset 5 Offset Time Key Value Headers 5 2026-05-01 21:05:00 null v5"
        )
        await page.click("Later records")
        await page.shows("from offset 25")
        await page.run("document.querySelector('#view [name=time]').value = '2026-05-01T21:41:30'")
        await page.click("Show", "#view form:has([name=time])")
        await page.shows("partition 1 from offset 42")
        await page.click("43", "#view")
        await page.shows(f"The key is null. Value v43 Headers Name Value trace {MARKUP} none null")
    await page.send("Emulation.setTimezoneOverride", timezoneId="")


async def test_a_lock_is_taken_from_its_holder(console):
    async with opened(console, "locks") as (page, client, _):
        lease = await client.call(Locks.acquire, "reports", MARKUP, "10min")
        await client.call(Locks.acquire, "reports", "next", "10min", wait=True)
        await page.shows(f"reports {MARKUP} {lease.token}")
        await act(page, "Release", "only the token protects")
        await page.shows(f"reports next {lease.token + 1}")
        await page.type("#view input", "other")
        await page.press("Enter")
        await page.shows("No held lock begins with 'other'.")


async def test_a_claimed_item_is_put_back(console):
    async with opened(console, "queue") as (page, client, _):
        await act(page, "Add an item", "at the end", value=MARKUP)
        await page.shows("Delayed 1 0 0")
        await client.call(Queue.claim, "10min")
        await act(page, "Put back", "End the claim of item 1?")
        await page.shows(f"Next items Item Value 1 {MARKUP}")


async def test_the_documented_view(console):
    stock = sys.modules["stock"].Stock
    async with opened(console, "stock") as (page, client, _):
        await client.call(stock.deliver, "tea", 1)
        await act(page, "Deliver", "a delivery of tea")
        await page.shows("tea 11")


async def test_a_view_changes_nothing_and_its_mistakes_end_no_node(console):
    async with opened(console, "careless") as (page, _, _):
        await page.shows("Careless.add is a command")
        assert "add(" not in await page.run("document.querySelector('#entries').innerText")


async def test_a_sharded_store_asks_for_a_shard(console, tmp_path):
    page = console[0]
    async with (
        member_of_all(tmp_path, KeyValue, {}, http=HERE, machine_name="one") as server,
        Client([server.advertised]) as client,
    ):
        add = "machine", "add", "many=kv", "--shards", "2", "--node", server.advertised
        done = await asyncio.to_thread(process, *add)
        assert done.code == 0, done
        store = client.machine("many")
        for key in ("{tag}/a", *(f"f/{number}" for number in range(20))):
            await store.call(KeyValue.put, key, b"")
        async with opened((page, client, server), "many?prefix=f/"):
            await page.shows("To delete this folder, choose a shard above")
            await page.click("Recent changes")
            await page.shows("Each shard has its own history: choose a shard above")
            for place in ("many.0?prefix=f/", "many.1?prefix=f/", "many?prefix={tag}/"):
                await page.go(f"http://{server.http_address}/#/{place}")
                await act(page, "Delete this folder", "cannot be undone")
                await page.shows("Deleted ", "#note")
            assert await store.call(KeyValue.count) == 0

            await client.machine("many.0").call(KeyValue.keep_history, HistoryLimits())
            await page.go(f"http://{server.http_address}/#/many?prefix=f/&since=now")
            await page.until("document.querySelector('#shard').length == 3")
            await page.run(
                "(shard => (shard.value = 'many.0', shard.onchange()))(document.querySelector('#shard'))"
            )
            await page.shows("Changes since version")


async def test_the_past_is_shown_and_not_changed(console, tmp_path):
    async with opened(console, "kv?prefix=greeting") as (page, client, server):
        await client.call(KeyValue.put, "greeting", b"hello")
        then = datetime.fromtimestamp(int(time.time()) + 1, UTC)  # the field has whole seconds

        async def has_passed():
            return datetime.now(UTC) > then

        await until(has_passed, timeout=60, what="the next second")
        await client.call(KeyValue.put, "greeting", b"oops")
        done = await asyncio.to_thread(
            process, "archive", server.advertised, "--to", tmp_path / "archive", "--once"
        )
        assert done.code == 0, done

        async def show(moment):
            await page.until("document.querySelector('#moment').checkVisibility()")
            await page.run(f"document.querySelector('#moment input').value = '{moment.astimezone():%FT%T}'")
            await page.click("Show the past")

        await show(then.replace(year=2000))
        await page.until("Boolean(document.querySelector('#view .error'))")
        await show(then)
        await page.click("greeting", "#view")
        await page.shows("hello Version")
        assert await page.run("document.querySelector('#view button, #method-put button:enabled')") is None
        await page.click("Back to now")
        await page.shows("oops Version")


async def test_the_past_in_an_encrypted_archive_needs_its_key(console, tmp_path, monkeypatch):
    page, key = console[0], tmp_path / "archive.key"
    made = await asyncio.to_thread(process, "archive", "key", key)
    [public] = set(re.findall(r"age1\w{50,}", str(made)))
    async with (
        member_of_all(tmp_path / "n1", KeyValue, {}, http=HERE, machine_name="kv") as server,
        Client([server.advertised]) as client,
    ):
        await client.call(KeyValue.put, "greeting", b"hello")
        line = "archive", server.advertised, "--to", tmp_path / "archive", "--once", "--encrypt-to", public
        done = await asyncio.to_thread(process, *line)
        assert done.code == 0, done
        await client.call(KeyValue.put, "greeting", b"oops")
        async with opened((page, client, server), "kv"):
            await page.until("document.querySelector('#moment').checkVisibility()")
            await page.run("location.hash = '#/kv/latest'")
            await page.shows("RAFTLOG_ARCHIVE_KEY")
        monkeypatch.setenv("RAFTLOG_ARCHIVE_KEY", str(key))
        async with opened((page, client, server), "kv/latest"):
            await page.shows("greeting hello")


async def test_the_console_works_below_a_path_of_a_proxy(console):
    page, client, server = console

    async def forward(request):
        url = f"http://{server.http_address}{request.raw_path.removeprefix('/raft')}"
        body = await request.read()
        async with upstream.request(request.method, url, headers=request.headers, data=body) as response:
            return web.Response(body=await response.read(), status=response.status, headers=response.headers)

    proxy = web.Application()
    proxy.router.add_route("*", "/raft/{rest:.*}", forward)
    async with ClientSession(auto_decompress=False) as upstream, ProxyServer(proxy) as front:
        await page.go(f"{front.make_url('/raft/')}#/kv?prefix=proxied")
        # The status and the view arrive separately, and each moves the button.
        await page.shows("Serving", "body")
        await page.shows("Newest entries", "body")
        await act(page, "Put a key", "unless it exists", value="through")
        await page.shows("proxied through")
        assert (await client.call(KeyValue.get, "proxied")).value == b"through"
        assert page.errors == []
