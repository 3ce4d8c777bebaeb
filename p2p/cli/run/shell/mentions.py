"""Finds the variables and the paths that a piece of code or a command may use. Pure, and a guess."""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from enum import Enum, auto
from typing import NamedTuple

REPOSITORY = ".git/"  # among the paths, if the code runs a tool that needs it
MAX_PATH_CHARS, MAX_WILDCARDS = 300, 4


class Syntax(Enum):
    PROGRAM = auto()  # its paths are in quotes
    WORDS = auto()  # any word may be a path, as in a shell script or in YAML


class Mentions(NamedTuple):
    """A variable that ends with an underscore is a prefix. In a path, ``*`` stands for any wildcard or placeholder."""

    variables: set[str]
    paths: set[str]

    def add(self, other: Mentions) -> None:
        self.variables.update(other.variables)
        self.paths.update(other.paths)


_VARIABLES = [
    re.compile(pattern)
    for pattern in (
        r"""["']([A-Z][A-Z0-9_]{0,63})["'{%]""",  # the name may reach the call through a constant or a function
        r"\$[{(]?[#!]?([A-Za-z_]\w{0,63})",
        r"""env(?:iron(?:\.get|\.pop|\.setdefault)?)?(?:[(\[]\s*["']|[.:]| (?=[A-Z]))(\w{1,64})""",
        r"""ENV(?:IRON)?[ {\[]["']?(\w{1,64})""",
        r"ifn?def +(\w{1,64})",
    )
]
_ARITHMETIC = re.compile(r"\(\(([^\n)]{1,200})")
_SETTINGS_FIELD = re.compile(r"(?m)^[ \t]+(\w{1,64}): ")
_SETTINGS_PREFIX = re.compile(r"""env_prefix["']?\s*[=:]\s*["'](\w+)""")
_NEEDS_REPOSITORY = re.compile(
    r"""\bgit["', ]+(?:-C["', ]+\S+ +["']?)?(?:rev-parse|rev-list|describe|log|status|diff|show|ls-files|branch|tag"""
    r"""|commit|add|stash|checkout|grep|archive)\b|\bdvc["', ]+(?:repro|exp|status|add|commit|checkout|pull|push)\b"""
    r"|import (?:git|pygit2|dvc\.api)\b|from git import"
)
_TOKEN = re.compile(
    r'''(?P<remark>\#[^\n]*|^[ \t]*(?://[^\n]*|r?""".*?"""|r?\'\'\'.*?\'\'\'))'''
    r'''|"""(?P<long>.*?)"""|"(?P<double>(?:[^"\\\n]|\\.)*)"|'(?P<single>(?:[^'\\\n]|\\.)*)\'''',
    re.MULTILINE | re.DOTALL,
)
_SUBSCRIPT = re.compile(r"[\w)\]]\[")
_IMPORT = re.compile(r"(?m)^[ \t]*(?:from|import) ([\w., ]+)")
_COMMENT = re.compile(r"(?m)(?:^|(?<=\s))#.*")
_PRINTED = re.compile(r"\b(?:echo|printf) (?:[^\n;|&<>`$*]|\$(?!\())*(?![^\n;&<>`$])")
_QUOTED_WITH_SPACE = re.compile(r"""(?=["']([^"'\n ]+ [^"'\n]+)["'])""")
# The scheme of a local URL, any other URL, and a path in one of the job's own folders.
_NOT_IN_PROJECT = re.compile(
    r"""sqlite:///|\bfile:(?://)?|(?:(?<![\w+])[\w+]+://|\$\{?P2P_(?:OUTPUT|CHECKPOINT)_DIR\}?"?)[^\s"';|&)]*"""
)
_PLACEHOLDER = re.compile(r"\$\(\w+\)|\$\w+|\$?\{[\w.,]*\}|(?<=[\w/])\[[\w-]+\]|\?")
_FORMATTED = re.compile(r"\$?\{[^{}]*\}|%[\d.]*[sd]")
_WORD = re.compile(r"""([^\s'"`;|&<>(),={}\[\]:]+)(=|["']?:(?:\s|$))?""")
_HAS_FORM_OF_PATH = re.compile(r"/|.\.\w")
_EXTENSION = re.compile(r"\.\w{1,12}")
_SPECIFIC = re.compile(r"[^\W_]{3}|\.\w|[^\W_]/")


def in_code(text: str, syntax: Syntax) -> Mentions:
    if syntax is Syntax.WORDS:
        text = _COMMENT.sub("", text)
    words = _words(text) if syntax is Syntax.WORDS else _literals(text)
    paths = _as_paths([*words, *_modules(text)])
    if "dotenv" in text:
        paths.add(".env")
    if _NEEDS_REPOSITORY.search(text):
        paths.add(REPOSITORY)
    return Mentions(_variables(text), paths)


def in_command(command: Sequence[str]) -> Mentions:
    """An argument may be one path, or a line of shell or of code."""
    found = in_code("\n".join(command), Syntax.WORDS)
    found.paths.update(_as_paths(word.partition("=")[2] or word for word in command))
    if _NEEDS_REPOSITORY.search(" ".join(command)):
        found.paths.add(REPOSITORY)
    return found


def code_of_notebook(text: str) -> str:
    with suppress(ValueError, LookupError, TypeError, RecursionError):
        return "\n".join("".join(cell["source"]) for cell in json.loads(text)["cells"] if cell["cell_type"] == "code")
    return text.replace('\\"', '"')


def _variables(text: str) -> set[str]:
    names = {name for pattern in _VARIABLES for name in pattern.findall(text)}
    names.update(re.findall(r"[A-Z]\w*", " ".join(_ARITHMETIC.findall(text))) if "$((" in text else ())
    if "BaseSettings" in text:  # pydantic reads a variable for each field
        prefixes = ["", *_SETTINGS_PREFIX.findall(text)]
        names.update((prefix + field).upper() for field in _SETTINGS_FIELD.findall(text) for prefix in prefixes)
    return names


def _words(text: str) -> Iterator[str]:
    """Without the text that is only printed, and the names of keys."""
    text = _PRINTED.sub("", _PLACEHOLDER.sub("*", _NOT_IN_PROJECT.sub(" ", text)).replace(":-", " "))
    yield from _QUOTED_WITH_SPACE.findall(text)
    yield from (word for word, is_key in _WORD.findall(text) if not is_key or _HAS_FORM_OF_PATH.search(word))


def _literals(text: str) -> Iterator[str]:
    """Without comments, docstrings and the keys of mappings. In a message, only what looks like a path counts."""
    for token in _TOKEN.finditer(text):
        start, end = token.span()
        if token.lastgroup in ("remark", None) or not (literal := token[token.lastgroup]):
            continue
        is_key = text.startswith(": ", end) or (text.startswith("]", end) and _SUBSCRIPT.match(text, start - 2))
        if is_key and not _HAS_FORM_OF_PATH.search(literal):
            continue
        if "{" in literal or "%" in literal:
            literal = _FORMATTED.sub("*", literal)
        if text.endswith("rglob(", 0, start):
            literal = f"**/{literal}"
        if literal.replace("_", "").isalnum():
            yield literal
        elif "/" in literal or "." in literal:
            yield literal
            yield from filter(_HAS_FORM_OF_PATH.search, _words(literal))
        elif literal.count(" ") < 3:
            yield literal


def _modules(text: str) -> Iterator[str]:
    """``import wandb`` does not name the logs in a folder of that name."""
    for name in set(re.findall(r"\w+", " ".join(_IMPORT.findall(text)))) - {"import", "as"}:
        yield from (f"{name}.py", f"{name}.*so", f"{name}/*.py")


def _as_paths(words: Iterable[str]) -> set[str]:
    paths = set()
    for word in set(words):
        if len(word) > MAX_PATH_CHARS or "\n" in word or "://" in word:
            continue
        if _EXTENSION.fullmatch(word):  # as in name.endswith(".csv")
            paths.add(f"*{word}")
        path = word.rstrip("/") + "*" * word.endswith(("_", "-"))
        if path and ("*" not in path or (path.count("*") <= MAX_WILDCARDS and _SPECIFIC.search(path))):
            paths.add(path)
    return paths
