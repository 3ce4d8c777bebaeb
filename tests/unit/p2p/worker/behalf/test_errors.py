"""An error crosses the threads that work on a job's behalf."""

from __future__ import annotations

import threading
import weakref

import pytest

from p2p.runner.confinement import behalf
from p2p.system.reach import Reach
from tests.support.patience import HUNG


class Listing:
    """Stands for the large objects that the frames of a failed snapshot refer to."""


@pytest.mark.parametrize("through", [(), (behalf.by_node,)], ids=["for the job", "by the node"])
def test_frames_of_failed_work_are_freed_without_the_garbage_collector(through):
    is_freed = threading.Event()

    def fail():
        listing = Listing()
        weakref.finalize(listing, is_freed.set)
        raise OSError("a file has changed")

    with pytest.raises(OSError, match="a file has changed"):
        behalf.run(None, Reach(read=(), write=()), *through, fail)
    assert is_freed.wait(HUNG)
