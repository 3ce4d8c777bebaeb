"""Reads hand-written files: text in any Unicode encoding, and YAML without lossy type conversions.

Standard YAML reads ``NO`` as false, ``010`` as 8, ``12:30`` as 750 and ``1.10`` as 1.1, and keeps the last of two equal
keys. Here a scalar becomes a number or boolean only if Python or JSON would write the value in exactly that way, so the
text can always be recovered. Keys are always strings. `config.typed` then converts values to the types of a model.

All YAML from users is parsed here, because a few kilobytes of it can otherwise overflow the stack of PyYAML's C code,
or stand for gigabytes. Its depth and size are limited as if every alias were written out.
"""

from __future__ import annotations

import json
import math
import os
import re
from collections.abc import Iterator
from contextlib import contextmanager
from functools import cache
from pathlib import Path
from typing import Any, BinaryIO, NamedTuple

MOST_LEVELS = 64
MOST_BYTES = 16 << 20  # default limit on the size of a file
_ZERO_BYTES = "contains zero bytes, like binary data or text that is partly UTF-16: save it as UTF-8"
_WHOLE = re.compile(r"-?(?:0|[1-9][0-9]{0,17})")
_DECIMAL = re.compile(r"-?(?:0|[1-9][0-9]{0,17})\.[0-9]{1,17}")
_NOTHING = ("", "~", "null", "Null", "NULL")
_UNQUOTED = ("cannot start any token", "alphabetic or numeric", "undefined alias", "values are not allowed")
_OWN_TAG = "tag:yaml.org,2002:"
_KNOWN_TAGS = tuple(f"{_OWN_TAG}{name}" for name in ("str", "int", "float", "bool", "null", "seq", "map", "merge"))
_TOO_DEEP = f"is nested more than {MOST_LEVELS} levels deep"


class AliasLimit(NamedTuple):
    """How much the aliases of one text may add to it."""

    values: float
    characters: float


USUAL_LIMIT = AliasLimit(100_000, MOST_BYTES)
NO_LIMIT = AliasLimit(math.inf, math.inf)  # for a text that was accepted before, perhaps by an earlier release


class Unreadable(ValueError):
    """An error in a file. `line` starts at 1, and is 0 if unknown."""

    def __init__(self, sentence: str, line: int = 0) -> None:
        super().__init__(sentence)
        self.sentence, self.line = sentence, line

    def at(self, path: Path | str) -> str:
        """Formats the error as ``FILE:LINE: message``."""
        return f"{path}:{self.line}: {self.sentence}" if self.line else f"{path}: {self.sentence}"


class RepeatedKey(Unreadable):
    """A YAML mapping has the same key twice."""


class Document:
    """The values of a YAML file: mappings with text keys, lists, text, numbers, true, false and None."""

    def __init__(self, root: Any) -> None:
        """`root` is PyYAML's node, None for an empty file."""
        self._root = root
        self.value: Any = _Builder().build(root) if root is not None else None

    def line_of(self, *where: str | int) -> int:
        """Returns the line of the key or item at this path, or of its nearest existing parent."""
        return self._way(where)[0]

    def has(self, *where: str | int) -> bool:
        """Whether the file has anything at this path."""
        return self._way(where)[1] is not None

    def is_tilde(self, *where: str | int) -> bool:
        """Whether the value at this path is a bare ``~``, which is null in YAML but usually means the home
        directory."""
        node = self._way(where)[1]
        return node is not None and node.id == "scalar" and node.value == "~" and _is_plain(node)

    def _way(self, where: tuple[str | int, ...]) -> tuple[int, Any]:
        """Returns (line, node) at this path, or the line of its nearest existing parent and None."""
        line, node = 1, self._root
        for step in where:
            found = _inside(node, step)
            if found is None:
                return line, None
            line, node = found
        return line, node


def read(path: Path, limit: int = MOST_BYTES) -> str:
    """The text of a file of at most `limit` bytes. Raises OSError and Unreadable."""
    return decode(read_bytes(path, limit))


def read_bytes(path: Path, limit: int = MOST_BYTES) -> bytes:
    """The content of a file, pipe or device of at most `limit` bytes. Raises OSError and Unreadable."""
    with path.open("rb") as file:
        if os.fstat(file.fileno()).st_size > limit:
            raise _too_large(limit)
        return read_stream(file, limit)


def read_stream(stream: BinaryIO, limit: int) -> bytes:
    """The content of a stream, which may be endless. Raises Unreadable as soon as it exceeds `limit` bytes."""
    blocks, room = [], limit + 1
    while room and (block := stream.read(min(room, 1 << 20))):
        blocks.append(block)
        room -= len(block)
    if not room:
        raise _too_large(limit)
    return b"".join(blocks)


def _too_large(limit: int) -> Unreadable:
    size = f"{limit >> 20} MiB" if limit >= 1 << 20 else f"{limit >> 10} KiB"
    return Unreadable(f"is too large: a file of this kind has at most {size}")


def decode(raw: bytes, *, may_be_binary: bool = False) -> str:
    """Decodes UTF-8, UTF-16 or UTF-32. Raises Unreadable. Input that `may_be_binary` needs a byte order mark unless it
    is UTF-8, because other data with zero bytes, such as the output of ``find -print0``, passes for UTF-16."""
    encoding = json.detect_encoding(raw)
    if may_be_binary and encoding.endswith(("-le", "-be")):
        raise Unreadable(_ZERO_BYTES)
    try:
        text = raw.decode(encoding).lstrip("\ufeff")  # a conversion may have added a second mark
    except UnicodeDecodeError as error:
        line = error.object[: error.start].decode(error.encoding, "replace").count("\n") + 1
        found = f"{error.encoding.upper()} (byte 0x{error.object[error.start]:02x})"
        raise Unreadable(f"is not {found}: save it as UTF-8", line) from None
    if "\0" in text:
        raise Unreadable(_ZERO_BYTES, text.count("\n", 0, text.index("\0")) + 1)
    return text


def parse(text: str, limit: AliasLimit = USUAL_LIMIT) -> Document:
    """Parses a YAML text of one document. Raises Unreadable."""
    with _composed(text, "BaseLoader", limit) as (_, root):
        return Document(root)


def parse_standard(text: str) -> Any:
    """The value that other programs read, such as false for ``no``. Raises Unreadable."""
    with _composed(text, "SafeLoader", USUAL_LIMIT) as (loader, root):
        try:
            return None if root is None else loader.construct_document(root)
        except (ValueError, LookupError, AttributeError) as error:  # a date or a tag that does not fit its value
            raise Unreadable(f"is not YAML: {error}") from None


@contextmanager
def _composed(text: str, loader_name: str, limit: AliasLimit) -> Iterator[tuple[Any, Any]]:
    """Yields PyYAML's loader and root node, if the text is within the limits. Turns its errors into Unreadable."""
    import yaml  # lazy: the import would take a third of the start time of `p2pctl`

    try:
        loader = _depth_limited(getattr(yaml, f"C{loader_name}", getattr(yaml, loader_name)))(text)
    except UnicodeEncodeError:  # Python keeps the undecodable bytes of a command line as surrogates
        raise Unreadable("is not valid UTF-8") from None
    try:
        root = loader.get_single_node()
        if root is not None and "*" in text:
            _AliasCounter(limit).measure(root, 0)
        yield loader, root
    except yaml.MarkedYAMLError as error:
        mark = error.problem_mark or error.context_mark
        line = mark.line + 1 if mark is not None else 0
        if "single document" in str(error.context):
            raise Unreadable("starts a second document with ---; only one is allowed", line) from None
        problem = str(error.problem or error.context)
        raise Unreadable(f"is not YAML: {problem}{_hint(problem, text.splitlines()[:line][-2:])}", line) from None
    except yaml.YAMLError as error:
        raise Unreadable(f"is not YAML: {' '.join(str(error).split())}") from None
    finally:
        loader.dispose()


@cache
def _depth_limited(base: Any) -> Any:
    class Loader(base):  # type: ignore[misc]  # the base class is chosen at run time
        """PyYAML calls these two methods around each node, also from C, where nothing else limits its recursion."""

        depth = 0

        def descend_resolver(self, parent: Any, index: Any) -> None:
            if self.depth > MOST_LEVELS:
                raise Unreadable(_TOO_DEEP, parent.start_mark.line + 1)
            self.depth += 1

        def ascend_resolver(self) -> None:
            self.depth -= 1

    return Loader


def _hint(problem: str, rows: list[str]) -> str:
    """Suggests a fix, which PyYAML's messages do not. `rows` ends with the line of the error."""
    row = rows[-1].lstrip(" ") if rows else ""
    if row.startswith("\t"):
        return "; YAML is indented with spaces, not tabs"
    if row.startswith("```"):
        return "; remove the ``` lines, which were copied from a Markdown page"
    if "\u00a0" in "".join(rows):
        return "; this line or the previous one has a no-break space: replace it with a plain one"
    if "escape" in problem:
        return "; between \" and \" a backslash is written twice, between ' and ' once"
    if any(words in problem for words in _UNQUOTED):
        return "; text that begins with @, *, &, % or `, or has a colon and a space in it, is written in quotes"
    return ""


def _inside(node: Any, step: str | int) -> tuple[int, Any] | None:
    """(line, node) of the value under this key or index, including keys merged by ``<<``."""
    if node is None or node.id == "scalar":
        return None
    if node.id == "sequence":
        there = isinstance(step, int) and step < len(node.value)
        return (node.value[step].start_mark.line + 1, node.value[step]) if there else None
    own = next(((key.start_mark.line + 1, value) for key, value in node.value if key.value == str(step)), None)
    if own is not None:
        return own
    merged = [value for key, value in node.value if key.value == "<<" and _is_plain(key)]
    bases = [base for value in merged for base in (value.value if value.id == "sequence" else [value])]
    return next((found for base in bases if (found := _inside(base, step)) is not None), None)


def _is_plain(node: Any) -> bool:
    return node.style in (None, "")


class _AliasCounter:
    """Measures PyYAML's nodes as if each alias were written out, but visits each only once. Raises Unreadable."""

    def __init__(self, limit: AliasLimit) -> None:
        self._limit = limit
        self._sizes: dict[Any, tuple[int, int, int] | None] = {}  # None while a node is being measured
        self._added_values = self._added_characters = 0

    def measure(self, node: Any, depth: int) -> tuple[int, int, int]:
        """Returns the number of values below a node, its characters, and the levels below it."""
        if node in self._sizes:
            return self._repeat(node, depth)
        self._sizes[node] = None
        if node.id == "scalar":
            size = (0, len(node.value), 0)
        else:
            children = node.value if node.id == "sequence" else [child for pair in node.value for child in pair]
            sizes = [self.measure(child, depth + 1) for child in children]
            values, characters, levels = zip((len(node.value), 0, -1), *sizes, strict=True)
            size = (sum(values), sum(characters), max(levels) + 1)
        self._sizes[node] = size
        return size

    def _repeat(self, node: Any, depth: int) -> tuple[int, int, int]:
        line, limit = node.start_mark.line + 1, self._limit
        if (size := self._sizes[node]) is None:
            raise Unreadable("has an anchor that contains itself", line)
        values, characters, levels = size
        self._added_values += values
        self._added_characters += characters
        if depth + levels > MOST_LEVELS:
            raise Unreadable(_TOO_DEEP, line)
        if self._added_values > limit.values:
            raise Unreadable(f"repeats more than {limit.values:,} values by its anchors", line)
        if self._added_characters > limit.characters:
            raise Unreadable(f"repeats more than {int(limit.characters) >> 20} MiB of text by its anchors", line)
        return size


class _Builder:
    """Builds values from PyYAML's nodes. The value of an anchor is built once."""

    def __init__(self) -> None:
        self._built: dict[Any, Any] = {}  # by node

    def build(self, node: Any) -> Any:
        if node.tag not in _KNOWN_TAGS:
            tag = node.tag.replace(_OWN_TAG, "!!")
            raise Unreadable(f"has the tag {tag}, which is not supported", node.start_mark.line + 1)
        if node.id == "scalar":
            return plain(node.value) if _is_plain(node) else node.value
        if node not in self._built:
            self._built[node] = self._mapping(node) if node.id == "mapping" else list(map(self.build, node.value))
        return self._built[node]

    def _mapping(self, node: Any) -> dict[str, Any]:
        merged: dict[str, Any] = {}
        own: dict[str, Any] = {}
        lines: dict[str, int] = {}
        for key, value in node.value:
            line = key.start_mark.line + 1
            if key.id != "scalar":
                raise Unreadable("has a key that is not a scalar", line)
            built = self.build(value)
            if key.value == "<<" and _is_plain(key):
                for mapping in reversed(built if isinstance(built, list) else [built]):
                    if not isinstance(mapping, dict):
                        raise Unreadable("<< takes a mapping, or a list of them", line)
                    merged |= mapping
                continue
            if key.value in own:
                raise RepeatedKey(f"{key.value} is there twice, first in line {lines[key.value]}", line)
            own[key.value], lines[key.value] = built, line
        return merged | own


def plain(word: str) -> str | int | float | bool | None:
    """The value of an unquoted word."""
    if word in _NOTHING:
        return None
    if word in ("true", "false"):
        return word == "true"
    if _WHOLE.fullmatch(word) and word != "-0":
        return int(word)
    if _DECIMAL.fullmatch(word) and repr(float(word)) == word:
        return float(word)
    return word
