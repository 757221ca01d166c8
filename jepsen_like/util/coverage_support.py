"""Extends a measurement of coverage.py in the test's process to node processes.

coverage.py's own support for subprocesses saves data when a process exits, which a killed node never does. So a node
measures by itself, saves on request, and the test's process adds that data to its own.
"""

import sys
import warnings
from collections.abc import Iterator
from contextlib import chdir, contextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any

import msgspec

if TYPE_CHECKING:
    from coverage import Coverage

_SELECTING_OPTIONS = (
    "branch",
    "source",
    "source_pkgs",
    "source_dirs",
    "include",
    "omit",
    "cover_pylib",
    "relative_files",
)
_START_DIRECTORY = Path.cwd()
"""The working directory before any test changes it. The pytest plugin imports this module early for that reason."""


class CoverageSetting(msgspec.Struct, frozen=True):
    """What a node process measures, and where it saves its data."""

    folder: str
    directory: str
    """The working directory to which the options' paths are relative."""
    options: dict[str, Any]


def current_coverage() -> "Coverage | None":
    """Return the measurement that runs in this process, if any. Imports nothing."""
    module = sys.modules.get("coverage")
    return module.Coverage.current() if module is not None and hasattr(module, "Coverage") else None


@contextmanager
def measuring_nodes(folder: Path) -> Iterator[CoverageSetting | None]:
    """Yield the setting with which nodes measure the same code as this process, or None without a measurement.

    The nodes must end within the block. Their data, which they save in `folder`, is then added to the measurement.
    """
    if (measurement := current_coverage()) is None:
        yield None
        return
    from coverage import CoverageException

    options: dict[str, Any] = {}
    for name in _SELECTING_OPTIONS:
        with suppress(CoverageException):  # older releases lack some options
            if value := measurement.get_option(f"run:{name}"):
                options[name] = value
    folder = folder.absolute()
    try:
        yield CoverageSetting(str(folder), str(_START_DIRECTORY), options)
    finally:
        _add_data(measurement, folder)


def start_in_node(setting: CoverageSetting) -> "Coverage":
    """Start measuring this process. Call `save` on the result to write the data so far."""
    from coverage import Coverage

    options = dict(setting.options)
    has_relative_files = options.pop("relative_files", False)
    with chdir(setting.directory):
        measurement = Coverage(f"{setting.folder}/data", data_suffix=True, config_file=False, **options)
        measurement.set_option("run:relative_files", has_relative_files)
        measurement.set_option("run:disable_warnings", ["module-not-imported", "no-data-collected"])
        measurement.start()
    return measurement


def _add_data(measurement: "Coverage", folder: Path) -> None:
    from coverage import CoverageData
    from coverage.exceptions import CoverageWarning

    # Later tests may still import the modules that coverage.py would now warn of.
    with warnings.catch_warnings(action="ignore", category=CoverageWarning):
        own = measurement.get_data()
    for file in sorted(folder.glob("data.*")):
        if not file.name.endswith("-journal"):  # SQLite's, of a node that ended while it was saving
            data = CoverageData(str(file))
            data.read()
            own.update(data)
            data.erase()
