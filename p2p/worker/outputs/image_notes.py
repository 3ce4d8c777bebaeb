"""The warning about the image of a finished attempt: what was not applied, and which files were lost. Blocks."""

from __future__ import annotations

import json
import os
import posixpath
from contextlib import suppress

from coordination import job_warnings
from coordination.job_warnings import JobWarning
from coordination.jobs.values.image_paths import follows_docker
from coordination.jobs.values.output_paths import normalize
from p2p.job_folder.folder_scan import walk
from p2p.job_folder.small_files import read_end
from p2p.runner.containers import unkept
from p2p.snapshots.names import is_weights
from p2p.worker.attempt.local_job import LocalJob
from p2p.worker.confinement.site import TMP
from p2p.worker.outputs.outside_search import is_scratch, is_temporary
from p2p.worker.outputs.undeclared import rest_is_scratch

LARGE_BYTES = 5_000_000  # in the plain mode of `submit`, only weights and files of this size cause a warning
MOST_BYTES = 1 << 20


def warnings(job: LocalJob, *, has_failed: bool) -> list[JobWarning]:
    """`has_failed`: the program or its setup has failed, and not its node."""
    notes = [job.image_remarks.note, job.image_remarks.hint if has_failed else ""]
    with suppress(ValueError, TypeError, KeyError, AttributeError):  # the job can write anything there
        found = json.loads(read_end(job.folder / unkept.FILE, MOST_BYTES))
        if not rest_is_scratch(job, owes_outputs=job.outcome.owes_outputs):
            notes += [_lost(job, found["lost"]), _rescued(job, found["rescued"])]
    text = ". ".join(filter(None, notes))
    return [job_warnings.IMAGE(text)] if text else []


def copied_files(job: LocalJob) -> dict[str, int]:
    """The sizes of the files that were saved from the container and may be results, by their paths there, the largest
    first. Call it on the job's behalf."""
    top = job.folder / unkept.COPIES
    if top.is_symlink():
        return {}
    found = walk(top, skips=lambda path, name: False, is_foreign=lambda path, names: False)
    sizes = {f"/{os.fsdecode(path)}": stamp.size for path, stamp, _ in found if stamp.is_file}
    return {
        path: sizes[path] for path in sorted(sizes, key=lambda path: -sizes[path]) if _matters(job, path, sizes[path])
    }


def _lost(job: LocalJob, sizes: dict[str, int]) -> str:
    paths = [path for path, size in sizes.items() if _matters(job, path, size)]
    return (
        f"files outside its outputs were deleted with the container: {named_with_advice(job, paths)}" if paths else ""
    )


def named_with_advice(job: LocalJob, paths: list[str]) -> str:
    """Names files of the container, and says how a job can keep them."""
    is_docker = follows_docker(job.spec.image_mode)
    folder, spelling = _folder(paths[0]), job.spec.spelling
    options = [] if is_docker else [spelling.option("--image-mode", "docker")]
    advice = spelling.give("submit with", *options, spelling.option("--output", folder))
    advice = advice if folder else "write to another directory"
    if job.spec.is_like_shell:  # an absolute output would replace the output "."
        advice = (
            f"write them in the working directory, or {advice}" if folder else "write them in the working directory"
        )
    return f"{_named(paths)} (to keep such files, {advice})"


def _matters(job: LocalJob, path: str, size: int) -> bool:
    is_docker = follows_docker(job.spec.image_mode)
    if job.spec.is_like_shell and (not is_docker or path.startswith(f"{TMP}/")):
        return size > 0 and not is_scratch(path) and not is_temporary(path)
    return is_docker or size >= LARGE_BYTES or is_weights(os.fsencode(path))


def _rescued(job: LocalJob, sizes: dict[str, int]) -> str:
    if not sizes:
        return ""
    folder = _folder(next(iter(sizes)))
    advice = f" (to protect such files, {job.spec.spelling.use('submit with', '--output', folder)})" if folder else ""
    return f"no snapshot covered {_named([*sizes])}, which reached the working directory only at the exit{advice}"


def _folder(path: str) -> str:
    """The directory of this file, if it can be an output."""
    with suppress(ValueError):
        folder = normalize(posixpath.dirname(path), in_container=True)
        return folder[:200] * folder.isprintable()
    return ""


def _named(paths: list[str]) -> str:
    return job_warnings.first_of([repr(path[:200]) for path in paths])
