"""The result types of checkers: a verdict on a history, and the anomalies that support the verdict."""

from collections.abc import Iterable
from dataclasses import dataclass
from enum import Enum


class Verdict(Enum):
    """Whether a history satisfies the guarantee that was checked.

    - `VALID`: the history satisfies the guarantee.
    - `INVALID`: the history certainly violates the guarantee.
    - `UNKNOWN`: the search hit a limit, or the history has no result that could have been wrong.
    """

    VALID = "valid"
    UNKNOWN = "unknown"
    INVALID = "invalid"

    @staticmethod
    def composed(verdicts: Iterable[Verdict]) -> Verdict:
        """Combine verdicts: INVALID if any is INVALID, else UNKNOWN if any is UNKNOWN, else VALID."""
        seen = frozenset(verdicts)
        if Verdict.INVALID in seen:
            return Verdict.INVALID
        return Verdict.UNKNOWN if Verdict.UNKNOWN in seen else Verdict.VALID


@dataclass(frozen=True, slots=True)
class Anomaly:
    """One violation or warning that a checker reports.

    - `kind` is the anomaly's name, as listed in the checker's docstring.
    - `sentence` describes what happened, with the values involved.
    - `event` is the position in the history where the anomaly shows, or None if no single event shows it.
    """

    kind: str
    sentence: str
    event: int | None = None

    def __str__(self) -> str:
        where = "" if self.event is None else f"event {self.event}: "
        return f"{self.kind}: {where}{self.sentence}"


@dataclass(frozen=True, slots=True)
class Finding:
    """A checker's verdict with its reasons.

    - `anomalies` are the violations. The tuple is non-empty exactly when the verdict is INVALID.
    - `remarks` are warnings: anomalies that the guarantee allows, and reasons for an UNKNOWN verdict.
    """

    verdict: Verdict
    anomalies: tuple[Anomaly, ...] = ()
    remarks: tuple[Anomaly, ...] = ()

    @staticmethod
    def of(anomalies: list[Anomaly], remarks: list[Anomaly], *, undecided: bool = False) -> Finding:
        """Build a finding, sorted by event: INVALID if there are anomalies, else UNKNOWN if `undecided`, else VALID."""
        verdict = Verdict.INVALID if anomalies else Verdict.UNKNOWN if undecided else Verdict.VALID
        return Finding(
            verdict, tuple(sorted(anomalies, key=_sort_key)), tuple(sorted(remarks, key=_sort_key))
        )

    @property
    def first_bad_event(self) -> int | None:
        """The earliest position in the history at which a violation shows, or None."""
        return min((anomaly.event for anomaly in self.anomalies if anomaly.event is not None), default=None)

    def kinds(self) -> tuple[str, ...]:
        """Return the distinct kinds of the anomalies, sorted."""
        return tuple(sorted({anomaly.kind for anomaly in self.anomalies}))


def _sort_key(anomaly: Anomaly) -> tuple[int, str, str]:
    return (-1 if anomaly.event is None else anomaly.event, anomaly.kind, anomaly.sentence)
