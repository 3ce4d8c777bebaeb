"""Runs each configuration of a Hydra multirun as a job. `hydra_plugins.p2p` declares the launcher to Hydra.

With ``hydra/launcher=p2p``, ``get_original_cwd()``, ``to_absolute_path()`` and ``${hydra:runtime.cwd}`` refer to the
job's copy of your directory, or to your own path if that directory was not uploaded.

A run's output directory starts empty, inside ``$P2P_OUTPUT_DIR``. It is downloaded into ``hydra.sweep.dir`` when the
batch has finished, and replaces files of the same name. ``hydra.sweep.subdir`` must therefore stay inside
``hydra.sweep.dir``. The files that a run writes in its working directory come back as an executor's do.

With ``shared_filesystem=true``, all these paths are those of Hydra's basic launcher, and a second sweep sees the files
of the first.
"""

from __future__ import annotations

import logging
import os
import sys
from collections.abc import Sequence
from functools import partial
from pathlib import Path, PurePosixPath
from typing import Any

import cloudpickle
from hydra.core.hydra_config import HydraConfig
from hydra.core.singleton import Singleton
from hydra.core.utils import JobReturn, JobStatus, configure_log, run_job, setup_globals
from omegaconf import OmegaConf, open_dict, read_write

from p2p.client.call_files import STASH
from p2p.client.calls import Function, PackedCall, dumps
from p2p.client.client import Client
from p2p.client.fetching import IncompleteFetch

log = logging.getLogger(__name__)
cloudpickle.register_pickle_by_value(sys.modules[__name__])  # the job's Python needs Hydra, but not this project


class Sweep:
    """A multirun. The keyword arguments are the settings under ``hydra.launcher``."""

    def __init__(
        self, context: Any, task: Any, config: Any, *, url: Any, working_dir: Any, shared_filesystem: bool, fields: Any
    ) -> None:
        given = {"name": config.hydra.job.name, **OmegaConf.to_container(fields, resolve=True)}
        fields = {  # Hydra parses the 4 in env.THREADS=4 as a number, and null removes a configured field
            name: {key: str(item) for key, item in value.items()} if isinstance(value, dict) else value
            for name, value in given.items()
            if value is not None
        }
        self._client = Client(url, working_dir=working_dir, **fields)
        self._context, self._task, self._config, self._shared = context, task, config, shared_filesystem
        self._uploaded = working_dir is not None and Path.cwd().is_relative_to(Path(working_dir).expanduser().resolve())

    def launch(self, job_overrides: Sequence[Sequence[str]], first_number: int) -> list[JobReturn]:
        """Runs one batch and waits for it. A failed run is returned, and the sweeper decides whether to continue."""
        setup_globals()
        configure_log(self._config.hydra.hydra_logging, self._config.hydra.verbose)
        configs = []
        for number, overrides in enumerate(job_overrides, first_number):
            config = self._context.config_loader.load_sweep_config(self._config, list(overrides))
            with open_dict(config):
                config.hydra.job.id = config.hydra.job.num = number
            configs.append(config)
        state = Singleton.get_state()
        function = partial(run, self._context, self._task, state, uploaded=self._uploaded, shared=self._shared)
        pickled = Function.of(function)
        calls = [PackedCall(pickled, [dumps(config)], {}) for config in configs]
        if not calls:
            return []
        mapped = self._client.send_calls(calls, {}, calls_per_job=1, returns_files=not self._shared)
        log.info("%d jobs: %s", len(configs), mapped.id)
        self._client.wait(mapped)
        return [self._collect(call, config) for call, config in zip(mapped.calls, configs, strict=True)]

    def _collect(self, call: Any, config: Any) -> JobReturn:
        """Downloads the files of a finished run, and returns its result with local paths."""
        sweep_dir = str(config.hydra.sweep.dir)
        error = call.exception()
        if not self._shared:
            try:
                self._client.fetch(call.job, sweep_dir, exclude=[f"/{STASH}"] * call.has_stash, overwrite=True)
            except IncompleteFetch as incomplete:  # it fails this run alone, whose own error says more
                error = error or incomplete
            if error is None and call.has_stash:  # those files have come back, so all of its outputs are here
                self._client.connection.notify("/retention/fetched", {"ids": [call.job]})
        if error is not None:
            log.error("#%d failed (job %s): %r", config.hydra.job.num, call.job, error)
            return JobReturn(
                overrides=list(config.hydra.overrides.task),
                cfg=OmegaConf.masked_copy(config, [key for key in config if key != "hydra"]),
                hydra_cfg=OmegaConf.masked_copy(config, "hydra"),
                task_name=config.hydra.job.name,
                status=JobStatus.FAILED,
                _return_value=error,
            )
        result = call.result()
        if not self._shared:
            with read_write(result.hydra_cfg.hydra) as hydra:
                remote = PurePosixPath(hydra.runtime.output_dir)
                local = Path(sweep_dir, remote.relative_to(hydra.sweep.dir))
                result.working_dir = str(local if PurePosixPath(result.working_dir) == remote else Path.cwd())
                hydra.sweep.dir, hydra.runtime.cwd = sweep_dir, config.hydra.runtime.cwd
                hydra.runtime.output_dir = str(local.absolute())
        return result


def run(context: Any, task: Any, state: Any, config: Any, *, uploaded: bool = False, shared: bool = False) -> JobReturn:
    """Runs one configuration in a job, and raises the task's exception so that the job fails.

    `uploaded`: the job starts in a copy of the caller's directory. `shared`: the node has that directory itself."""
    Singleton.set_state(state)
    setup_globals()
    if shared:
        os.chdir(config.hydra.runtime.cwd)
    else:
        config.hydra.sweep.dir = os.environ["P2P_OUTPUT_DIR"]
        if uploaded:
            config.hydra.runtime.cwd = str(Path.cwd())
        HydraConfig.instance().set_config(config)  # for interpolations in the next line
        subdir = os.path.normpath(str(config.hydra.sweep.subdir))
        if subdir.split("/")[0] in ("", ".."):
            raise ValueError(f"hydra.sweep.subdir must be inside hydra.sweep.dir, or its files are lost: {subdir}")
    result = run_job(task, config, "hydra.sweep.dir", "hydra.sweep.subdir", hydra_context=context)
    _ = result.return_value  # raises if the task did
    return result
