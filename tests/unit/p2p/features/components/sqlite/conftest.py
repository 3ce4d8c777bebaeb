from contextlib import ExitStack

import pytest

from tests.unit.p2p.features.components.sqlite.jobs import Job


@pytest.fixture
def source(tmp_path):
    return tmp_path / "source.db"


@pytest.fixture
def copy(tmp_path):
    return tmp_path / "copy ?#%\udcff.db"


@pytest.fixture
def start():
    with ExitStack() as stack:

        def start_job(path, *requests, mode="rwc"):
            job = Job(path, mode)
            stack.callback(job.kill)
            job.run(*requests)
            return job

        yield start_job
