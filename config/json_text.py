"""Reads generated and hand-written JSON. Duplicate keys are errors, and numbers keep their original notation.

Python's own parser keeps the last of two equal keys, accepts ``NaN``, and reads 1.10 as 1.1. Here a duplicate key
raises `DuplicateKey`, and the caller decides about the other two. `bare` and `several` also accept comments, trailing
commas and JSON Lines.
"""

from __future__ import annotations

import json
import re
from typing import Any

import pydantic_core

_TOKEN = re.compile(r'"[^"\\]*(?:\\.[^"\\]*)*"|//[^\r\n]*|/\*.*?\*/|#[^\r\n]*', re.DOTALL)
_COMMA = re.compile(r'"[^"\\]*(?:\\.[^"\\]*)*"|,(?=\s*[\]}])', re.DOTALL)
_ESCAPE = re.compile(r"\\u[0-9a-fA-F]{4}|\\.")
_GAP = re.compile(r"[\s,]*")
_NO_BREAK = re.compile(r"[^\r\n]")


class DuplicateKey(ValueError):
    """A key appears twice in one object."""

    def __str__(self) -> str:
        return f"the key `{self.args[0][:80]}` is there twice"


class LiteralFloat(float):
    """A number that Python would write in another way: ``1.10``, ``1e-4``."""

    def __new__(cls, word: str) -> LiteralFloat:
        made = super().__new__(cls, word)
        made.written = word
        return made

    written: str


def compact(value: Any) -> bytes:
    """Encodes compact ASCII JSON like `json.dumps`, but several times faster. ``NaN`` becomes ``null``."""
    try:
        text = pydantic_core.to_json(value, inf_nan_mode="null")
    except ValueError:  # a lone surrogate, or very deep nesting
        text = b"\xff"
    return text if text.isascii() else json.dumps(value, separators=(",", ":")).encode("ascii")


def read(text: bytes | str) -> Any:
    """Decodes JSON that a node wrote."""
    try:
        return pydantic_core.from_json(text)
    except ValueError:  # a lone surrogate, or very deep nesting
        return json.loads(text)


def no_constant(name: str) -> Any:
    """A `parse_constant` that rejects ``NaN`` and ``Infinity``."""
    raise ValueError(f"{name} is not JSON")


def once(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    """An `object_pairs_hook` that raises `DuplicateKey` for a repeated key."""
    found = dict(pairs)
    if len(found) < len(pairs):
        seen: set[str] = set()
        for name, _ in pairs:
            if name in seen:
                raise DuplicateKey(name)
            seen.add(name)
    return found


def number(word: str) -> float:
    """A `parse_float` that returns `LiteralFloat` if Python would write the number in another way."""
    value = float(word)
    return value if repr(value) == word else LiteralFloat(word)


def _text_or_number(word: str) -> float | str:
    """The same as in `config.documents`: a number that Python would write in another way stays text."""
    value = float(word)
    return value if repr(value) == word else word


_TYPED = json.JSONDecoder(object_pairs_hook=once, parse_float=_text_or_number, parse_constant=str)


def several(text: str) -> list[tuple[int, Any]]:
    """Parses hand-written JSON or JSON Lines into (line, value) pairs. Raises ValueError."""
    found: list[tuple[int, Any]] = []
    at, line, counted = _after_gap(text, 0), 1, 0
    while at < len(text):
        line += text.count("\n", counted, at)
        counted = at
        try:
            value, end = _TYPED.raw_decode(text, at)
        except json.JSONDecodeError as error:  # in JSON Lines the error names the value's own line
            raise json.JSONDecodeError(error.msg, text, at) if found else error from None
        found.append((line, value))
        at = _after_gap(text, end)
    return found


def _after_gap(text: str, at: int) -> int:
    gap = _GAP.match(text, at)
    return gap.end() if gap is not None else at


def bare(text: str) -> str:
    """The text with comments and trailing commas replaced by blanks, so that all positions stay the same."""

    def blank(match: re.Match[str]) -> str:
        return match[0] if match[0].startswith('"') else _NO_BREAK.sub(" ", match[0])

    return _COMMA.sub(blank, _TOKEN.sub(blank, text))


def for_yaml(text: str) -> str:
    """JSON that PyYAML can parse, to find the lines of its values: PyYAML does not accept escaped surrogate pairs."""
    return _ESCAPE.sub(lambda match: "_" if match[0].startswith("\\u") else match[0], text)
