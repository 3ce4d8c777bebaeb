"""Checks what an untrusted node says about itself. Pure. The checks raise ValueError.

Its pool and its labels decide which jobs it gets, so they come from its record. Its resources cannot be verified. They
must only be in range, because a placement round that fails on one node's report would fail for all nodes.
"""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace
from typing import Any

from coordination.leader.term.rounds import WorkerCapacity
from coordination.leader.untrusted.formats import check_type, require
from coordination.scheduling.fit import POOL_LABEL, GpuOffer, Offer

MOST_JOBS, MOST_CPUS, MOST_ITEMS, MOST_CHARS = 256, 100_000, 256, 1_000
_HOST = re.compile(r"[\w.:%-]{1,255}", re.ASCII)
_ARCH = re.compile(r"\w{0,32}", re.ASCII)
_VERSION = re.compile(r"[0-9]{1,3}\.[0-9]{1,3}")


def checked(capacity: WorkerCapacity, record: Mapping[str, Any]) -> WorkerCapacity:
    check_type(capacity, WorkerCapacity, "room")
    require(len(capacity.ports) <= MOST_ITEMS and all(map(is_port, capacity.ports)), "ports: are out of range")
    pool = str(record.get("pool") or "")
    return capacity._replace(
        free=_offer(capacity.free, record, pool),
        total=capacity.total and _offer(capacity.total, record, pool),
        max_jobs=min(capacity.max_jobs, MOST_JOBS),
        pool=pool,
        host=capacity.host if is_host(capacity.host) else "",
        # Nothing is downloaded from this node, and a root that it names proves nothing.
        exits=tuple(exited._replace(outputs=None) for exited in capacity.exits[:MOST_ITEMS]),
        just_paused=capacity.just_paused[:MOST_ITEMS],
    )


def _offer(offer: Offer, record: Mapping[str, Any], pool: str) -> Offer:
    labels = {name: value for name, value in record.get("labels", offer.labels).items() if name != POOL_LABEL}
    require(abs(offer.cpus) <= MOST_CPUS, "cpus: is out of range")
    require(_ARCH.fullmatch(offer.arch), "arch: must be like x86_64")
    require(offer.unified_mb >= 0, "unified_mb: is out of range")
    require(max(map(len, (offer.gpus, labels, offer.features))) <= MOST_ITEMS, "room: a list is too long")
    require(max(map(len, (*labels, *labels.values(), *offer.features)), default=0) <= MOST_CHARS, "a text is too long")
    require(len({gpu.uuid for gpu in offer.gpus}) == len(offer.gpus), "gpus: a UUID is repeated")
    return replace(offer, gpus=tuple(map(_gpu, offer.gpus)), labels={**labels, POOL_LABEL: pool} if pool else labels)


def _gpu(gpu: GpuOffer) -> GpuOffer:
    require(_VERSION.fullmatch(gpu.compute_capability), "compute_capability: must be like 8.0")
    require(abs(gpu.share_free) <= 1 and len(gpu.links) <= MOST_ITEMS, "gpus: a value is out of range")
    require(max(map(len, (gpu.uuid, gpu.model, *gpu.links))) <= MOST_CHARS, "gpus: a text is too long")
    return replace(gpu, occupied=gpu.occupied[:MOST_CHARS], why=gpu.why[:MOST_CHARS])


def is_port(port: int) -> bool:
    return 1_024 <= port <= 65_535


def is_host(text: str) -> bool:
    """Whether other members of a gang may be sent there. A cloud's metadata service has a link-local address."""
    with suppress(ValueError):
        if ipaddress.ip_address(text).is_link_local:
            return False
    return bool(_HOST.fullmatch(text))
