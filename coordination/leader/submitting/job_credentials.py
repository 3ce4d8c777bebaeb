"""Seals the credentials of new jobs before they enter the journal, and unseals them for their attempts."""

from __future__ import annotations

import re
from collections.abc import Sequence
from functools import partial
from itertools import starmap

from config import json_text, secret_names
from config.credentials import TOKEN_START, is_in_variable
from coordination.errors import InvalidInput, Refused
from coordination.jobs import sealing
from coordination.jobs.features import NODE
from coordination.jobs.lane import secrets_of, with_features, with_secrets
from coordination.jobs.lane_caches import lane_cache
from coordination.jobs.limits import MAX_JOB_BYTES
from coordination.leader.core import LeaderCore
from coordination.leader.permissions.credential_store import Sealer
from coordination.leader.submitting.validator import Validator
from coordination.queue import specs
from coordination.queue.commands import NewJob

_TOKEN_START = re.compile(TOKEN_START.pattern.encode())


async def sealed(
    leader: LeaderCore, validator: Validator, jobs: tuple[NewJob, ...], *, is_quick: bool = False
) -> tuple[NewJob, ...]:
    """Raises InvalidInput and Refused."""
    if not _may_have_credentials(b"\n".join([job.spec for job in jobs])):
        return jobs
    if not await validator.run(lambda: any(map(_has_credentials, jobs)), is_quick=is_quick):
        return jobs
    sealer = await leader.sealer()
    return jobs if sealer is None else await validator.run(partial(_all_sealed, jobs, sealer), is_quick=is_quick)


async def unsealed(leader: LeaderCore, id: str) -> dict[str, str]:
    """A job's credentials by their sealed values. Raises Refused (404) if one cannot be decrypted."""
    spec = json_text.read(await leader.ask(lambda reader: reader.stored.spec_of(id) or b"{}"))
    wanted = sealing.sealed_values(spec)
    clear = await leader.unseal(spec.get("user"), wanted)
    if clear.keys() != wanted:
        cause = "because they were stored under another cluster token or key file"
        raise Refused(404, f"its credentials cannot be decrypted, {cause}; submit the job again")
    return clear


def _may_have_credentials(spec: bytes) -> bool:
    """Saves searching the fields of most jobs. It also takes several specs at once."""
    return b'"env' in spec or _may_have_some_in_texts(spec)


def _may_have_some_in_texts(spec: bytes) -> bool:
    return b"://" in spec or b".sealed" in spec or _TOKEN_START.search(spec) is not None


def _has_credentials(job: NewJob) -> bool:
    """Those of a schedule or of the applied jobs.yaml are sealed already."""
    if not _may_have_credentials(job.spec):
        return False
    spec = json_text.read(job.spec)
    if not (_may_have_some_in_texts(job.spec) or "env_files" in spec or "slurm" in spec):
        return any(starmap(is_in_variable, spec.get("env", {}).items()))  # a large batch often has plain variables
    return sealing.has_clear_credentials(spec) or (b".sealed" in job.spec and bool(sealing.sealed_values(spec)))


def _all_sealed(jobs: Sequence[NewJob], sealer: Sealer) -> tuple[NewJob, ...]:
    return tuple(_sealed(job, sealer) if _may_have_credentials(job.spec) else job for job in jobs)


def _sealed(job: NewJob, sealer: Sealer) -> NewJob:
    spec = json_text.read(job.spec)
    changes = sealing.sealed_fields(spec, sealer.for_user(spec.get("user")))
    if not changes and not sealing.sealed_values(spec):
        return job
    changes["secrets"] = {**spec.get("secrets", {}), secret_names.CREDENTIALS_VARIABLE: secret_names.CREDENTIALS}
    encoded = specs.changed(job.spec, changes)
    if len(encoded) > 2 * MAX_JOB_BYTES:
        raise InvalidInput("", f"a job is too large once its credentials are encrypted: {len(encoded):,} bytes")
    return job._replace(spec=encoded, requires=_with_credentials(job.requires))


@lane_cache
def _with_credentials(lane: str) -> str:
    return with_secrets(with_features(lane, {NODE}), {*secrets_of(lane), secret_names.CREDENTIALS})
