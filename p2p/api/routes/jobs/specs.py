"""``GET /jobs/{id}/spec``: a job in the form in which it can be submitted again."""

from __future__ import annotations

from typing import Annotated, Any, cast

from aiohttp import web

from coordination.access.callers import CALLER
from coordination.errors import Refused
from coordination.jobs import sealing
from coordination.jobs.records import ImageFields
from coordination.reads import specs
from coordination.reads.masking import masked_body, without_sealed_values
from coordination.reads.reader import QueueReader
from coordination.responses import AsOf, says
from p2p.api.routes.jobs.records import JOB
from p2p.api.server.context import answer, context
from p2p.api.server.operation import FRESHNESS, Json, flag, fresh, operation
from p2p.api.server.policy import VIEWER, Policy, Routes

routes = Routes()

UNMASKED = flag("unmasked", "1: include credentials and a batch script, if the caller is the job's owner")


class SpecOfJob(ImageFields):
    """The submitted fields of a job, an array or an array member."""

    id: str
    spec: Annotated[dict[str, Any], says("a body for POST /jobs, without `user`, `not_before` and default values")]
    hidden: Annotated[list[str], says("the masked or omitted parts of `spec`, such as `env.HF_TOKEN` or `slurm`")]
    deleted: Annotated[dict[str, str], says("a message for each deleted `working_dir`, `inputs.PATH` or `from.PATH`")]
    input_roots: Annotated[dict[str, str], says("the root of each named input, by path")]
    as_of: AsOf


@routes.get("/jobs/{id}/spec", Policy(VIEWER))
@operation("getJobSpec", fresh(), query=(UNMASKED, *FRESHNESS), path=JOB, problems=(404,))
async def spec(request: web.Request) -> Json[SpecOfJob]:
    """Returns the body that submits a job again, with the same code and input versions. Values are masked as in the
    job's record, unless its owner or a caller with the cluster token asks for `unmasked`."""
    node_context, id, unmasked = context(request), request.match_info["id"], UNMASKED.of(request)
    as_of = await node_context.read_point(request)
    stored, owner = await node_context.dispatcher.ask(lambda reader: _read(reader, id))
    body, hidden = specs.body_of(stored, node_context.dispatcher.kinds), list[str]()
    caller = CALLER.get()
    if unmasked and (caller.via in ("local", "cluster") or (caller.via == "token" and caller.name == owner)):
        clear = await node_context.dispatcher.unseal(owner, sealing.sealed_values(body))
        body, hidden = without_sealed_values(body | sealing.unsealed_fields(body, clear))
    else:
        body, hidden = masked_body(body, owner)
    found: SpecOfJob = {
        "id": id,
        "spec": body,
        "hidden": hidden,
        "deleted": stored.deleted,
        "input_roots": specs.input_roots(stored),
        "as_of": as_of,
    }
    if image := body.get("image"):
        found.update(cast(SpecOfJob, await node_context.dispatcher.ask(lambda reader: reader.images.fields(id, image))))
    return answer(request, found, as_of=as_of)


def _read(reader: QueueReader, id: str) -> tuple[specs.SpecInQueue, str | None]:
    """The job with those of its dependencies that still exist, and its owner. Raises Refused (404)."""
    stored = reader.stored.find(id)
    if stored is None:
        raise Refused(404, f"there is no job {id[:80]!r}", field="id")
    record = reader.array_row(stored.job.id) or reader.job(id, history=False)
    assert record is not None
    known = reader.states([dependency.partition(":")[0] for dependency in record["depends_on"]])
    depends_on = tuple(dependency for dependency in record["depends_on"] if dependency.partition(":")[0] in known)
    return stored._replace(job=stored.job._replace(depends_on=depends_on)), record["user"]
