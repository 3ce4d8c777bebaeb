"""Decides whether a job may use the result of an earlier build.

The *key* covers what is known before a build. The *note* that is stored with a result lists what the build turned out
to depend on, with a digest of those things. A job may use the result if it has the same key and gets the same digest.
"""

from __future__ import annotations

import os
import re
import zlib
from collections.abc import Callable
from typing import Any

import msgpack

from coordination.jobs.cache_keys import TRACE_VARIABLE
from coordination.jobs.limits import INPUT_MODE
from p2p.features.containers.launch import image_of
from p2p.features.environments import host, installers, result
from p2p.features.environments.build import Built
from p2p.features.environments.host import Python
from p2p.features.environments.project import Project, Reads, digest
from p2p.features.environments.recipes import Recipe, Tool
from p2p.filestore.tree_cache import MAX_NOTE_BYTES, Cached
from p2p.worker.local_job import LocalJob

_PINNED_PATCH = re.compile(r"^(?:requires-python\s*=.*|[a-z-]*@?)\d+\.\d+\.\d+", re.MULTILINE)
_NEEDS_QUOTES = re.compile(r"[^\w/.+-]")


class Reuse:
    """For one job and one recipe. Creating it blocks. `base` identifies what the recipe builds upon, and `find_python`
    is `Pythons.find` for the job."""

    def __init__(
        self,
        job: LocalJob,
        recipe: Recipe,
        project: Project,
        base: str,
        find_python: Callable[[Python, bool], Python | None] = lambda wanted, exact: None,
    ) -> None:
        self._project, self._find_python, self._width = project, find_python, len(os.fsencode(job.work))
        spec, names = job.spec, list(map(os.fsdecode, recipe.defined_by))
        values = {name: text for name, text in spec.env.items() if name not in (TRACE_VARIABLE, INPUT_MODE)}
        if job.secrets is not None:
            values |= {name: f"secret {secret} {job.secrets.version}" for name, secret in spec.secrets.items()}
        self.variables = digest(sorted(values.items()))
        self._is_exact = False
        if recipe.tool is Tool.UV:
            definition = "\n".join([recipe.script, *(project.text(name) for name in names if "uv.lock" not in name)])
            values = {name: text for name, text in values.items() if installers.reads_variable(name, definition)}
            self._is_exact = _PINNED_PATCH.search(definition) is not None or "--python " in recipe.script
        by_gpu = recipe.tool is Tool.CONDA or "UV_TORCH_BACKEND" in values or "UV_TORCH_BACKEND" in os.environ
        jobs = str(job.folder.parent)
        self.key = digest(
            result.VERSION,
            (recipe.script, recipe.cwd, recipe.outline, project.digest_of(Reads(recipe.defined_by)), base),
            (sorted(values.items()), sorted(spec.links.items())),
            (spec.user, job.user.uid if job.user is not None and recipe.tool is Tool.SHELL else None),
            (image := image_of(job)) and image.key,
            (host.system(), by_gpu and host.cuda_driver(), jobs if _NEEDS_QUOTES.search(jobs) else ""),
            *["confined"] * spec.confined,  # the keys of other jobs stay as they were
        )
        # Jobs for which this is equal would run exactly the same build.
        self.identity = digest(self.key, self._digest(None, ran_code=True))

    def _digest(self, reads: Reads | None, *, ran_code: bool) -> str:
        return digest(self._project.digest_of(reads), ran_code and (self.variables, host.toolchain()))

    def cached(self, built: Built) -> Cached:
        """A build that has read too many files to list depends on all."""
        for reads in (built.reads, None):
            fields = (reads, built.ran_code, self._digest(reads, ran_code=built.ran_code), built.python, built.width)
            note = zlib.compress(msgpack.packb(fields, unicode_errors="surrogateescape"))
            if len(note) <= MAX_NOTE_BYTES:
                break
        return Cached(built.root, note)

    def adopted(self, cached: Cached) -> Cached:
        """An entry that this job accepts, for a result that was built for another project."""
        reads, ran_code, _, python, width = _fields(cached)
        return self.cached(Built(cached.root, reads and Reads(*reads), ran_code, python and Python(*python), width))

    def accepts(self, cached: Cached) -> bool:
        """Blocks."""
        reads, ran_code, expected, python, width = _fields(cached)
        is_current = self._digest(reads and Reads(*reads), ran_code=ran_code) == expected
        return is_current and width >= self._width and (python is None or self.python_for(cached) is not None)

    def python_for(self, cached: Cached, *, own: bool = False) -> Python | None:
        """This host's interpreter for a result. `own` allows one that was unknown before the build. Blocks."""
        wanted = _fields(cached)[3]
        if wanted is None:
            return None
        return self._find_python(Python(*wanted), self._is_exact) or (Python(*wanted) if own else None)


def _fields(cached: Cached) -> Any:
    return msgpack.unpackb(zlib.decompress(cached.note), unicode_errors="surrogateescape")
