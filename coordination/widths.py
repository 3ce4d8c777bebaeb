"""Measures and shortens text for a terminal. Shortened names keep the parts in which they differ.

For example, ``gpu-eu-17a`` and ``gpu-eu-17b`` differ at the end, ``a100-17.example`` and ``a100-18.example`` in the
middle.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable
from os.path import commonprefix

MORE = "…"


def width(text: str) -> int:
    """Terminal columns of the text: two for East Asian wide characters, none for combining ones."""
    if text.isascii() or text.replace(MORE, "").isascii():
        return len(text)
    from rich.cells import cell_len  # lazy, for the start time of `p2pctl`

    return cell_len(text)


def beginning(text: str, room: int) -> str:
    """Truncate the text with an ellipsis. A number is dropped whole, because a part of it would mislead."""
    if width(text) <= room:
        return text
    end = max(room - 1, 0)  # only combining characters are narrower than one column
    while width(text[:end]) > room - 1 and end:
        end -= 1
    whole = len(text[:end].rstrip("0123456789"))
    return f"{text[: whole if whole and text[end : end + 1].isdigit() else end]}{MORE}"


def both_ends(text: str, room: int) -> str:
    """The text without its middle, if it does not fit."""
    if width(text) <= room:
        return text
    end = text[-(room // 3) :] if room >= 3 else ""
    while width(end) > room // 2:
        end = end[1:]
    begin = text[: room - 1 - width(end)]
    while width(begin) > room - 1 - width(end):
        begin = begin[:-1]
    return begin + MORE + end


def shorten_distinctly(names: Iterable[str], room: int) -> dict[str, str]:
    """Shorten each name to at most `room` columns, keeping the names distinct if possible."""
    shown = {name: both_ends(name, room) for name in names}
    alike = defaultdict(list)
    for name, short in shown.items():
        alike[short].append(name)
    for group in alike.values():
        if len(group) > 1:
            shown.update(_by_difference(group, room))
    return shown


def _by_difference(names: list[str], room: int) -> dict[str, str]:
    """Keep the words in which the names differ, and as much of their start as fits."""
    first = len(commonprefix(names))  # noqa: RUF071 - names are no paths
    last = len(commonprefix([name[first:][::-1] for name in names]))  # noqa: RUF071
    while first and names[0][first - 1].isalnum():
        first -= 1
    while last and names[0][-last].isalnum():
        last -= 1
    shown = {}
    for name in names:
        core = name[first : len(name) - last] + (MORE if last else "")
        core = both_ends(core, room - 2)
        left = room - width(core) - 1
        shown[name] = (name[:left] if width(name[:left]) <= left else "") + MORE + core
    return shown
