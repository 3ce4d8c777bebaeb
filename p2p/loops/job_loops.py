"""The documented import path of the worker (`worker_pull`) and the reaper (`job_reaper`)."""

from __future__ import annotations

from p2p.loops.job_reaper import JobReaperConfig, JobReaperLoop
from p2p.loops.worker_pull import WorkerPullLoop

__all__ = ["JobReaperConfig", "JobReaperLoop", "WorkerPullLoop"]
