"""Generates docs/reference/settings.md from the models of the settings files and of pools, and from the flags."""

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
from coordination.pools.resources import PoolResources
from p2p.api.server.openapi import normalized
from p2p.deploy.inventory import HostFields, InventoryFile
from p2p.features.pools.machine.install import option_parser
from p2p.features.pools.node_options import NodeOptions
from p2p.features.pools.providers.command import CommandProvider
from p2p.features.pools.providers.kubernetes_pod import KubernetesOptions
from p2p.features.pools.providers.slurm_options import SlurmOptions
from p2p.reference import jobs
from p2p.reference.fields import table, type_of, value_of

HEAD = """# Settings

This page is generated from the code (`python -m p2p.reference`). Settings come from `config/cluster.yaml` (or the file
given with `--config`) and from flags, which take precedence. An unknown key is an error that suggests the closest known
one. `config/cluster.example.yaml` lists every setting with its default.
"""
FILES = """## How files are read

These rules apply to `cluster.yaml`, `jobs.yaml`, the `--resources` file and [`hosts.yaml`](../operating/fleet.md):

| example | meaning |
|---|---|
| `country: NO`, `rack: 07`, `at: 12:30` | literal text, in text fields such as labels, names, commands and params |
| `yes`, `no`, `on`, `off`, `true`, `false` | true or false, in boolean fields |
| `lease_seconds: 2m`, `keep_finished_hours: 14d` | a time: `90s`, `1h30m`, `2d`; a bare number has the name's unit |
| `memory_mb: 16G` | a size, such as `500M` or `1.5T`, in powers of 1024; a bare number is MiB |
| `work:`, with all its lines commented out | an empty section, which has the defaults |
| `x-small: &small {cpus: 1}` | ignored: keys that start with `x-` can hold anchors |
| `~/p2p`, `$HOME/p2p`, `$SCRATCH/p2p` | a path, expanded as in a shell |

Files are UTF-8, UTF-16 or UTF-32. Text needs quotes if it starts with `@`, `*`, `&` or `%`,
or contains a colon followed by a space. Errors, including duplicate keys, are reported with their file and line. In
token and webhook files, blank lines and lines that start with `#` are skipped.
"""
ENVIRONMENT = """The cluster token is never written in a settings file. It is read from the first of these that is set:
`--auth-token-file`, `RINGRIFT_CLUSTER_AUTH_TOKEN_FILE`, `RINGRIFT_CLUSTER_AUTH_TOKEN`, and `auth_token_file` in
cluster.yaml. `P2P_NODE_ID` sets `node_id`. `RINGRIFT_<KIND>_TIMEOUT` (`7200` or `2h`) sets a kind's `timeout_seconds`.
For the shipped kinds these are `RINGRIFT_SELFPLAY_TIMEOUT`, `RINGRIFT_TRAINING_TIMEOUT`, and
`RINGRIFT_EVALUATION_TIMEOUT`. They do not affect an applied jobs.yaml.
"""
KINDS = """## jobs.yaml

This file defines job kinds, schedules and training loops. A job that names a kind inherits its command and defaults,
and changes them [as options change a job file](#job-files). For example, `--memory` keeps the GPUs in the kind's
`requires`. Only a job's own `outputs` replace those of its kind.

A kind's program consists of `working_dir`, `environment`, `setup`, `image`, `inputs`, `outputs`, `publish`,
`resume_with` and `secrets`. A job adds its own inputs and secrets to these, and can drop a field, as with
`publish: null`. It inherits none of them if it is a rerun, or has a folder of its own, as under `p2pctl run`. A job
that replaces the command does not inherit `publish`. An input gets the version that is the newest when the job is
submitted. The jobs of schedules and loops get a folder by naming a kind. The shipped example's kinds pass no `inputs`
or `outputs` either to a job that replaces the command, and no `requires` if that job has its own.

An applied file has at most 256 KiB.
"""
CLIENTS = """## Clients

`p2pctl`, `sbatch` and the Python client take the URL and the token from the first source that has one:

| source | URL | token |
|---|---|---|
| options | `--url`, or the `url` argument | `--token-file`, or the `token` argument |
| a chosen context | `--context`, `P2P_CONTEXT`, or the `context` argument | that context's |
| variables | `P2P_URL` | `RINGRIFT_CLUSTER_AUTH_TOKEN_FILE`, `RINGRIFT_CLUSTER_AUTH_TOKEN`, `P2P_TOKEN` |
| the current context | its URLs | its token |
| the default | `http://127.0.0.1:8770` | none |

Contexts are stored in `$XDG_CONFIG_HOME/p2p`, by default `~/.config/p2p`. A context's token is sent only to its own
URLs, and to nodes that its CA verifies. Inside a job, the current context and `P2P_CONTEXT` are ignored.

A client verifies a node with the CA of its context or `P2P_TLS_CA`, or else with the one that a cluster token implies.
With any of these, every URL means TLS, except an `http://` URL of the client's own machine. Otherwise `https://` is
verified with the system's CAs, as for a proxy. A token is never sent unencrypted to another machine.
"""
PLACES = {
    "HostFields": "#hostsname",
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
OF_POOLS = (
    (NodeOptions, "## Pools"),
    (PoolResources, "### The resources of a pool"),
    (SlurmOptions, "### Slurm pools"),
    (KubernetesOptions, "### Kubernetes pools"),
    (CommandProvider.Options, "### Pools with scripts"),
)
JOIN_COMMAND = """### The join command

An `up` script can append these flags to `$P2P_JOIN_COMMAND`.
"""


def page() -> str:
    lines = [HEAD, FILES, "## The node\n", *_table(Settings), ENVIRONMENT, "### Flags\n", *_flags(parser())]
    for name, field in Settings.model_fields.items():
        if _is_section(field):
            lines += [f"## {name}\n", f"{_sentence(field.annotation)}\n", *_table(field.annotation)]
    lines += [KINDS, *_table(Catalogue)]
    for model, path in BY_NAME:
        lines += [f"### {path}\n", f"{_sentence(model)}\n", *_table(model)]
    for part, heading in ((InventoryFile, "## hosts.yaml"), (HostFields, "### hosts.NAME")):
        lines += [f"{heading}\n", f"{_sentence(part)}\n", *_table(part)]
    for options, heading in OF_POOLS:
        lines += [f"{heading}\n", f"{_sentence(options)}\n", *_table(options)]
    lines += [JOIN_COMMAND, *_flags(option_parser())]
    return "\n".join([*lines, CLIENTS, *jobs.sections()]).rstrip() + "\n"


def _is_section(field: FieldInfo) -> bool:
    return isinstance(field.annotation, type) and issubclass(field.annotation, BaseModel)


def _sentence(model: Any) -> str:
    return " ".join((model.__doc__ or "").replace("``", "`").split())


def _table(model: Any) -> list[str]:
    return table(("setting", "type", "default", "meaning"), _rows(model))


def _rows(model: type[BaseModel]) -> Iterator[list[str]]:
    """Yields a row for each setting, except sections, which have their own tables, and the token."""
    schema = normalized(model.model_json_schema(mode="validation", ref_template="#/{model}"))
    for name, field in model.model_fields.items():
        if (_is_section(field) and model is Settings) or field.annotation == SecretStr | None:
            continue
        needed = "" if model is Settings else "**required**"  # a node computes these defaults at start
        default = needed if field.is_required() else value_of(_plain(field.get_default(call_default_factory=True)))
        kind = _with_links_to_sections(type_of(schema["properties"][name], name))
        yield [f"`{name}`", kind, default, field.description or ""]


def _plain(value: Any) -> Any:
    if isinstance(value, BaseModel):
        return value.model_dump(exclude_defaults=True)
    return value if isinstance(value, str | int | float | list | dict | tuple | None) else str(value)


def _with_links_to_sections(text: str) -> str:
    """Points schema links at the sections that describe them."""
    return re.sub(r"\[(\w+)\]\(#\w+\)", lambda found: f"[{found[1]}]({PLACES[found[1]]})", text)


def _flags(arguments: argparse.ArgumentParser) -> list[str]:
    shown = []
    for action in arguments._actions:
        if action.help is not argparse.SUPPRESS and action.option_strings:
            value = "" if action.nargs == 0 else f" {action.metavar or action.dest.upper()}"
            shown.append([f"`{', '.join(action.option_strings)}{value}`", str(action.help)])
    return table(("flag", "meaning"), shown)
