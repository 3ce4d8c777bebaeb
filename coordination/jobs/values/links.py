"""The rules for a job's `links`: symbolic links that lead from its working directory to paths on its node. Pure.

The orchestrator never writes through such a link, so nothing else of the job may be placed at one or below it.
"""

from __future__ import annotations

import posixpath
from collections.abc import Collection, Mapping

from coordination.jobs.values.output_paths import contains


def check(links: Mapping[str, str], *, cwd: str | None, inputs: Collection[str], outputs: Collection[str]) -> None:
    """Raises ValueError if a link overlaps another link or an input, or has an output in it. Outputs are relative to
    `cwd`, and the other paths to the top of the working directory."""
    for path, target in links.items():
        if nested := [other for other in links if other != path and contains(path, other)]:
            raise ValueError(f"{nested[0][:80]!r} is inside {path[:80]!r}, which is a link too")
        overlaps = [
            f"the input at {input_path[:80]!r}"
            for input_path in inputs
            if contains(path, input_path) or contains(input_path, path)
        ]
        overlaps += [
            f"the output {output[:80]!r}"
            for output in outputs
            if contains(path, posixpath.normpath(posixpath.join(cwd or ".", output)))
        ]
        if overlaps:
            raise ValueError(
                f"{path[:80]!r} is a link to {target[:200]!r}, so it cannot hold {overlaps[0]}; list the link in "
                ".p2pignore to give the job a real directory there, or use another path"
            )
