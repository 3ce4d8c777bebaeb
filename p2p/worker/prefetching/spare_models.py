"""Copies a running job's ``hf://`` inputs from the only node that has them, so that they outlive that node.

It never contacts the hub. A prefetch has no secrets, so it does not find what was downloaded with a job's own token.
"""

from __future__ import annotations

import os

from config.urls import is_of_hub
from coordination.jobs.lane import url_tag
from p2p.filestore.remote_fetch import shown
from p2p.filestore.tree_cache import TreeCache, WantedTree
from p2p.worker.attempt.local_job import LocalJob
from p2p.worker.hooks import Ahead
from p2p.worker.inputs import url_access, url_scope
from p2p.worker.inputs.remote import LABEL


async def copy(cache: TreeCache, job: LocalJob, ahead: Ahead) -> None:
    access = url_access.PUBLIC if job.spec.confined else url_access.OF_NODE
    urls = [given.get("url", "") for given in job.spec.inputs.values()]
    for url in filter(is_of_hub, urls):
        key = url_scope.key_of(url, os.environ, access.scope)
        is_shared = url_scope.is_same_everywhere(url, os.environ)
        wanted = WantedTree(key, LABEL + shown(url), shared=is_shared, tag=url_tag(url))
        await cache.copy(wanted, ahead.bring, if_single=True)
