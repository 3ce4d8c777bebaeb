"""Prepares a command so that filling in its placeholders cannot turn a value into shell code.

Only plain characters, and spaces inside quotes, ever enter the text of a script. Any other value reaches the shell in a
variable: ``sh -c 'echo "{x}"'`` becomes ``env P2P_PARAM_x={x} sh -c 'echo "${P2P_PARAM_x}"'``. The result is a template
like any other, so a grid's runs are derived from it later without knowledge of shells. Where a variable would not stay
text either, the job is rejected.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence

from coordination.errors import InvalidInput
from coordination.jobs.grids import names_in
from coordination.jobs.shell.scripts import AFTER_DOLLAR, BARE, Place, Quoting, evaluated_by, places_in
from coordination.jobs.values import shell_commands
from coordination.jobs.values.indexes import PLACEHOLDER

Values = Mapping[str, Sequence[str]]  # all the values that each name will get
PREFIX = "P2P_PARAM_"
_SEVERAL_WORDS = re.compile(r"[ \t\n*]|\{[^{}]*(?:,|\.\.)")  # blanks, a wildcard, or a list that bash expands


def kept_as_text(command: Sequence[str], values: Values, appended: Sequence[str] = ()) -> list[str]:
    """The command, with its placeholders still unfilled. `appended` has the arguments that a retry may add. Raises
    InvalidInput for the field ``params.NAME``."""
    words = [_as_shell(word, values) for word in command]
    if (at := shell_commands.evaluator_position([*words, *appended])) is not None:
        given = [*command, *appended][at:]
        _require_plain(given[1:], values, evaluated_by(given[0]))
    prepared = list(command)
    for shell, at in reversed(list(shell_commands.script_positions(words))):
        if command[shell].startswith("~"):  # the node would not expand it after `env`
            _require_plain([command[at]], values, Quoting("in the script of a shell whose path starts with ~"))
        script = _Script(command[at], values)
        prepared[at] = script.text
        if script.variables:
            prepared[shell:shell] = ["env", *(f"{variable}={{{name}}}" for name, variable in script.variables.items())]
    return prepared


class _Script:
    """`text` is the script with references to `variables`, which has the variable of each param that needs one."""

    def __init__(self, script: str, values: Values) -> None:
        self._values = values
        self._references: dict[tuple[str, Quoting, str], str | None] = {}
        self._taken = set(re.findall(rf"{PREFIX}\w+", script))
        self.variables: dict[str, str] = {}
        parts, at = [], 0
        for place in places_in(script, values):
            key = (place.name, place.quoting, place.delimiter)
            if key not in self._references:
                self._references[key] = self._reference(place)
            parts += [script[at : place.start], self._references[key] or script[place.start : place.end]]
            at = place.end
        self.text = "".join(parts) + script[at:]

    def _reference(self, place: Place) -> str | None:
        """The text that replaces the placeholder, or None if all its values can be written there as they are."""
        name, quoting, values = place.name, place.quoting, self._values[place.name]
        odd = [value for value in values if not _fits(value, quoting) or (value and value in place.delimiter)]
        if not odd:
            return None
        if quoting.reference is None:
            raise _not_text(name, odd[0], quoting)
        if quoting is not BARE:
            return quoting.reference % self._variable(name)
        if several := next(filter(_SEVERAL_WORDS.search, odd), None):
            raise InvalidInput(
                f"params.{name}",
                f'the shell would split {several[:40]!r} into several words; write "{{{name}}}" in double quotes to '
                "pass it as one, or give each word a param of its own",
            )
        variable = self._variable(name)
        reference = quoting.reference % variable
        return f"${{{variable}:+{reference}}}" if "" in values else reference  # an empty value is no word

    def _variable(self, name: str) -> str:
        if name not in self.variables:
            variable = PREFIX + re.sub(r"\W", "_", name)
            while variable in self._taken:
                variable += "_"
            self._taken.add(variable)
            self.variables[name] = variable
        return self.variables[name]


def _as_shell(word: str, values: Values) -> str:
    """``sh`` if the word is a placeholder that some value turns into a shell."""
    name = word[1:-1]
    is_shell = word == f"{{{name}}}" and any(
        v.rpartition("/")[2] in shell_commands.SHELLS for v in values.get(name, ())
    )
    return "sh" if is_shell else word


def _require_plain(words: Sequence[str], values: Values, quoting: Quoting) -> None:
    for name in sorted(names_in(" ".join(words)) & values.keys()):
        for value in values[name]:
            if not _fits(value, quoting):
                raise _not_text(name, value, quoting)


def _fits(value: str, quoting: Quoting) -> bool:
    return quoting.as_is.fullmatch(value.replace(PLACEHOLDER, "1")) is not None


def _not_text(name: str, value: str, quoting: Quoting) -> InvalidInput:
    remedy = f"pass it as an argument instead, as in: sh -c 'program \"$1\"' sh {{{name}}}"
    if quoting is AFTER_DOLLAR:
        remedy = f"write {{{name}}} for the param, or ${name} for the shell's variable"
    return InvalidInput(
        f"params.{name}", f"{value[:40]!r} could become shell code, because {{{name}}} is {quoting.where}; {remedy}"
    )
