"""A launcher of Hydra: ``python train.py -m hydra/launcher=p2p lr=0.1,0.03`` runs each combination as a job.

The program imports this module, which makes the launcher known: Hydra takes launchers from the package
``hydra_plugins`` only, and there it is put. What a run has written into its output folder comes home, into the folder
of the sweep.
"""

from __future__ import annotations

import logging
import os
import sys
from collections.abc import Sequence
from dataclasses import dataclass, field
from functools import partial
from importlib import import_module
from pathlib import Path
from types import ModuleType
from typing import Any

from hydra.core.config_store import ConfigStore
from hydra.core.plugins import Plugins
from hydra.core.singleton import Singleton
from hydra.core.utils import JobReturn, configure_log, run_job, setup_globals
from hydra.plugins.launcher import Launcher
from omegaconf import open_dict

from p2p.client.client import Client

log = logging.getLogger(__name__)

MODULE = "hydra_plugins.p2p"


@dataclass
class Settings:
    """``hydra.launcher.fields.gpus=1``: the fields of the jobs. `url`: of a node, if it is not on this machine."""

    _target_: str = f"{MODULE}.P2PLauncher"
    url: str | None = None
    working_dir: str | None = "."
    fields: dict[str, Any] = field(default_factory=dict)


class P2PLauncher(Launcher):  # type: ignore[misc]
    """See `hydra.plugins.launcher.Launcher`."""

    __module__ = MODULE

    def __init__(self, url: str | None, working_dir: str | None, fields: dict[str, Any]) -> None:
        self._client = Client(url, working_dir=working_dir, **dict(fields))

    def setup(self, *, hydra_context: Any, task_function: Any, config: Any) -> None:
        self._context, self._task, self._config = hydra_context, task_function, config

    def launch(self, job_overrides: Sequence[Sequence[str]], initial_job_idx: int) -> Sequence[JobReturn]:
        setup_globals()
        configure_log(self._config.hydra.hydra_logging, self._config.hydra.verbose)
        configs = []
        for number, overrides in enumerate(job_overrides, initial_job_idx):
            config = self._context.config_loader.load_sweep_config(self._config, list(overrides))
            with open_dict(config):
                config.hydra.job.id = config.hydra.job.num = number
            configs.append(config)
        run = partial(_run, self._context, self._task, Singleton.get_state())
        mapped = self._client.map(run, configs, calls_per_job=1)
        log.info("%d jobs: %s", len(configs), mapped.id)
        self._client.wait(mapped)
        for call in mapped.calls:  # as with Hydra's own launcher, a run replaces the files of an earlier sweep
            self._client.fetch(call.job, Path(str(self._config.hydra.sweep.dir)), overwrite=True)
        return mapped.result()


def _run(context: Any, task: Any, state: Any, config: Any) -> JobReturn:
    """Runs in the job."""
    Singleton.set_state(state)
    setup_globals()
    with open_dict(config):
        config.hydra.sweep.dir = os.environ["P2P_OUTPUT_DIR"]
    return run_job(
        hydra_context=context,
        task_function=task,
        config=config,
        job_dir_key="hydra.sweep.dir",
        job_subdir_key="hydra.sweep.subdir",
    )


ConfigStore.instance().store(group="hydra/launcher", name="p2p", node=Settings, provider="p2p")


def _register() -> None:
    """For a program that has imported this module by its own name."""
    package, _, name = MODULE.partition(".")
    try:
        plugins = import_module(package)  # of other people, if there are any
    except ImportError:
        plugins = sys.modules[package] = ModuleType(package)
        plugins.__path__ = []
    sys.modules[MODULE] = sys.modules[__name__]
    setattr(plugins, name, sys.modules[__name__])
    Plugins.instance().register(P2PLauncher)


_register()
