"""Suggestions for mistyped names in error messages."""

import difflib
from collections.abc import Iterable


def did_you_mean(word: object, known: Iterable[str]) -> str:
    """Return `" (did you mean 'x'?)"` with the known name that is closest to a word, or "" if none is close."""
    by_lower = {name.lower(): name for name in known}
    close = difflib.get_close_matches(str(word).lower(), by_lower, 1)
    return f" (did you mean {by_lower[close[0]]!r}?)" if close else ""


def check_option_names(given: Iterable[str], known: Iterable[str], owner: str) -> None:
    """Raise TypeError if `owner` was given an option that it does not have."""
    known = list(known)
    for name in given:
        if name not in known:
            raise TypeError(
                f"{owner} has no option {name!r}{did_you_mean(name, known)}, only {', '.join(known)}"
            )
