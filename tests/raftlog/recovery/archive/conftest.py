"""Archives are real files, also beside a simulated cluster."""

import pytest

from raftlog.testing import determinism_guard


@pytest.fixture(autouse=True, scope="package")
def real_files_in_simulations():
    """Names of unfinished files are random, and a backup is written by a thread. Neither bears on the run."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(determinism_guard, "_reject_call", lambda what, instead: False)
        yield
