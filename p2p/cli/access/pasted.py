"""Repairs a command line that was copied from a chat, an email or a word processor."""

from __future__ import annotations

import re
import unicodedata
from collections.abc import Collection, Sequence

_ODD_SPACE = re.compile(r"[^\S ]+")  # a shell does not split words at a no-break space
_OPTION = re.compile("^[-\u2010-\u2015\u2212]+(?=[a-z])")
_LONG_DASH, _HYPHEN = re.compile("[\u2013\u2014]"), re.compile("[\u2010\u2011\u2212]")
_CURLY_QUOTES = "\u2018\u2019\u201c\u201d\u201e\u00ab\u00bb"
_AROUND = "\"'`<>()*.,;!"


def repaired(words: Sequence[str], *, verbatim: Collection[str] = ()) -> list[str]:
    """Undo the typographic changes to spaces, dashes and quotes. The values of the options in `verbatim`, which are
    file names, are kept."""
    result: list[str] = []
    for word in words:
        if (result and result[-1] in verbatim) or ("=" in word and word.partition("=")[0] in verbatim):
            result.append(word)
            continue
        visible = "".join(char for char in word if unicodedata.category(char) != "Cf" and char not in _CURLY_QUOTES)
        result += [_with_hyphens(part) for part in _ODD_SPACE.split(visible) if part or not word]
    return result


def bare(value: str) -> str:
    """A value without the markup and punctuation of the sentence around it."""
    return value.strip().strip(_AROUND)


def _with_hyphens(word: str) -> str:
    return word if word.isascii() else _HYPHEN.sub("-", _LONG_DASH.sub("--", _OPTION.sub("--", word)))
