"""Finds how each placeholder of a shell script is quoted.

The reader follows the syntax that dash and bash share. If a script has something that they read differently, or that
needs a full parser, all its placeholders are `UNCLEAR`.
"""

from __future__ import annotations

import re
from collections.abc import Container, Iterable
from dataclasses import dataclass, field
from typing import NamedTuple

from coordination.jobs.grids import FIELD
from coordination.jobs.values import shell_commands

MAX_DEPTH = 30  # of nested quotes and substitutions
_PLAIN_CHARS = r"A-Za-z0-9_@%+=:,./\x80-\U0010ffff-"
_PLAIN = re.compile(f"[{_PLAIN_CHARS}]*")
_WITH_SPACES = re.compile(f"[ {_PLAIN_CHARS}]*")
_NUMBER = re.compile(r"[+-]?(?:[0-9.]+(?:[eE][+-]?[0-9]+)?|0[xX][0-9a-fA-F]+)")


class Quoting(NamedTuple):
    where: str  # for messages
    as_is: re.Pattern[str] = _PLAIN  # the values that can be written into the script there
    reference: str | None = None  # expands the variable %s there as text; None if nothing does


BARE = Quoting("outside quotes", _PLAIN, '"${%s}"')
DOUBLE = Quoting("in double quotes", _WITH_SPACES, "${%s}")
SINGLE = Quoting("in single quotes", _WITH_SPACES, "'\"${%s}\"'")
COMMENT = Quoting("in a comment", _WITH_SPACES, "${%s}")
DOCUMENT = Quoting("in a here-document", _WITH_SPACES, "${%s}")
LITERAL_DOCUMENT = Quoting("in a quoted here-document", _WITH_SPACES)
ARITHMETIC = Quoting("in $((…)), which takes only numbers", _NUMBER)
AFTER_DOLLAR = Quoting("after a $", re.compile("(?!)"))
UNCLEAR = Quoting("in a script whose quoting cannot be determined")
_IN_BRACES = Quoting("in ${…}")

_BLANKS = re.compile(r"(?:[ \t]|\\\n)*")
_REDIRECTION = re.compile(r"[0-9]*(<<<|<<-|<<|&?>>|&>|[<>]&|<>|>\||[<>](?!\())")
_OPERATOR = re.compile(r"&&|\|[|&]?|[;&()\n]")
_ORDINARY = re.compile(r"""[^\\$`'"{}()<>;&|\s]+|.""", re.DOTALL)
_END_OF_WORD = re.compile(r"[ \t\n;&|()]|[<>](?!\()|\Z")
_SUBSCRIPT = re.compile(r"\w*\[[^=]*\]\+?=")
_IN_BACKQUOTES = re.compile(r"(?:\\.|[^\\`])*+(?=`)", re.DOTALL)


@dataclass
class Place:
    """One placeholder in a script."""

    name: str
    start: int
    end: int
    quoting: Quoting
    delimiter: str = ""  # of a here-document that a value could end on this line


def places_in(script: str, names: Container[str]) -> list[Place]:
    """The placeholders with these names, in order."""
    places = {m.start(): Place(m[1], *m.span(), UNCLEAR) for m in FIELD.finditer(script) if m[1] in names}
    try:
        if places:
            _Reader(script, places).read()
    except _Unclear:
        for place in places.values():
            place.quoting = UNCLEAR
    return list(places.values())


def evaluated_by(program: str) -> Quoting:
    return Quoting(f"in text that {program[:40]} reads as code")


class _Unclear(Exception):
    pass


class _Word(NamedTuple):
    text: str  # without its quotes
    places: list[Place]
    is_quoted: bool


@dataclass
class _Command:
    is_fed: bool = False  # by a pipe or a redirection
    words: list[_Word] = field(default_factory=list)
    inputs: list[Place] = field(default_factory=list)  # in its here-documents and here-strings
    places_so_far: int = 0  # in the script, at its end
    is_in_test: bool = False  # between [[ and ]], where operators do not end a command


class _Document(NamedTuple):
    delimiter: _Word
    strips_tabs: bool
    command: _Command


class _Reader:
    """Sets the `quoting` of the places. Each method reads one construct, and starts after the text that opens it."""

    def __init__(self, script: str, places: dict[int, Place]) -> None:
        self._script, self._places = script, places
        self._at, self._end, self._depth = 0, len(script), 0
        self._seen: list[Place] = []
        self._commands: list[_Command] = []

    def read(self) -> None:
        self._command_list(is_nested=False)
        piped = 0
        for command in self._commands:
            words = [word.text for word in command.words]
            for shell, script in shell_commands.script_positions(words):
                _restrict(command.words[script].places, evaluated_by(f"a nested {words[shell]}"))
            if (at := shell_commands.evaluator_position(words)) is not None:
                given = [place for word in command.words[at + 1 :] for place in word.places]
                _restrict(given + command.inputs, evaluated_by(words[at]))
            if command.is_fed and shell_commands.runs_its_input(words):
                _restrict(command.inputs, evaluated_by("a nested shell"))
                piped = max(piped, command.places_so_far)  # any earlier command may have written its input
        _restrict(self._seen[:piped], evaluated_by("a nested shell"))

    def _command_list(self, *, is_nested: bool) -> None:
        command, parentheses = _Command(), 0
        documents: list[_Document] = []
        while self._match(_BLANKS) and self._at < self._end:
            if self._skip("#"):
                self._literal(self._end_of_line(self._at), COMMENT)
            elif self._skip("(("):
                self._arithmetic(Quoting("in ((…))"))
            elif redirection := self._match(_REDIRECTION):
                documents += self._redirection(redirection[1], command)
            elif operator := self._match(_OPERATOR):
                parentheses += (operator[0] == "(") - (operator[0] == ")")
                if is_nested and parentheses < 0:
                    break
                while operator[0] == "\n" and documents:
                    self._document(documents.pop(0))
                if not command.is_in_test and (command.words or operator[0] not in "(\n"):
                    self._finish(command)
                    command = _Command(is_fed=operator[0] in ("|", "|&"))
            else:
                self._argument(command, is_nested=is_nested)
        if is_nested and (parentheses >= 0 or documents):
            raise _Unclear
        self._finish(command)

    def _finish(self, command: _Command) -> None:
        command.places_so_far = len(self._seen)
        self._commands.append(command)

    def _argument(self, command: _Command, *, is_nested: bool) -> None:
        word = self._word()
        command.words.append(word)
        command.is_fed |= word.text.startswith("<(")
        if _SUBSCRIPT.match(word.text):
            _restrict(word.places, Quoting("in an assignment to an array's element"))
        if not word.is_quoted:
            command.is_in_test = word.text == "[[" or (command.is_in_test and word.text != "]]")
            if is_nested and word.text == "case":  # its patterns have unpaired parentheses
                raise _Unclear

    def _redirection(self, operator: str, command: _Command) -> list[_Document]:
        self._match(_BLANKS)
        target = self._word()
        command.is_fed |= operator.startswith("<")
        if operator in ("<<", "<<-"):
            if target.places:
                raise _Unclear
            return [_Document(target, operator == "<<-", command)]
        if operator == "<<<":
            command.inputs += target.places
        elif operator.endswith("&"):  # bash expands this word twice
            _restrict(target.places, Quoting(f"after {operator}"))
        return []

    def _word(self) -> _Word:
        first, parts, is_quoted = len(self._seen), [], False
        while not _END_OF_WORD.match(self._script, self._at, self._end):
            start = self._at
            if self._skip("\\\n"):
                continue
            if self._skip("'"):
                self._single(SINGLE)
            elif self._skip('"'):
                self._until('"', DOUBLE)
            elif self._skip("<(") or self._skip(">("):
                self._substitution()
            else:
                self._part(BARE)
            part = self._script[start : self._at]
            is_quoted |= part[0] in "'\"\\"
            parts.append(part[1:-1] if part[0] in "'\"" else part.removeprefix("\\"))
        return _Word("".join(parts), self._seen[first:], is_quoted)

    def _part(self, quoting: Quoting) -> None:
        """Reads one placeholder, escape, expansion or run of other text."""
        first = len(self._seen)
        if self._place(quoting) or self._skip("$$"):
            return
        if self._skip("\\"):
            if not self._place(Quoting("after a backslash")):
                self._at = min(self._at + 1, self._end)
        elif self._skip("`"):
            if (inside := _IN_BACKQUOTES.match(self._script, self._at, self._end)) is None:
                raise _Unclear
            self._literal(inside.end(), Quoting("in backquotes"))
            self._at += 1
        elif self._skip("$(("):
            self._arithmetic(ARITHMETIC)
        elif self._skip("$("):
            self._substitution()
        elif not self._skip("$"):
            self._match(_ORDINARY)
        elif self._place(AFTER_DOLLAR):
            return
        elif self._skip("{"):
            self._until("}", _IN_BRACES)
            _restrict(self._seen[first:], _IN_BRACES)
        elif self._skip("["):
            raise _Unclear
        elif quoting is BARE and self._skip("'"):
            self._single(Quoting("in $'…'"))
            if self._script[self._at - 2] == "\\":  # only bash takes this for an escaped quote
                raise _Unclear

    def _single(self, quoting: Quoting) -> None:
        if (end := self._script.find("'", self._at, self._end)) < 0:
            raise _Unclear
        self._literal(end, quoting)
        self._at += 1

    def _until(self, closing: str, quoting: Quoting) -> None:
        self._descend(+1)
        while not self._skip(closing):
            if self._at >= self._end or (quoting is _IN_BRACES and self._skip("'")):
                raise _Unclear
            if self._skip('"'):
                self._until('"', DOUBLE)
            else:
                self._part(quoting)
        self._descend(-1)

    def _substitution(self) -> None:
        self._descend(+1)
        self._command_list(is_nested=True)
        self._descend(-1)

    def _arithmetic(self, quoting: Quoting) -> None:
        self._descend(+1)
        first, parentheses = len(self._seen), 2
        while parentheses:
            if self._at >= self._end or self._skip("'"):
                raise _Unclear
            parentheses += (self._script[self._at] == "(") - (self._script[self._at] == ")")
            self._part(quoting)
        _restrict(self._seen[first:], Quoting("in arithmetic"))
        self._descend(-1)

    def _document(self, document: _Document) -> None:
        first, delimiter = len(self._seen), document.delimiter
        end = self._end_of_document(document)
        if delimiter.is_quoted:
            self._literal(end, LITERAL_DOCUMENT)
        else:
            outer_end, self._end = self._end, end
            while self._at < end:
                self._part(DOCUMENT)
            self._end = outer_end
        self._at = min(self._end_of_line(end) + 1, self._end)
        document.command.inputs += self._seen[first:]

    def _end_of_document(self, document: _Document) -> int:
        """The start of the line with the delimiter. Marks the places that could turn an earlier line into that one."""
        start, delimiter, is_continued = self._at, document.delimiter.text, False
        while start < self._end:
            end = self._end_of_line(start)
            line = self._script[start:end].lstrip("\t" if document.strips_tabs else "")
            if all(piece in delimiter for piece in FIELD.split(line.rstrip("\\"))[::2]):
                if is_continued and line in delimiter:  # the shells disagree about joined lines
                    raise _Unclear
                for place in self._places_between(start, end):
                    place.delimiter = delimiter
            if line == delimiter:
                return start
            start, is_continued = end + 1, line.endswith("\\") and not document.delimiter.is_quoted
        return self._end

    def _literal(self, end: int, quoting: Quoting) -> None:
        for place in self._places_between(self._at, end):
            place.quoting = quoting
            self._seen.append(place)
        self._at = end

    def _place(self, quoting: Quoting) -> bool:
        if (place := self._places.get(self._at)) is not None:
            self._literal(place.end, quoting)
        return place is not None

    def _places_between(self, start: int, end: int) -> list[Place]:
        starts = (found.start() for found in FIELD.finditer(self._script, start, end))
        return [self._places[at] for at in starts if at in self._places]

    def _end_of_line(self, start: int) -> int:
        end = self._script.find("\n", start, self._end)
        return self._end if end < 0 else end

    def _descend(self, steps: int) -> None:
        self._depth += steps
        if self._depth > MAX_DEPTH:
            raise _Unclear

    def _skip(self, text: str) -> bool:
        is_next = self._script.startswith(text, self._at, self._end)
        self._at += len(text) * is_next
        return is_next

    def _match(self, pattern: re.Pattern[str]) -> re.Match[str] | None:
        if found := pattern.match(self._script, self._at, self._end):
            self._at = found.end()
        return found


def _restrict(places: Iterable[Place], quoting: Quoting) -> None:
    """Gives this quoting to the places that would accept more than plain values."""
    for place in places:
        if place.quoting.reference is not None or place.quoting.as_is is _WITH_SPACES:
            place.quoting = quoting
