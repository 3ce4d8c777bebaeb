"""Turns the body of a finished job into that of a shell with the same code, environment, inputs and resources. Pure."""

from __future__ import annotations

import itertools
import re
from collections.abc import Mapping, Sequence
from typing import Any

from config.credentials import MASK
from coordination.jobs.features import programs
from coordination.jobs.fields import DECLARED
from coordination.jobs.received import AnyRecord
from coordination.jobs.values.slurm import NOWHERE, RUN_ARGUMENTS
from coordination.jobs.values.sources import IN_PLACE
from coordination.wording import param_text
from p2p.features.environments import uv_run

Body = dict[str, Any]
_NO_FILES = {"output": NOWHERE, "error": "", "input": NOWHERE, "signal": 0, "time_limit": 0, "start_by": 0}


def shell_body(earlier: Body, record: AnyRecord) -> Body:
    """Without the command. The job's last outputs are placed over its code. The shell has no time limit, and only a
    Slurm job keeps more than one node."""
    body: dict[str, Any] = {
        name: earlier[name] for name, field in DECLARED.items() if field.in_shell and name in earlier
    }
    body |= {"interactive": True, "rerun_of": record["id"]}
    values = {**earlier.get("params", {}), **record["params"], "array_index": (record["array"] or {}).get("index")}
    values |= {name: value for name, value in earlier.get("params", {}).items() if MASK in str(values[name])}
    for name in body.keys() & {"env", "cwd", "inputs", "from"} if record["array"] or record["params"] else ():
        body[name] = _filled(body[name], values)
    if "slurm" in earlier:
        body |= {name: earlier[name] for name in ("nodes", "signal", "no_retry_exit_codes") if name in earlier}
        body["slurm"] = earlier["slurm"] | _NO_FILES | {"script": RUN_ARGUMENTS, "path": ""}
    if has_files(record):
        sources = body.get("from", {})
        last = next(path for n in itertools.count() if (path := IN_PLACE + "/." * n) not in sources)
        body["from"], body["depends_on"] = sources | {last: {"job": record["id"]}}, [f"{record['id']}:ended"]
    return body


def has_files(record: AnyRecord) -> bool:
    """Whether ``p2pctl fetch`` would find any."""
    if record["state"] == "completed":
        return any(output["files"] and output["attempt"] == record["attempt"] for output in record["outputs"])
    members = record["snapshot"]["members"] if record["snapshot"] else []
    return any(tree and tree["files"] for tree in (*record["outputs"], *(member["outputs"] for member in members)))


def launcher(earlier: Body, record: AnyRecord) -> list[str]:
    """The words before ``p2p-interactive`` that give it the earlier job's packages and array index."""
    command: Sequence[str] = earlier.get("command") or ["true"]
    if "slurm" in earlier:
        return list(command[:2])
    run = uv_run.parse(command[programs(command)[-1] :])
    words = []
    if run is not None:
        options = [word for word in run.for_run if word not in ("-m", "--module", "-s", "--script")]
        words = ["uv", "run", *_own_options(run), *options, "--"]
    return [*words, "env", f"P2P_ARRAY_INDEX={record['array']['index']}"] if record["array"] else words


def _own_options(run: uv_run.UvRun) -> list[str]:
    """The options that select packages, without those that `for_run` repeats."""
    kept, words = [], iter(run.for_sync)
    for word in words:
        option = [word, next(words)] if word in run.values else [word]
        kept += option if word not in run.for_run else []
    return kept


def _filled(value: Any, values: Mapping[str, Any]) -> Any:
    if isinstance(value, dict):
        return {key: _filled(nested, values) for key, nested in value.items()}
    return re.sub(r"\{(\w+)\}", lambda m: m[0] if values.get(m[1]) is None else param_text(values[m[1]]), value)
