"""A headless Chromium for tests, driven over its debugging protocol."""

import asyncio
import contextlib
import itertools
import json
import os
import shutil
import subprocess
import tempfile
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import aiohttp
import pytest
from cryptography.hazmat.primitives.serialization import BestAvailableEncryption, load_pem_private_key, pkcs12
from cryptography.x509 import load_pem_x509_certificate

from raftlog.transport.tls import TlsFiles
from tests.support.polling import PollingTimeout, until

PROGRAM = shutil.which("chromium") or shutil.which("chromium-browser") or shutil.which("google-chrome")
needs_browser = pytest.mark.skipif(PROGRAM is None, reason="needs chromium")
needs_nss_tools = pytest.mark.skipif(
    shutil.which("pk12util") is None, reason="needs pk12util of libnss3-tools"
)

_FLAGS = """
--headless --disable-gpu --disable-quic --no-first-run --disable-background-networking --disable-component-update
--disable-sync --hide-scrollbars --remote-debugging-port=0
""".split()  # noqa: SIM905 - one a line would be a page
_AIM = """(selector, label) => {
  const isWanted = (each) => each.matches(selector) && each.checkVisibility() && each.innerText.startsWith(label);
  const found = [...document.querySelectorAll(selector)].find(isWanted);
  if (!found) return null;
  window.hasMissed = true;
  window.aiming = new AbortController();
  addEventListener("click", (event) => {
    window.hasMissed = !event.composedPath().some((each) => each instanceof Element && isWanted(each));
    if (window.hasMissed) event.preventDefault(), event.stopImmediatePropagation();
  }, { capture: true, once: true, signal: window.aiming.signal });
  found.scrollIntoView({ block: "center" });
  const box = found.getClientRects()[0];
  return { x: box.x + box.width / 2, y: box.y + box.height / 2 };
}"""
"""A function that returns the middle of an element, and discards the next click unless it hits such an element."""


class Page:
    """One page; what the browser says to a command is returned as it is."""

    def __init__(self, socket: aiohttp.ClientWebSocketResponse) -> None:
        self._socket = socket
        self._numbers = itertools.count(1)
        self.errors: list[str] = []
        """What the page's scripts threw, and what the browser refused to load or run."""

    async def send(self, method: str, **params: object) -> dict:
        """One command and its answer."""
        number = next(self._numbers)
        await self._socket.send_json({"id": number, "method": method, "params": params})
        async for message in self._socket:
            reply = json.loads(message.data)
            if reply.get("id") == number:
                assert "error" not in reply, reply["error"]
                return reply["result"]
            if reply.get("method") in ("Runtime.exceptionThrown", "Log.entryAdded"):
                self.errors.append(json.dumps(reply["params"]))
        raise ConnectionError("the browser has ended")

    async def go(self, url: str) -> None:
        """Load a page anew, and forget the errors of the page before."""
        await self.send("Page.navigate", url="about:blank")
        await self.until("location.href == 'about:blank'")
        self.errors.clear()
        await self.send("Page.navigate", url=url)
        await self.until("location.href != 'about:blank' && document.readyState == 'complete'")

    async def size(self, width: int, height: int, *, dark: bool = False) -> None:
        scheme = {"name": "prefers-color-scheme", "value": "dark" if dark else "light"}
        await self.send(
            "Emulation.setDeviceMetricsOverride",
            width=width,
            height=height,
            deviceScaleFactor=1,
            mobile=width < 600,
        )
        await self.send("Emulation.setEmulatedMedia", features=[scheme])

    async def run(self, script: str) -> object:
        """The value of an expression."""
        answer = await self.send("Runtime.evaluate", expression=script, awaitPromise=True, returnByValue=True)
        assert "exceptionDetails" not in answer, answer["exceptionDetails"]
        return answer["result"].get("value")

    async def until(self, condition: str) -> Any:
        """Wait until an expression is true, and return its value."""
        try:
            return await until(lambda: self.run(condition), 120, interval=0.05)
        except PollingTimeout, TimeoutError:
            text = await self.run("document.body.innerText")
            pytest.fail(f"{condition} never came true; the page says:\n{text}\n{self.errors}")

    async def press(self, key: str) -> None:
        text = "\r" if key == "Enter" else None
        code = {"Enter": 13, "Tab": 9, "Escape": 27, "Backspace": 8}[key]
        for kind in ("keyDown", "keyUp"):
            more = {"text": text} if text and kind == "keyDown" else {}
            await self.send(
                "Input.dispatchKeyEvent", type=kind, key=key, code=key, windowsVirtualKeyCode=code, **more
            )

    async def click(self, label: str, within: str = "body") -> None:
        """Click with the mouse on the first link, button or summary in sight whose text begins with `label`.

        The page may move or replace the element at any time. A click that misses has no effect, and is repeated.
        """
        aim = f"({_AIM})({json.dumps(within + ' :is(a, button, summary, code)')}, {json.dumps(label)})"

        async def hits() -> bool:
            place = await self.until(aim)
            for kind in ("mousePressed", "mouseReleased"):
                await self.send("Input.dispatchMouseEvent", type=kind, button="left", clickCount=1, **place)
            return not await self.run("window.aiming?.abort(), window.hasMissed")

        await until(hits, what=f"a click on {label!r} in {within}", interval=0.05)

    async def type(self, selector: str, text: str) -> None:
        """In the place of what a field has."""
        field = f"document.querySelector({json.dumps(selector)})"
        await self.until(f"Boolean({field}?.checkVisibility())")
        await self.run(f"{field}.focus(), {field}.select()")
        await (self.send("Input.insertText", text=text) if text else self.press("Backspace"))

    async def shows(self, text: str, within: str = "#view") -> None:
        """Wait for a text; cells are separated by a space."""
        shown = f"document.querySelector({json.dumps(within)}).innerText.replace(/\\s+/g, ' ')"
        await self.until(f"{shown}.includes({json.dumps(text)})")


@contextlib.asynccontextmanager
async def browser(identity: TlsFiles | None = None) -> AsyncIterator[Page]:
    """Start a browser with an empty profile. It trusts the CA of `identity`, and presents that certificate."""
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as profile:
        if identity is not None:
            await asyncio.to_thread(_install_identity, Path(profile), identity)
        root = ["--no-sandbox"] if os.geteuid() == 0 else []  # it does not start as root otherwise
        process = await asyncio.create_subprocess_exec(
            PROGRAM,
            *_FLAGS,
            *root,
            f"--user-data-dir={profile}",
            "about:blank",
            env=None if identity is None else {**os.environ, "HOME": profile},
            stdout=asyncio.subprocess.DEVNULL,
            stderr=asyncio.subprocess.DEVNULL,
        )
        try:
            async with (
                aiohttp.ClientSession() as session,
                session.ws_connect(await _target(session, Path(profile)), max_msg_size=0) as socket,
            ):
                page = Page(socket)
                for domain in ("Page", "Runtime", "Log"):
                    await page.send(f"{domain}.enable")
                yield page
        finally:
            process.terminate()
            await process.wait()


def _install_identity(profile: Path, identity: TlsFiles) -> None:
    """Fill the certificate store of a browser whose home is its profile, and preselect the certificate."""
    (store := profile / ".pki" / "nssdb").mkdir(parents=True)
    key = load_pem_private_key(identity.key.read_bytes(), None)
    certificate = load_pem_x509_certificate(identity.cert.read_bytes())
    bundle = pkcs12.serialize_key_and_certificates(
        b"client", key, certificate, None, BestAvailableEncryption(b"test")
    )
    (profile / "client.p12").write_bytes(bundle)
    for line in (
        ["certutil", "-N", "--empty-password"],
        ["certutil", "-A", "-n", "ca", "-t", "C,,", "-i", identity.ca],
        ["pk12util", "-i", profile / "client.p12", "-W", "test"],
    ):
        subprocess.run([*line, "-d", f"sql:{store}"], check=True, stdin=subprocess.DEVNULL)
    choice = {"auto_select_certificate": {"https://127.0.0.1:*,*": {"setting": {"filters": [{}]}}}}
    (profile / "Default").mkdir()
    (profile / "Default" / "Preferences").write_text(
        json.dumps({"profile": {"content_settings": {"exceptions": choice}}})
    )


async def _target(session: aiohttp.ClientSession, profile: Path) -> str:
    """Where the first page listens."""
    async with asyncio.timeout(60):
        while True:
            with contextlib.suppress(OSError, IndexError, StopIteration, aiohttp.ClientError):
                port = (profile / "DevToolsActivePort").read_text().split()[0]
                async with session.get(f"http://127.0.0.1:{port}/json") as answer:
                    pages = await answer.json()
                return next(page["webSocketDebuggerUrl"] for page in pages if page["type"] == "page")
            await asyncio.sleep(0.1)
