"""The check that raftlog's async entry points run on an asyncio event loop."""

import asyncio
from typing import Final

USE_BLOCKING_CLIENT: Final = "use BlockingClient, under trio in a thread (`trio.to_thread.run_sync`)"


def require_asyncio(what: str, alternative: str) -> None:
    """Raise a RuntimeError that names `what` and suggests `alternative`, unless an asyncio event loop is running."""
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        raise RuntimeError(
            f"{what} needs a running asyncio event loop, and does not work under trio or curio: "
            f"start your code with asyncio.run(), or {alternative}"
        ) from None
