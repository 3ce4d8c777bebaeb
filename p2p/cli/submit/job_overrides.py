"""Applies the flags of ``submit --file`` to each job of the file, by the rules of ``rerun`` (`spec_changes`)."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from p2p.cli.submit import submission, working_folder
from p2p.cli.submit.flag_fields import field_of
from p2p.cli.submit.job_keys import MODIFIERS, BadKey, Body, JobSettings, key_of, normalized
from p2p.system.errors import Usage


class Overrides:
    def __init__(self, changes: Body, flags: Mapping[str, Any], options: Mapping[str, Any]) -> None:
        """`changes` are the fields that the `flags` set, and `options` all arguments of ``submit``. Raises Usage."""
        self._spelled = {field_of(flag)[0]: f"--{flag}" for flag, value in flags.items() if value not in (None, [])}
        self._modifiers = {key: value for key in MODIFIERS if (value := options[key.replace("-", "_")])}
        try:
            self._changes = normalized(changes)
        except BadKey as error:
            raise Usage(f"{key_of(error.args[0], self._spelled)}: {error.args[1]}") from None
        if "from" in changes:
            self._modifiers.pop("best", None)  # it is part of the sources already
        if "working_dir" in changes:  # relative to the current directory, not to the file
            try:
                self._changes["working_dir"] = str(working_folder.find(changes["working_dir"], Path.cwd()))
            except Usage as error:
                raise Usage(f"--working-dir: {error.sentence}", error.hint) from None

    def check_shared_by(self, jobs: Sequence[Body]) -> None:
        """Raises Usage for a flag that would make several jobs indistinguishable."""
        for name in ("unique_key", "publish", "name"):
            if len(jobs) > 1 and name in self._changes and (name != "name" or any("name" in job for job in jobs)):
                sentence = f"{self._spelled[name]}: cannot apply to all {len(jobs):,} jobs of the file"
                raise Usage(sentence, "set it for each job in the file")

    def apply(self, job: JobSettings) -> None:
        """Raises BadKey and Usage."""
        if not self._changes and not self._modifiers:
            return
        is_other = submission.is_other_component(job.fields)
        changes = submission.of_other_components(self._changes) if is_other else dict(self._changes)
        if "component" in job.fields and (name := next(iter(changes.keys() & {"array", "grid"}), None)):
            raise Usage(f"{self._spelled[name]}: is not possible for a job with components")
        if "cwd" in changes and job.fields.get("working_dir") is None and "working_dir" not in changes:
            changes["cwd"] = submission.folder_of(changes["cwd"], no_cwd=False, has_command=True)
        job.change(changes, self._modifiers)
        job.spelled |= self._spelled
