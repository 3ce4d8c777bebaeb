"""Makes docs/reference/settings.md from the models that read cluster.yaml and jobs.yaml, and from the flags."""

from __future__ import annotations

import argparse
import re
from collections.abc import Iterator
from typing import Any

from pydantic import BaseModel, SecretStr
from pydantic.fields import FieldInfo

from config.settings import Settings, parser
from coordination.jobs.kinds import Catalogue, Kind, Populate
from coordination.jobs.schedules import Schedule
from coordination.jobs.training_loops import TrainingLoop
from p2p.api.server.openapi import normalized
from p2p.reference.fields import table, type_of, value_of

HEAD = """# Settings

This page is made from the code (`python -m p2p.reference`). A setting is a line of `config/cluster.yaml` (or of the
file that `--config` names), or a flag; flags win. Unknown keys are errors that name the nearest right one.
`config/cluster.example.yaml` has every setting with its default.
"""
FILES = """## How files are read

The same for `cluster.yaml`, `jobs.yaml`, the file of `--resources` and [`hosts.yaml`](../how-to/fleet.md):

| you write | it is |
|---|---|
| `country: NO`, `rack: 07`, `at: 12:30` | text, as written, where text is taken: in labels, names, commands, params |
| `yes`, `no`, `on`, `off`, `true`, `false` | true or false, where that is taken |
| `lease_seconds: 2m`, `keep_finished_hours: 14d` | a time: `90s`, `1h30m`, `2d`; a bare number has the name's unit |
| `memory_mb: 16G` | a size, such as `500M` or `1.5T`, in powers of 1024; a bare number is MiB |
| `work:`, and all its lines commented out | an empty section: its defaults |
| `x-small: &small {cpus: 1}` | nothing by itself: keys that begin with `x-` are free for anchors |
| `~/p2p`, `$HOME/p2p`, `$SCRATCH/p2p` | a path, as a shell has it |

Files are UTF-8, or UTF-16 or UTF-32 with a byte-order mark. Text that begins with `@`, `*`, `&` or `%`, or has a colon
and a space in it, needs quotes. A mistake is named with its file and line, and a key that is given twice is one. In
files with a token or with webhooks, blank lines and lines that begin with `#` are skipped.
"""
ENVIRONMENT = """The cluster's secret is in no file of settings: `--auth-token-file`, else the file that
`RINGRIFT_CLUSTER_AUTH_TOKEN_FILE` names, else `RINGRIFT_CLUSTER_AUTH_TOKEN`, else the file that `auth_token_file` names
in cluster.yaml. `P2P_NODE_ID` is `--node-id`. `RINGRIFT_<KIND>_TIMEOUT` (`7200` or `2h`) is a kind's `timeout_seconds`.
"""
KINDS = """## jobs.yaml

The kinds of jobs that a cluster knows, what recurs, and training loops. A job that names a kind takes its command and
its defaults; what the job gives itself wins.
"""
PLACES = {
    "Kind": "#kindsname",
    "Populate": "#kindsnamepopulate",
    "Schedule": "#schedulesname",
    "TrainingLoop": "#loopsname",
    "Requires": "http-api.md#requires",
    "JobSpec": "http-api.md#jobspec",
}
BY_NAME = (
    (Kind, "kinds.NAME"),
    (Populate, "kinds.NAME.populate"),
    (Schedule, "schedules.NAME"),
    (TrainingLoop, "loops.NAME"),
)


def page() -> str:
    """The whole page, as Markdown."""
    lines = [HEAD, FILES, "## The node\n", *_table(Settings), ENVIRONMENT, "### Flags\n", *_flags()]
    for name, field in Settings.model_fields.items():
        if _is_section(field):
            lines += [f"## {name}\n", f"{_sentence(field.annotation)}\n", *_table(field.annotation)]
    lines += [KINDS, *_table(Catalogue)]
    for model, path in BY_NAME:
        lines += [f"### {path}\n", f"{_sentence(model)}\n", *_table(model)]
    return "\n".join(lines).rstrip() + "\n"


def _is_section(field: FieldInfo) -> bool:
    return isinstance(field.annotation, type) and issubclass(field.annotation, BaseModel)


def _sentence(model: Any) -> str:
    return " ".join((model.__doc__ or "").replace("``", "`").split())


def _table(model: Any) -> list[str]:
    return table(("setting", "type", "default", "meaning"), _rows(model))


def _rows(model: type[BaseModel]) -> Iterator[list[str]]:
    """A row for each setting, but not for sections, which have tables of their own, nor for the token, which the text
    explains."""
    schema = normalized(model.model_json_schema(mode="validation", ref_template="#/{model}"))
    for name, field in model.model_fields.items():
        if (_is_section(field) and model is Settings) or field.annotation == SecretStr | None:
            continue
        needed = "" if model is Settings else "**required**"  # a node finds out what is not set
        default = needed if field.is_required() else value_of(_plain(field.get_default(call_default_factory=True)))
        yield [
            f"`{name}`",
            _with_links_to_sections(type_of(schema["properties"][name], name)),
            default,
            field.description or "",
        ]


def _plain(value: Any) -> Any:
    if isinstance(value, BaseModel):
        return value.model_dump(exclude_defaults=True)
    return value if isinstance(value, str | int | float | list | dict | tuple | None) else str(value)


def _with_links_to_sections(text: str) -> str:
    """Makes links to shapes lead to the sections that describe them."""
    return re.sub(r"\[(\w+)\]\(#\w+\)", lambda found: f"[{found[1]}]({PLACES[found[1]]})", text)


def _flags() -> list[str]:
    shown = []
    for action in parser()._actions:
        if action.help is not argparse.SUPPRESS and action.option_strings:
            value = "" if action.nargs == 0 else f" {action.metavar or action.dest.upper()}"
            shown.append([f"`{', '.join(action.option_strings)}{value}`", str(action.help)])
    return table(("flag", "meaning"), shown)
