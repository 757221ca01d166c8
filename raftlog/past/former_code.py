"""The identity by which the logs and snapshots of release 0.5.0 name a class's code."""

from collections.abc import Sequence

from raftlog.core.deployment import Code
from raftlog.machine.code.sources import BUNDLED, Form, Source, has_foreign_name, identify


def former_code(spec: str, modules: Sequence[Source], defining: Sequence[str]) -> Code:
    """Return the identity that release 0.5.0 computes. It read only `.py` files, and skipped modules by name."""
    module = spec.partition(":")[0]
    if module.partition(".")[0] in BUNDLED:
        return Code(spec)
    visible = [each for each in modules if each.form is Form.FILE and not has_foreign_name(each.name)]
    if len(visible) == len(modules) and not has_foreign_name(module):
        return identify(spec, modules, defining)
    unseen = {each.name: each for each in visible}
    waiting = [] if has_foreign_name(module) else list(defining)
    seen = set[str]()
    while waiting:
        if (name := waiting.pop()) and name not in seen:
            seen.add(name)
            waiting.append(name.rpartition(".")[0])
            if (source := unseen.pop(name, None)) is not None:
                waiting += source.imports
                if source.imports_dynamically:
                    waiting += [each for each in unseen if each.partition(".")[0] == name.partition(".")[0]]
    return identify(spec, [each for each in visible if each.name in seen], defining)
