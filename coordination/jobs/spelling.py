"""Spells the options in advice as the job's author types them: as flags, or as keys of ``jobs.yaml``. Pure."""

from __future__ import annotations

import json
import re
import shlex
from collections.abc import Mapping
from typing import Any, Final, NamedTuple

RECURRING: Final = "recurring"  # in a job's spec, claim and record: the populator, a loop or a schedule submitted it


class Key(NamedTuple):
    path: str  # in a kind, and in the job of a loop or a schedule
    form: str = "{}"  # of its value. In a mapping, the values of the flag are NAME=VALUE.


_LIST, _MAPPING, _SWITCH = "[{}]", "{{{}}}", "true"
KEYS = {
    "--cuda-devices": Key("cuda_devices"),
    "--env": Key("env", _MAPPING),
    "--environment": Key("environment"),
    "--gpu-memory": Key("requires.gpu_memory_mb"),
    "--gpu-model": Key("requires.gpu_model"),
    "--gpus": Key("requires.gpus"),
    "--image-mode": Key("image_mode"),
    "--input": Key("inputs"),
    "--label": Key("requires.labels", _MAPPING),
    "--max-attempts": Key("max_attempts"),
    "--memory": Key("requires.memory_mb"),
    "--no-retry-on": Key("no_retry_exit_codes"),
    "--node": Key("requires.node"),
    "--on-hang": Key("on_hang"),
    "--output": Key("outputs", _LIST),
    "--resume-with": Key("resume_with"),
    "--secret": Key("secrets", _LIST),
    "--setup": Key("setup"),
    "--time-limit": Key("timeout_seconds"),
    "--trusted-only": Key("trusted_only", _SWITCH),
    "--working-dir": Key("working_dir"),
}
_PLAIN = re.compile(r"(?!(?:true|false|null|yes|no|on|off|y|n)\Z)[a-z_/][\w./-]*", re.ASCII | re.IGNORECASE)


class Spelling(NamedTuple):
    uses_keys: bool = False

    def option(self, flag: str, *values: str) -> str:
        """``--output a --output b``, or ```outputs: [a, b]```. Without values, only the name."""
        if not self.uses_keys:
            return " ".join(f"{flag} {shlex.quote(value)}" for value in values) or flag
        key = KEYS[flag]
        if not values and key.form != _SWITCH:
            return f"`{key.path}`"
        items = (value.split("=", 1) if key.form == _MAPPING else [value] for value in values)
        text = key.form.format(", ".join(": ".join(map(_scalar, item)) for item in items))
        section, _, name = key.path.rpartition(".")
        return f"`{section}: {{{name}: {text}}}`" if section else f"`{name}: {text}`"

    def use(self, verb: str, flag: str, *values: str) -> str:
        """An instruction. `verb` is for the command line, such as ``submit it with``."""
        return self.give(verb, self.option(flag, *values))

    def give(self, verb: str, *options: str) -> str:
        """Like `use`, for several results of `option`."""
        return f"set {' and '.join(options)} in jobs.yaml" if self.uses_keys else " ".join([verb, *options])


FLAGS = Spelling()


def spelling_of(job: Mapping[str, Any]) -> Spelling:
    """`job` is a stored spec or a record."""
    return Spelling(bool(job.get(RECURRING)))


def _scalar(text: str) -> str:
    return text if _PLAIN.fullmatch(text) else json.dumps(text, ensure_ascii=False)
