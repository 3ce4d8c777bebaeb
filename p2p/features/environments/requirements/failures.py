"""Explains a failed installation by the lines of the requirements file, and says whether pip may still succeed."""

from __future__ import annotations

import os
import re
from collections.abc import Collection
from pathlib import Path

from p2p.features.environments.requirements.plan import RequirementsPlan
from p2p.system.packages import local_lines, pip_config
from p2p.system.packages.requirement_files import RequirementLine, normalized

MOST_NAMED = 5
_UNAVAILABLE = re.compile(r"No solution found|No matching distribution|ResolutionImpossible")
_UNKNOWN = re.compile(r"was not found in the package registry|there is no version of")  # for any Python
_LENIENCY = re.compile(r"invalid|inconsistent|pre-?release|not be parsed", re.IGNORECASE)  # where pip is less strict
_NETWORK = re.compile(r"tcp connect error|dns error|tunnel error|operation timed out|HTTP status server error")
_NO_LOGIN = re.compile(r"401 Unauthorized|403 Forbidden|401 Error|User for \S+:")
_BLAMED = re.compile(
    r"(?:you require \S+ and|distribution found for|The user requested|Failed building wheel for|"
    r"Failed to (?:download and build|download|build)|was included because) [`']?([\w.-]+)"
)


def may_suit_pip(output: str) -> bool:
    """Whether to try pip after uv has failed with this output.

    pip may search for hours where uv has proved that there is no solution. It would also skip an index that is failing
    at the moment, and take a package of the same name from another."""
    text = " ".join(output.split())
    return not _NETWORK.search(text) and (not _UNAVAILABLE.search(text) or _LENIENCY.search(text) is not None)


def missing_paths(plan: RequirementsPlan) -> list[str]:
    """Explains the lines that no tool can install. Blocks."""
    found = []
    for line in plan.lines:
        if line.path and ";" not in line.value and (line.option or not line.is_constraint):
            place = Path("" if line.option else plan.folder, os.path.expanduser(line.path))  # noqa: PTH111
            if not os.path.lexists(place):
                found.append(f"{line}: {local_lines.about_missing(line.path)}")
    return found


def caveats_of(plan: RequirementsPlan, variables: Collection[str]) -> dict[RequirementLine, str]:
    has_index = any(line.option in pip_config.SOURCES for line in plan.lines)
    return {line: text for line in plan.lines if (text := local_lines.about(line, variables, has_index=has_index))}


def explain(plan: RequirementsPlan, output: str, python: str, variables: Collection[str]) -> list[str]:
    """The lines that the tool has blamed, and then others that are likely to fail next."""
    text, known = " ".join(output.split()), caveats_of(plan, variables)
    names = {*_BLAMED.findall(text), *re.findall(r"you require ([\w.-]+)", text)}
    if "subprocess-exited-with-error" in text and not names:
        names = {*re.findall(r"(?:Collecting|Obtaining) ([\w.-]+)", text)[-1:]}
    blamed = [line for line in plan.lines if line.name in {normalized(name.rstrip(".")) for name in names}]
    blamed.sort(key=lambda line: line.is_constraint)
    cause = _cause(plan, text, python)
    found = [f"{line}: {known.get(line) or cause or 'it could not be installed'}" for line in blamed]
    others = [f"{line}: {caveat}" for line, caveat in known.items() if line not in blamed]
    return (found or ([cause] if cause else [])) + others


def _cause(plan: RequirementsPlan, text: str, python: str) -> str | None:
    sources = pip_config.shown(plan.sources) or "no index"
    if module := re.search(r"No module named '([\w.]+)'", text):
        return (
            f"building a package needs the module {module[1]}, which it does not declare; move the package to "
            "--setup 'uv pip install --no-build-isolation PACKAGE', and list what it needs in the file"
        )
    if _NO_LOGIN.search(text):
        return f"an index rejected the login ({sources}); pass its URL with the login as a --secret"
    if _NETWORK.search(text):
        return f"this node could not download from an index ({sources})"
    if _UNAVAILABLE.search(text) or re.search(r"Failed (to build|to download and build|building)", text):
        what = "no version fits" if _UNAVAILABLE.search(text) else "building from source failed"
        hint = " (.python-version selects another Python)" * (not _UNKNOWN.search(text))
        return f"{what}, with Python {python} and packages from {sources}{hint}"
    return None


def shortened(causes: list[str]) -> list[str]:
    more = [f"and {len(causes) - MOST_NAMED} more lines"] * (len(causes) > MOST_NAMED)
    return causes[:MOST_NAMED] + more
