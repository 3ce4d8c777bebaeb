"""The work that three nodes do for a short job with files. ``python -m bench.job_work`` prints it by name."""

import time

import pytest

from bench.job_work.counts import PREFIX, by_kind, work_of_lone_jobs
from tests.support.nodes import ClusterProcesses, overdue

pytestmark = pytest.mark.campaign("variants")

# Lower these when you remove work. Jobs that finish together share most of it, which unit tests cover.
MOST = {"requests": 6, "thread hops": 12, "new threads": 0, "new connections": 0, "fsyncs": 16, "journal entries": 4}


def test_lone_job_with_files_needs_no_more_work_than_before(tmp_path):
    with ClusterProcesses(tmp_path, 3, flags=["--no-populate"]) as cluster:
        for node in cluster.all:
            node.prefix = list(PREFIX)
        cluster.start(voters=3)
        began = time.monotonic()
        for work in work_of_lone_jobs(cluster):
            counts = by_kind(work)
            if all(counts[kind] <= most for kind, most in MOST.items()):
                break
            assert not overdue(began), f"every job has needed this much: {counts}, {work}"
    assert all(counts[kind] for kind, most in MOST.items() if most), f"some work is no longer counted: {counts}"
