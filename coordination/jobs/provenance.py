"""What a job records about its origin, for `p2pctl rerun` and `p2pctl jobs diff`. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any, Final

if TYPE_CHECKING:
    from coordination.jobs.job import JobSpec

INDIRECT: Final = "indirect"  # in a job's spec: another job or a schedule submitted it, so `last` skips it
DEFINITION_VERSION: Final = "definition_version"  # in a job's spec: the applied jobs.yaml that has shaped it
TEMPLATE: Final = "template"  # in a job's spec: the fields that `params` have changed, as they were submitted
TEXTS: Final = "texts"  # in `TEMPLATE`: the `name`, and those variables of `env`, that params have changed


def template_of(spec: JobSpec, values: Mapping[str, Any]) -> dict[str, Any]:
    """The value of `TEMPLATE`. `values` has the job's fields with its params filled in."""
    if not spec.params:
        return {}
    given = {"command": spec.command, "outputs": spec.outputs, "resume_with": spec.resume_with}
    return {name: value for name, value in given.items() if value and value != values[name]}


def texts_of(given: Mapping[str, Any], values: Mapping[str, Any]) -> dict[str, Any]:
    """The part `TEXTS` of a template. `given` has the `env` and the `name` before they were filled in."""
    env = {variable: text for variable, text in given["env"].items() if text != values["env"][variable]}
    texts = ({"env": env} if env else {}) | ({"name": given["name"]} if given["name"] != values["name"] else {})
    return {TEXTS: texts} if texts else {}


def variables(git: Mapping[str, Any]) -> dict[str, str]:
    """The environment variables for the field `git`. An unknown value has none."""
    return {
        f"P2P_GIT_{name.upper()}": str(int(value)) if isinstance(value, bool) else value
        for name in ("commit", "branch", "dirty")
        if (value := git.get(name)) is not None
    }


def in_words(git: Mapping[str, Any]) -> str:
    """Such as ``3f9a1c2e77b0 on main, with uncommitted changes``."""
    branch = f"on {git['branch']}" if git.get("branch") else "(detached HEAD)"
    changes = {True: ", with uncommitted changes", False: "", None: ", not checked for changes"}[git.get("dirty")]
    return f"{(git.get('commit') or 'no commit')[:12]} {branch}{changes}"
