"""Shows a running build in the stderr of a job that waits for it. Blocks."""

from __future__ import annotations

import os
import threading
from contextlib import suppress
from pathlib import Path

from p2p.runner.linux.posix_spawn import LOG_FLAGS
from p2p.runner.logs import StreamCap
from p2p.runner.stream import Stream, gap_notice
from p2p.system.job_user import acting
from p2p.worker.local_job import LocalJob


class LiveLog:
    def __init__(self, job: LocalJob, cap_bytes: int) -> None:
        self._job, self._stderr = job, str(job.folder / "stderr")
        self._cap, self._offset, self._lock = StreamCap(self._stderr, cap_bytes), 0, threading.Lock()

    def copy_from(self, log: Path) -> None:
        """Appends what is new in `log`. A full disk is left for the build to report."""
        with self._lock, suppress(OSError):
            source = Stream(str(log))
            kept = source.look()
            for offset, chunk in source.chunks(max(self._offset, kept.start), kept.size):
                gap = offset - self._offset
                self._append(gap_notice(gap) + chunk if gap else chunk)
                self._offset = offset + len(chunk)

    def _append(self, data: bytes) -> None:
        self._job.make_folder()
        with acting(self._job.user):
            with os.fdopen(os.open(self._stderr, LOG_FLAGS | os.O_NONBLOCK, 0o666), "ab") as file:
                file.write(data)
            self._cap.enforce()
