"""Finds the two ways in which uv's result for a plain file can differ from pip's. Blocks.

uv ignores upper bounds on Python's version. And where the newest versions conflict, the tools go back on different
packages: for ``numpy`` and ``umap-learn``, uv has chosen a numba that was years old (astral-sh/uv#12060).
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Mapping, Sequence
from contextlib import suppress
from itertools import takewhile
from pathlib import Path
from typing import NamedTuple

from p2p.features.environments.requirements.plan import RequirementsPlan
from p2p.features.environments.requirements.tools import Tools
from p2p.system.packages.requirement_files import RequirementLine, normalized

MOST_TRIED = 10  # packages, each with a resolution of its own
_PIN = re.compile(r"^([\w.-]+)==(\S+)", re.MULTILINE)


class _Package(NamedTuple):
    version: str
    python: str  # the versions that it requires
    needs: list[str]
    is_from_index: bool


def difference(plan: RequirementsPlan, tools: Tools) -> str | None:
    """Describes a package that pip may not have chosen."""
    packages = dict(map(_package, tools.venv.glob("lib/*/site-packages/*.dist-info")))
    python = _release(tools.python_version)
    for name, package in packages.items():
        if _is_too_new(python, package.python):
            return f"uv chose {name} {package.version}, which requires Python {package.python}"
    return None if "--no-deps" in tools.switches() else _held_back(packages, plan, tools)


def _is_too_new(python: tuple[int, ...], required: str) -> bool:
    for operator, text, star in re.findall(r"(<=?|==|~=)\s*(\d+(?:\.\d+)*)(\.\*)?", required):
        limit = _release(text)
        length = len(limit) - (operator == "~=") if star or operator == "~=" else len(python)
        own, highest = python[:length], (*limit, 0, 0)[:length]
        if own > highest or (own == highest and operator == "<"):
            return True
    return False


def _held_back(packages: Mapping[str, _Package], plan: RequirementsPlan, tools: Tools) -> str | None:
    """uv has made a choice if a package is older than its dependents allow, and a solution with a newer one exists."""
    needs = [text for package in packages.values() for text in package.needs]
    of_extras = {text for text in needs if "extra" in text.partition(";")[2]}
    # Which extras are in use is not recorded, so the packages that they may limit cannot be judged.
    exempt = {_name(text) for text in of_extras if re.search(r"[<~!]|==", text.partition(";")[0])}
    compared = {name for name, package in packages.items() if package.is_from_index} - exempt
    lines = [line for line in plan.lines if line.option or line.name in compared]
    limits = [text for text in needs if text not in of_extras and _name(text) in compared]
    newest = _resolve(tools, lines, limits, "--no-deps", "--offline")
    older = [name for name in newest if name in compared and _release(packages[name].version) < _release(newest[name])]
    for name in older[:MOST_TRIED]:
        if other := _resolve(tools, plan.lines, [f"{name}>{packages[name].version.partition('+')[0]}"]).get(name):
            return f"uv chose {name} {packages[name].version} instead of {other} to resolve a conflict"
    return None


def _resolve(tools: Tools, lines: Sequence[RequirementLine], more: Sequence[str], *options: str) -> dict[str, str]:
    """The versions by name. Empty if there is no solution."""
    *constraints, _, file = tools.files(lines, more)
    switches = [switch for switch in tools.switches() if switch != "--require-hashes"]
    code, output = tools.uv("compile", "--no-header", "--no-annotate", *options, *switches, *constraints, file)
    return {} if code else dict(_PIN.findall(output))


def _name(requirement: str) -> str:
    return normalized(re.split(r"[^\w.-]", requirement)[0])


def _release(version: str) -> tuple[int, ...]:
    return tuple(map(int, re.findall(r"\d+", re.split(r"[^\d.]", version)[0])))


def _package(info: Path) -> tuple[str, _Package]:
    """Reads only the headers, since the description that follows them may be long."""
    fields = defaultdict[str, list[str]](list)
    with suppress(OSError), (info / "METADATA").open(encoding="utf-8", errors="replace") as file:
        for line in takewhile("\n".__ne__, file):
            key, _, value = line.partition(":")
            fields[key].append(value.strip())
    name, _, version = info.stem.partition("-")
    is_from_index = not (info / "direct_url.json").exists()
    return normalized(name), _Package(
        version, ",".join(fields["Requires-Python"]), fields["Requires-Dist"], is_from_index
    )
