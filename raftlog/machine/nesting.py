"""Measures how deep MessagePack is nested, without recursion and without decoding it."""

_CONTAINERS = bytes([*range(0x80, 0xA0), *range(0xDC, 0xE0)])
_FIXED = (
    {0xCA: 4, 0xCB: 8} | {0xCC + n: 1 << n % 4 for n in range(8)} | {0xD4 + n: 1 + (1 << n) for n in range(5)}
)
"""Bytes that follow the first one of a float, an integer or a short extension."""
_LENGTHS = {first + n: 1 << n for first in (0xC4, 0xC7, 0xD9) for n in range(3)} | {
    0xDC: 2,
    0xDD: 4,
    0xDE: 2,
    0xDF: 4,
}
"""Bytes that have the length of bytes, an extension, a text, an array or a map."""


def is_deeper(data: bytes, most: int) -> bool:
    """Whether over `most` arrays and maps with content lie inside each other. Of malformed data, either answer."""
    if len(data) - len(data.translate(None, _CONTAINERS)) <= most:
        return False
    at, end, left, outer = 0, len(data), 1, list[int]()
    while at < end:
        first, items = data[at], 0
        at += 1
        left -= 1
        if 0x80 <= first < 0xA0:
            items = (first & 0x0F) * (2 if first < 0x90 else 1)
        elif 0xA0 <= first < 0xC0:
            at += first & 0x1F
        elif first in _FIXED:
            at += _FIXED[first]
        elif size := _LENGTHS.get(first):
            length = int.from_bytes(data[at : at + size])
            at += size
            if first >= 0xDC:
                items = length * (2 if first >= 0xDE else 1)
            else:
                at += length + (0xC7 <= first <= 0xC9)  # an extension also has its type
        if items:
            outer.append(left)
            left = items
            if len(outer) > most:
                return True
        while not left and outer:
            left = outer.pop()
    return False
