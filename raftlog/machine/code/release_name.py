"""Names a release as people do, by the installed package that contains the class."""

import sys
from contextlib import suppress
from functools import cache
from importlib import metadata
from pathlib import Path

from raftlog.machine.code.file_hashes import READ_ERRORS


@cache
def release_name(machine: type) -> str:
    """Return the name and version of the distribution that has installed a class, such as "shop 1.2"; else "".

    The name is only a label. No log holds it, because a new version number alone is no deployment.
    """
    module = sys.modules.get(machine.__module__)
    if not (origin := getattr(module, "__file__", None)):
        return ""
    file, depth = Path(origin), machine.__module__.count(".") + hasattr(module, "__path__")
    with suppress(IndexError, KeyError, *READ_ERRORS):
        root = file.parents[depth]
        row = f"\n{file.relative_to(root).as_posix()},"
        for distribution in metadata.distributions(path=[str(root)]):
            if row in f"\n{distribution.read_text('RECORD')}":
                return f"{distribution.name} {distribution.version}"
    return ""
