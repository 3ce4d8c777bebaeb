"""Turns a submitted grid into the template of an array, and checks that each of its members will be a valid job.

The checks look at each value once, and not at each combination. `coordination.jobs.grids` derives the members.
"""

from __future__ import annotations

import re
import secrets
import shlex
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from typing import Any

from config import json_text
from coordination.errors import InvalidInput
from coordination.job_warnings import first_of
from coordination.jobs.grids import KEYS, MAX_NAME_CHARS, Grid, fill, names_in
from coordination.jobs.job import JobSpec
from coordination.jobs.kinds import Kinds
from coordination.jobs.limits import MAX_JOB_BYTES
from coordination.jobs.values import output_paths
from coordination.jobs.values.indexes import PLACEHOLDER
from coordination.jobs.values.shell_commands import SHELLS
from coordination.leader.submitting.validator import check_filled
from coordination.wording import param_text

MAX_COMPARED = 5_000  # members whose output paths are compared; a larger grid in one directory needs {array_index}
_NOT_IN_PATHS = re.compile(r"[*?$\[\]{}]|^~|(?:^|/)\.{0,2}(?:/|\Z)")
MAX_SCRIPT_CHARS = 10_000  # read from a shell script, because `shlex` is slow
_WITH_OWN_BRACES = frozenset({"awk", "gawk", "mawk", "nawk", "jq", "yq", "perl", "sed", "xargs"})
_SCRIPT_FLAG = re.compile(r"-[a-z]*c")
_CODE = re.compile(r"""[\s"'();]""")
_PLACEHOLDER = re.compile(r"(?<![$%@^\\{])\{([A-Za-z_][A-Za-z0-9_.-]*)\}")  # not ${HOME}, %{http_code} or @{u}


class GridJob:
    """One submitted job that has a `grid`. `spec` is that job as an array, with a seed if it draws samples."""

    def __init__(self, spec: JobSpec, kinds: Kinds, kind: str) -> None:
        assert spec.grid is not None
        seed = secrets.randbelow(10**9) if spec.samples and spec.seed is None else spec.seed
        self._grid, self._kinds, self._kind = Grid(spec.grid, spec.samples, seed), kinds, kind
        limit = f"%{spec.at_once}" if spec.at_once else ""
        self.spec = spec.model_copy(update={"array": f"1-{self._grid.size}{limit}", "seed": seed})
        self._longest = {name: max(self._grid.values(name), key=len) for name in self._grid.names}
        check_filled([*spec.outputs, *spec.resume_with, spec.cwd or ""], self._longest, "grid")
        self.warnings: list[str] = []  # filled by `command`

    @property
    def names(self) -> list[str]:
        return self._grid.names

    @property
    def stored(self) -> dict[str, Any]:
        """What the array's spec has in addition to those of its members."""
        return {key: getattr(self.spec, key) for key in KEYS if getattr(self.spec, key) is not None}

    def command(self, env: Mapping[str, str]) -> list[str]:
        """The command, with the placeholders of the grid and of the job's params still in it. Raises InvalidInput."""
        spec, names = self.spec, self._grid.names
        is_rows, kind, passed = isinstance(spec.grid, list), self._kinds.by_name[self._kind], names
        if is_rows and spec.command is None:  # a kind rejects other params
            known = {*kind.params, *names_in(" ".join(kind.command or ())), *kind.words_of_texts}
            passed = [name for name in names if name in known]
        later = {name: [param_text(value)] for name, value in spec.params.items() if name.isidentifier()}
        later |= {name: self._grid.values(name) for name in names}
        try:
            command = self._kinds.command(self._with_params(_unfilled(*spec.params, *passed)), self._kind, later)
        except InvalidInput as error:
            if (name := error.field.removeprefix("params.")) in names:
                raise InvalidInput("grid", f"{name}: {error.detail}") from None
            raise
        used = names_in(" ".join([*command, *spec.outputs, *spec.resume_with, *env.values()]))
        used |= names_in(f"{spec.name or ''} {spec.cwd or ''}")
        if unused := [name for name in names if name not in used]:
            problem, where = f"nothing uses {first_of(unused)}", "the command, an output, the name, `env` or `cwd`"
            if not is_rows or unused == names:
                raise InvalidInput("grid", f"{problem}; put {{{unused[0]}}} in {where}, or remove it")
            self.warnings.append(f"grid: {problem}; unused columns only label the runs, in their params and results")
        filled = {*names, *filter(str.isidentifier, spec.params), "array_index"}
        meant = dict.fromkeys(placeholders_meant_in(spec.command or ()))
        if left := [f"{{{name[:64]}}}" for name in meant if name not in filled]:
            self.warnings.append(
                f"grid: nothing fills {first_of(left)} in the command, so the runs receive the braces as written; "
                f"the grid has {first_of(names)}"
            )
        return command

    def outputs(self) -> list[str]:
        """The `output_paths`, with the placeholders of the grid still in them. Raises InvalidInput."""
        spec = self.spec
        for name in sorted(names_in(" ".join([*spec.outputs, spec.cwd or ""])) & self._longest.keys()):
            if (odd := next(filter(_NOT_IN_PATHS.search, self._grid.values(name)), None)) is not None:
                raise InvalidInput("grid", f"{name}: {odd[:40]!r} cannot be part of a path; use {PLACEHOLDER} there")
        try:
            self._check_outputs(self._longest)
            for name in sorted(names_in(" ".join(spec.outputs)) & self._longest.keys()) if spec.input_paths else ():
                for value in self._grid.values(name)[:MAX_COMPARED]:
                    self._check_outputs({**self._longest, name: value})
            with_params = self._with_params(spec.params | _unfilled(*self._longest))
            filled = self._kinds.filled(spec.outputs, with_params, self._kind)
            paths = output_paths.outermost(map(output_paths.normalize_filled, filled, spec.outputs))
        except ValueError as error:
            raise InvalidInput("outputs", str(error)) from None
        if output_paths.is_on_host(spec.own_cwd or ""):
            for path in paths:
                self._check_separate(path)
        return paths

    @property
    def first_run(self) -> dict[str, str]:
        return self._grid.row(1)

    def member_bytes(self, carried: Mapping[str, Any]) -> int:
        """An upper bound for the size of a member's spec, which is not built. Raises InvalidInput."""
        shared = json_text.compact({key: value for key, value in carried.items() if key not in KEYS})
        values = {**self.spec.params, **self._longest}
        size = len(shared) + MAX_NAME_CHARS + len(json_text.compact(self._longest))
        size += sum(
            shared.count(f"{{{name}}}".encode()) * len(json_text.compact(value)) for name, value in values.items()
        )
        if size > MAX_JOB_BYTES:
            raise InvalidInput("grid", f"a job is at most {MAX_JOB_BYTES >> 20} MiB; one run has {size:,} bytes")
        return size

    def _with_params(self, params: Mapping[str, Any]) -> JobSpec:
        return self.spec.model_copy(update={"params": params})

    def _check_outputs(self, row: Mapping[str, str]) -> None:
        spec = self.spec
        kind_params = self._kinds.by_name[self._kind].params if spec.command is None else {}
        texts = {name: param_text(value) for name, value in {**kind_params, **spec.params, **row}.items()}
        paths = [output_paths.normalize_filled(fill(path, texts), path) for path in spec.outputs]
        output_paths.resolve(paths, cwd=spec.own_cwd and fill(spec.own_cwd, row), inputs=spec.input_paths, members=1)

    def _check_separate(self, path: str) -> None:
        """Raises InvalidInput if two members would write this output in a directory that they share."""
        full, size = f"{self.spec.cwd}/{path}", self._grid.size
        if PLACEHOLDER in full:
            return
        if size > MAX_COMPARED or len({fill(full, self._grid.row(index + 1)) for index in range(size)}) < size:
            every = "-".join(f"{{{name}}}" for name in self._grid.names[:10])
            either = f"{every} or " if size <= MAX_COMPARED and not self.spec.samples and every not in full else ""
            raise InvalidInput(
                "outputs",
                f"all runs of the grid start in {str(self.spec.cwd)[:200]}, so they could overwrite each other's "
                f"{path[:80]!r}; put {either}{PLACEHOLDER} in the path, or upload a working directory "
                "(--working-dir) to give each run a copy",
            )


def _unfilled(*names: str) -> dict[str, str]:
    """Params that leave the placeholders of these names as they are."""
    return {name: f"{{{name}}}" for name in names}


def placeholders_meant_in(command: Iterable[str]) -> Iterator[str]:
    """The names in plain arguments, including those of the commands in ``sh -c SCRIPT``, but not the braces of other
    languages. This is a heuristic for warnings, which prefers missing a placeholder to reporting code."""
    is_shell, before = False, ""
    for word in command:
        program = word.rpartition("/")[2]
        if program in _WITH_OWN_BRACES:
            return
        if is_shell and _SCRIPT_FLAG.fullmatch(before):
            for inner in _commands(word):
                yield from placeholders_meant_in(inner)
        elif not _CODE.search(word):
            yield from _PLACEHOLDER.findall(word)
        is_shell, before = is_shell or program in SHELLS, word


def _commands(script: str) -> list[list[str]]:
    """The words of each command of a shell script, up to its first here-document or quoting error."""
    lexer = shlex.shlex(script[:MAX_SCRIPT_CHARS].partition("<<")[0], posix=True, punctuation_chars=";|&\n")
    lexer.whitespace, lexer.whitespace_split = " \t", True
    commands: list[list[str]] = [[]]
    with suppress(ValueError):
        for word in lexer:
            if word and not word.strip(";|&\n"):
                commands.append([])
            else:
                commands[-1].append(word)
    return commands
