"""Fills params into a job's `env` and `name`. Other braces stay as they are, and no value is read again. Pure."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import TYPE_CHECKING, Any

from config import credentials
from coordination.errors import InvalidInput
from coordination.jobs.grids import fill, member_name, names_in
from coordination.wording import param_text

if TYPE_CHECKING:
    from coordination.jobs.job import JobSpec
    from coordination.jobs.kinds import Kind


class JobTexts:
    """A text gets the kind's defaults too if it is the kind's, or if the command is. The placeholders of the grid,
    whose names are `of_grid`, are left to its members, and so is an array's index."""

    def __init__(self, spec: JobSpec, kind: Kind, of_grid: Collection[str] = ()) -> None:
        self._kind, self._of_grid = kind, set(of_grid)
        self._of_members = {*of_grid, "array_index"} if spec.array is not None else self._of_grid
        self._with_defaults = self._texts({**kind.params, **spec.params})
        self._of_job = self._with_defaults if spec.command is None else self._texts(spec.params)

    def _texts(self, params: Mapping[str, Any]) -> dict[str, str]:
        names = (name for name in params if name.isidentifier() and name not in self._of_members)
        return {name: param_text(params[name]) for name in names}

    def env(self, env: Mapping[str, str]) -> dict[str, str]:
        """Raises InvalidInput."""
        return {name: fill(text, self._values(text, self._kind.env.get(name))) for name, text in env.items()}

    def name(self, name: str | None, env: Mapping[str, str]) -> str | None:
        """Everyone sees a name, so it gets no credential. `env` is not filled in yet. Raises InvalidInput."""
        if name is None or not (values := self._values(name, self._kind.name)):
            return name
        shown = {
            param: credentials.MASK
            if credentials.is_in_param(param, text, env.items())
            else credentials.replaced_in_text(text, lambda credential: credentials.MASK)
            for param, text in values.items()
        }
        return member_name(name, shown, ()) or None

    def _values(self, text: str, of_kind: str | None) -> dict[str, str]:
        known = self._with_defaults if text == of_kind else self._of_job
        values = {param: known[param] for param in sorted(names_in(text)) if param in known}
        for param, value in values.items():
            if again := names_in(value) & self._of_grid:
                problem = f"the grid would replace the {{{min(again)}}} in its value"
                raise InvalidInput(f"params.{param}", f"{problem}; write that value into `env` or `name` itself")
        return values
