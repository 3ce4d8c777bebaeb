"""Decides whether a job may use the result of an earlier build.

The *key* covers what is known before a build. The *note* that is stored with a result lists what the build turned out
to depend on, with a digest of those things. A job may use the result if it has the same key and gets the same digest.
"""

from __future__ import annotations

import os
import re
import zlib
from collections.abc import Callable

import msgpack

from coordination.jobs import sealing
from coordination.jobs.cache_keys import TRACE_VARIABLE
from coordination.jobs.limits import INPUT_MODE
from p2p.features.containers.launch import image_of
from p2p.features.environments import gpu_target, host, installers, result
from p2p.features.environments.build import Built
from p2p.features.environments.host import Python
from p2p.features.environments.project import Project, Reads, digest
from p2p.features.environments.recipes import Recipe, Tool
from p2p.filestore.tree_cache import MAX_NOTE_BYTES, Cached
from p2p.worker.attempt.local_job import LocalJob

_PINNED_PATCH = re.compile(r"^(?:requires-python\s*=.*|[a-z-]*@?)\d+\.\d+\.\d+", re.MULTILINE)
_NEEDS_QUOTES = re.compile(r"[^\w/.+-]")


class EnvironmentReuse:
    """For one job and one recipe. Creating it blocks. `base` identifies what the recipe builds upon, `target` is the
    job's `gpu_target`, and `find_python` is `Pythons.find` for the job."""

    def __init__(
        self,
        job: LocalJob,
        recipe: Recipe,
        project: Project,
        base: str,
        target: str,
        find_python: Callable[[Python, bool], Python | None] = lambda wanted, exact: None,
    ) -> None:
        self._project, self._find_python, self._width = project, find_python, len(os.fsencode(job.work))
        self.target = target
        spec, names = job.spec, list(map(os.fsdecode, recipe.defined_by))
        values = {name: text for name, text in spec.env.items() if name not in (TRACE_VARIABLE, INPUT_MODE)}
        if job.secrets is not None:
            named = sealing.named_secrets(spec.secrets)
            values |= {name: f"secret {secret} {job.secrets.version}" for name, secret in named.items()}
        values |= {f"./{path}": content for path, content in spec.env_files.items()}  # a build may load their variables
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
        self.identity = digest(self.key, project.digest_of(None), self.variables, target)

    def _digest(self, built: Built) -> str:
        """Digests are stored, so that of a result without a target must stay the same."""
        parts = [self._project.digest_of(built.reads), built.ran_code and (self.variables, host.toolchain())]
        if built.target not in ("", gpu_target.ANY):
            parts.append(built.target)
        return digest(*parts)

    def cached(self, root: str, built: Built) -> Cached:
        """A build that has read too many files to list depends on all."""
        note = _encode(built, self._digest(built))
        if len(note) > MAX_NOTE_BYTES:
            built = built._replace(reads=None)
            note = _encode(built, self._digest(built))
        return Cached(root, note)

    def adopted(self, cached: Cached) -> Cached:
        """An entry that this job accepts, for a result that was built for another project."""
        return self.cached(cached.root, built_of(cached))

    def accepts(self, cached: Cached) -> bool:
        """A job without GPUs runs no kernels, so any target suits it. Blocks."""
        built, expected = _decode(cached.note)
        if self.target and built.target not in (self.target, gpu_target.ANY):
            return False
        if self._digest(built) != expected or built.width < self._width:
            return False
        return built.python is None or self._find_python(built.python, self._is_exact) is not None

    def python_for(self, built: Built) -> Python | None:
        """This host's interpreter for a result that the job has accepted or built. Blocks."""
        if built.python is None:
            return None
        return self._find_python(built.python, self._is_exact) or built.python


def built_of(cached: Cached) -> Built:
    return _decode(cached.note)[0]


def _encode(built: Built, expected: str) -> bytes:
    """A note has exactly five fields. The second is false if no code ran, and otherwise the target or True."""
    fields = (built.reads, built.ran_code and (built.target or True), expected, built.python, built.width)
    return zlib.compress(msgpack.packb(fields, unicode_errors="surrogateescape"))


def _decode(note: bytes) -> tuple[Built, str]:
    reads, ran_code, expected, python, width = msgpack.unpackb(zlib.decompress(note), unicode_errors="surrogateescape")
    target = "" if ran_code is True else ran_code or gpu_target.ANY
    return Built(reads and Reads(*reads), bool(ran_code), python and Python(*python), width, target), expected
