"""Configures a server process to log one line per event to standard error, as key=value pairs or JSON."""

import logging
from collections.abc import Mapping

from raftlog.server.runtime.terminal import ShownRecords, log_stream
from raftlog.util.lazy_import import hide_package
from raftlog.util.text import printable

# structlog imports rich for colours that we do not use, which costs a sixth of the startup time.
with hide_package("rich"):
    import structlog


def configure_logging(*, as_json: bool, **always: object) -> None:
    """Send this process's log to standard error, adding the fields `always` to every line.

    Records from the standard `logging` module, which gRPC and asyncio use, get the same format.
    """
    shared: list[structlog.typing.Processor] = [
        lambda _, __, event: {**always, **event},
        structlog.stdlib.add_log_level,
        structlog.processors.TimeStamper(fmt="iso", utc=True),
    ]
    renderers: list[structlog.typing.Processor]
    if as_json:
        renderers = [structlog.processors.JSONRenderer()]
    else:
        order = ["timestamp", "level", "event"]
        pairs = structlog.processors.LogfmtRenderer(key_order=order, drop_missing=True, bool_as_flag=False)
        renderers = [_escape_control_characters, pairs]
    formatter = structlog.stdlib.ProcessorFormatter(
        foreign_pre_chain=shared,
        processors=[
            structlog.stdlib.ProcessorFormatter.remove_processors_meta,
            structlog.processors.format_exc_info,
            *renderers,
        ],
    )
    handler = logging.StreamHandler(log_stream())
    handler.setFormatter(formatter)
    logging.basicConfig(handlers=[handler, ShownRecords()], level=logging.INFO, force=True)
    structlog.configure(
        processors=[*shared, structlog.stdlib.ProcessorFormatter.wrap_for_formatter],
        logger_factory=structlog.stdlib.LoggerFactory(),
        wrapper_class=structlog.stdlib.BoundLogger,
        cache_logger_on_first_use=True,
    )


def _escape_control_characters(
    _: object, __: str, event: structlog.typing.EventDict
) -> structlog.typing.EventDict:
    """Escape control characters, which a terminal would interpret. The renderer escapes newlines itself."""
    return {
        key: "\n".join(map(printable, value.split("\n"))) if isinstance(value, str) else value
        for key, value in event.items()
    }


def log_event(text: str, fields: Mapping[str, object]) -> None:
    """Write an event to the process's log, at the level in its `level` field. Usable as an `OnEvent`."""
    match fields.get("level"):
        case "error" | "warning" as level:
            getattr(_log, level)(text, **{name: value for name, value in fields.items() if name != "level"})
        case _:
            _log.info(text, **fields)


def log_warning(text: str, **fields: object) -> None:
    """Write a warning for operators to the process's log."""
    _log.warning(text, **fields)


_log: structlog.stdlib.BoundLogger = structlog.get_logger("raftlog")
