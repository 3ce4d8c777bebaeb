"""How much memory a job may use."""

from __future__ import annotations

from typing import Any

import pytest

from config.settings import WorkerSettings
from coordination.scheduling.fit import with_defaults
from p2p.worker.launch.start_specs import memory_limit_mb


@pytest.mark.parametrize(
    ("asked", "settings", "limit"),
    [
        (0, {}, 0),
        (100, {}, 100),
        (100, {"memory_headroom": 1.5}, 150),
        (1, {"memory_headroom": 1.1}, 2),
        (100, {"memory_policy": "warn"}, 100),
        (100, {"memory_policy": "off"}, 0),
        (0, {"memory_headroom": 2}, 0),
    ],
)
def test_limit_is_the_request_times_the_headroom(asked: int, settings: dict[str, Any], limit: int) -> None:
    assert memory_limit_mb(with_defaults({"memory_mb": asked}), WorkerSettings(**settings)) == limit


@pytest.mark.parametrize(("asked", "limit"), [(200, 264), (0, 0)])
def test_the_limit_of_a_slurm_job_leaves_room_for_its_runtime(asked: int, limit: int) -> None:
    assert memory_limit_mb(with_defaults({"memory_mb": asked}), WorkerSettings(), is_batch=True) == limit
