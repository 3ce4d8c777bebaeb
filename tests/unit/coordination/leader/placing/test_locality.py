"""Jobs prefer the nodes that have their environment or URL inputs, and do not wait for them."""

from __future__ import annotations

from coordination.jobs.lane import environment_tag, url_tag
from coordination.leader.files.cached_trees import CacheReport, ListedCacheEntry
from coordination.leader.files.holders import FileHolders
from coordination.leader.submitting.submission import MOST_TAGGED
from coordination.scheduling.candidates import Candidates
from coordination.scheduling.fit import Offer, PlannedNode, need_of
from coordination.scheduling.scoring import RoomScoring
from tests.unit.coordination.leader.submitting.test_submission import one, submit

ROOT, URL = "a" * 64, "https://data.example/x"


def test_sweep_fills_the_nodes_with_most_of_its_files_first_and_then_the_others():
    body = {"command": ["uv", "run", "x.py"], "working_dir": ROOT, "inputs": {"data": URL}}
    need, holders, candidates = need_of(one(**body).requires), FileHolders(), Candidates(RoomScoring())
    candidates.has_files = holders.is_on
    for name, tags in {
        "a": (),
        "b": (url_tag(URL),),
        "c": (
            url_tag(URL),
            environment_tag(*map(body.get, ("working_dir", "command", "environment", "setup", "user"))),
        ),
    }.items():
        holders.cached.report(CacheReport(name, True, (ListedCacheEntry("id", tags),), ()))
        candidates.put(PlannedNode.of(Offer(node=name, cpus=2)))
        candidates.set_open(name, True)
    chosen = ""
    while (best := candidates.best(need)) is not None:
        candidates.take(need, best.name, ())
        chosen += best.name
    assert chosen == "ccbbaa"


def test_only_jobs_with_an_environment_or_a_url_have_tags():
    jobs = submit(*({"command": command, "working_dir": ROOT} for command in (["ls"], ["uv", "run", "x"], ["ls"])))
    assert [len(need_of(job.requires).files) for job in jobs] == [0, 1, 0]


def test_batch_with_a_url_for_each_job_has_a_limited_number_of_lanes():
    jobs = submit(*({"command": ["true"], "inputs": {"data": f"{URL}{n}"}} for n in range(2 * MOST_TAGGED)))
    assert len({job.requires for job in jobs}) == MOST_TAGGED + 1
