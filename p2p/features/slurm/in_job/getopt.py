"""Splits a command line as GNU ``getopt_long`` does for Slurm's programs: ``--x=y``, ``--x y``, ``-xy``, ``-x y``,
``-abc`` and abbreviated long options. The standard library's `getopt` has no optional values before Python 3.14."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from enum import Enum
from typing import NamedTuple


class ValueRule(Enum):
    """Whether an option has a value. An optional one must be attached: ``--x=y`` or ``-xy``."""

    NONE, REQUIRED, OPTIONAL = range(3)


class GetoptOption(NamedTuple):
    letter: str = ""
    value: ValueRule = ValueRule.REQUIRED
    abbreviated: bool = True  # False keeps this option from making the abbreviations of others ambiguous


class InvalidOption(ValueError):
    """The message names the option."""


def table_of(text: str) -> dict[str, GetoptOption]:
    """Reads ``NAME`` or ``NAME/LETTER``, followed by ``=`` if a value is required and by ``?`` if it is optional."""
    table = {}
    for word in text.split():
        name, _, letter = word.rstrip("=?").partition("/")
        table[name] = GetoptOption(
            letter, {"=": ValueRule.REQUIRED, "?": ValueRule.OPTIONAL}.get(word[-1], ValueRule.NONE)
        )
    return table


def exact_table_of(text: str) -> dict[str, GetoptOption]:
    """Like `table_of`, for options that cannot be abbreviated."""
    return {name: option._replace(abbreviated=False) for name, option in table_of(text).items()}


def split(
    words: Sequence[str], table: Mapping[str, GetoptOption], warn: Callable[[str], None], *, skip_unknown: bool = False
) -> tuple[list[tuple[str, str | None]], list[str]]:
    """Returns the long names and values of the leading options, and the remaining words. `skip_unknown` applies only
    to ``--x=y``, because in any other form the next word may be a value or the command. Raises InvalidOption."""
    found: list[tuple[str, str | None]] = []
    left = list(reversed(words))
    while left and left[-1].startswith("-") and left[-1] != "-":
        word = left.pop()
        if word == "--":
            break
        options = _long(word[2:], table, warn, skip_unknown) if word.startswith("--") else _short(word[1:], table)
        for name, value in options:
            needs_next = value is None and table[name].value is ValueRule.REQUIRED
            if needs_next and not left:
                raise InvalidOption(f"--{name}: needs a value")
            found.append((name, left.pop() if needs_next else value))
    return found, left[::-1]


def _long(
    word: str, table: Mapping[str, GetoptOption], warn: Callable[[str], None], skip_unknown: bool
) -> list[tuple[str, str | None]]:
    written, equals, value = word.partition("=")
    begun = [name for name, option in table.items() if written and name.startswith(written) and option.abbreviated]
    names = [written] if written in table else begun
    if len(names) != 1:
        import difflib

        near = names or difflib.get_close_matches(written[:40], table, 1)
        guess = f"; did you mean --{' or --'.join(near[:3])}?" if near else ""
        if names or not (skip_unknown and equals):
            raise InvalidOption(f"there is no option --{written[:40]}{guess}")
        warn(f"--{written[:40]} is ignored: there is no such option{guess}")
        return []
    if equals and table[names[0]].value is ValueRule.NONE:
        warn(f"--{names[0]} takes no value, so {value[:40]!r} is ignored and the option is on")
        return [(names[0], None)]
    return [(names[0], value if equals else None)]


def _short(letters: str, table: Mapping[str, GetoptOption]) -> Iterator[tuple[str, str | None]]:
    by_letter = {option.letter: name for name, option in table.items()}
    for at, letter in enumerate(letters):
        name = by_letter.get(letter)
        if name is None:
            raise InvalidOption(f"there is no option -{letter}")
        if table[name].value is not ValueRule.NONE:
            yield name, letters[at + 1 :].removeprefix("=") or None
            return
        yield name, None
