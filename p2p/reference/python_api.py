"""Generates docs/reference/python.md from the docstrings of the Python client and of the operators' API.

Every name on the page is a promise to users' programs, so the names are listed here instead of being discovered.
"""

from __future__ import annotations

import ast
import inspect
from collections.abc import Iterator
from importlib import import_module
from pathlib import Path
from typing import Any

from p2p.client.fields import keywords
from p2p.reference.fields import plain

CLIENT = Path(__file__).parents[1] / "client"
HEAD = """# Python API

This page is generated from the docstrings (`python -m p2p.reference`). Start with [the guide](../guides/python.md).

- [The client](#the-client), its [job fields](#job-fields) and its [futures](#futures)
- [The executor](#the-executor) and [the files that calls write](#files-that-calls-write)
- [Changes to the working directory](#changes-to-the-working-directory)
- The plugins for [joblib](#joblib), [Hydra](#hydra) and [submitit](#submitit)
- [Exceptions](#exceptions)
- [The operators' API](#the-operators-api)

The wheel installs `p2p` inside the folder `p2porchestrator` in `site-packages`. Add that folder to your type checker's
search path. For mypy, use `PYTHONPATH`, because it rejects a `MYPYPATH` inside `site-packages`.
"""
OPERATORS = """These functions manage the queue and the node at `P2P_URL`, or else on this machine.

```python
from coordination.work_queue import get_work_queue

q = get_work_queue()
job = q.add_job(command=["python", "-c", "print(6 * 7)"], requires={"cpus": 1})
game = q.add_job(kind="selfplay", params={"game": "hex5", "games": 20})  # a template in config/jobs.yaml
print(q.get_stats()["pending"], q.wait(job)["state"])
q.cancel_job(game)
```

Results support both attribute and key access, as in `stats.pending` and `stats["pending"]`. Requests about daemons,
loops and the node's status go to the first URL, and never fail over.

`app.coordination` is an alias of `coordination`, and `scripts.p2p` is an alias of `p2p`. If your project has its own
module named `app`, `config`, `examples` or `scripts`, an import finds yours.
"""
# Each entry is a module, a name in it, and the members to describe. "*" stands for all public methods.
THE_CLIENT = (
    "p2p Client submit map executor job wait as_completed cancel logs events reports results fetch file "
    "refresh_working_dir",
    "p2p AsyncClient",
    "p2p report",
)
FUTURES = (
    "p2p.client.futures Job record reports running cancel",
    "p2p.client.futures Map result cancel",
    "p2p.client.futures Runs",
)
EXECUTOR = ("p2p.client.executor Executor submit shutdown terminate_workers width",)
EXCEPTIONS = (
    *(f"coordination.errors {name}" for name in ("CoordinationError", "InvalidInput", "Refused")),
    *(f"coordination.errors {name}" for name in ("NodeUnreachable", "OutcomeUnknown")),
    "p2p.client.calls Failed",
    "p2p.client.calls FilesNotReturned",
    "p2p.client.futures JobFailed",
    "p2p.client.fetching IncompleteFetch",
)
OF_OPERATORS = (
    "coordination.work_queue get_work_queue",
    "coordination.work_queue WorkQueue *",
    "coordination.alerts emit_alert",
    "coordination.alerts clear_alert",
    "coordination.daemon_manager get_daemon_manager",
    "coordination.daemon_manager DaemonManager *",
    "coordination.daemon_types DaemonType",
    "coordination.unified_queue_populator get_queue_populator",
    "coordination.unified_queue_populator QueuePopulator *",
)


def page() -> str:
    fields = ", ".join(f"`{name}`" for name in sorted(keywords()))
    sections = {
        "The client": _entries(THE_CLIENT),
        "Job fields": [f"The client takes these [fields of a job](http-api.md#jobspec) as keywords: {fields}.\n"],
        "Futures": _entries(FUTURES),
        "The executor": _entries(EXECUTOR),
        "Files that calls write": [_module_text("returning/returned_files.py", skip=0)],
        "Changes to the working directory": [_module_text("pinned_folder.py")],
        "joblib": [_module_text("joblib_backend.py", skip=0)],
        "Hydra": [_module_text("integrations/hydra_launcher.py")],
        "submitit": [_module_text("integrations/submitit_plugin.py")],
        "Exceptions": _entries(EXCEPTIONS),
        "The operators' API": [
            OPERATORS,
            *_entries(OF_OPERATORS),
            "### Loops\n",
            _module_text("../loops/job_loops.py"),
        ],
    }
    return "\n".join([HEAD, *(line for title, lines in sections.items() for line in (f"## {title}\n", *lines))])


def _entries(entries: tuple[str, ...]) -> Iterator[str]:
    for module, name, *members in map(str.split, entries):
        found = getattr(import_module(module), name)
        yield from (f"### {name}\n", f"`from {module} import {name}`\n")
        if inspect.isfunction(found) or name == "Client":  # users create no other objects themselves
            yield f"`{name}{_parameters(found)}`\n"
        yield _text(found.__doc__)
        for member in [attribute for attribute in vars(found) if attribute[0] != "_"] if members == ["*"] else members:
            method = getattr(found, member)
            yield f"#### {name}.{member}\n"
            if callable(method):
                yield f"`{member}{_parameters(method)}`\n"
            yield _text(method.__doc__)


def _parameters(function: Any) -> str:
    """The signature without ``self`` and without annotations, whose aliases would mean nothing to a reader."""
    parameters = inspect.signature(function).parameters.values()
    return str(
        inspect.Signature(
            [parameter.replace(annotation=parameter.empty) for parameter in parameters if parameter.name != "self"]
        )
    )


def _module_text(file: str, *, skip: int = 1) -> str:
    """A module's docstring, without the first paragraph, which is for contributors. The module is not imported,
    because a plugin needs its library."""
    docstring = ast.get_docstring(ast.parse((CLIENT / file).read_text(encoding="utf-8"))) or ""
    return _text("\n\n".join(docstring.split("\n\n")[skip:]))


def _text(docstring: str | None) -> str:
    assert docstring, "every documented name needs a docstring"
    return plain(inspect.cleandoc(docstring).replace("``", "`")) + "\n"
