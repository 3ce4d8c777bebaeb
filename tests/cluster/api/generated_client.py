"""Drives a node with the package `generated`, which openapi-python-client has made.

It runs in the generator's environment, with the node's URL and the OpenAPI document of the package as arguments.
"""

from __future__ import annotations

import inspect
import json
import re
import sys
from importlib import import_module
from pathlib import Path

from generated import Client, models

# These stream without end, or need something that this node does not have.
NOT_CALLED = {"events", "getEntrance", "getProcesses", "getPorts", "getStack"}
ABSENT = {"getFiles", "downloadFiles", "getService", "getCa", "getPoolRelease", "getJoinPlan", "getJoinRelease"}

client = Client(sys.argv[1], raise_on_unexpected_status=True, timeout=None)
paths = json.loads(Path(sys.argv[2]).read_text())["paths"]
operations = {operation["operationId"]: operation for methods in paths.values() for operation in methods.values()}


def function(operation):
    module = re.sub(r"[A-Z]", lambda found: f"_{found[0].lower()}", operation)
    return import_module(f"generated.api.{operations[operation]['tags'][0]}.{module}").sync_detailed


def call(operation, *arguments, fails=False, **named):
    """Returns the parsed response, which must have all that the node sent."""
    response = function(operation)(*arguments, client=client, **named)
    assert (response.status_code >= 400) == fails, (operation, response.status_code, response.content)
    if hasattr(response.parsed, "to_dict"):
        assert response.parsed.to_dict() == json.loads(response.content), operation
    assert response.parsed is not None, operation
    return response.parsed


def finished(id):
    while (job := call("getJob", id, wait=30)).state not in ("completed", "failed", "cancelled"):
        pass
    return job


script = 'echo hello; echo data > "$P2P_OUTPUT_DIR/out"; echo 7 > "$P2P_JOB_DIR/result.json"'
spec = models.JobSpec(command=["sh", "-c", script], requires=models.Requires(cpus=0.5))
submitted = call("submit", body=spec, idempotency_key="once")
assert call("submit", body=spec, idempotency_key="once").id == submitted.id
batch = call(
    "submit", body=models.Batch(jobs=[models.JobSpec(command=[word], max_attempts=1) for word in ("true", "false")])
)
array = call("submit", body=models.JobSpec(command=["true"], array="0-1"))
stuck = call("submit", body=models.JobSpec(command=["true"], requires=models.Requires(gpus=8)))

assert finished(submitted.id).result == 7
assert call("getLogs", submitted.id) == "hello\n"
assert [finished(id).state for id in batch.ids] == ["completed", "failed"]
assert isinstance(finished(array.id), models.ArrayRecord)
assert [job.id for job in call("listJobs", array=array.id).jobs] in (
    [f"{array.id}.{n}" for n in order] for order in ("01", "10")
)
assert call("cancelJob", stuck.id, body=models.Reason()).state == "cancelled"
assert call("retryJob", stuck.id, body=models.Reason()).state == "pending"
assert call("submit", body=models.JobSpec(command=["true"], max_attempts=-1), fails=True).field == "max_attempts"
assert call("getJob", "unknown", fails=True).status == 404
call("putSchedule", body=models.NamedSchedule(name="yearly", cron="0 0 1 1 *", job=spec))

node = call("status").node_id
for path, methods in paths.items():
    if (name := methods.get("get", {}).get("operationId")) and name not in NOT_CALLED:
        id = node if path.startswith("/nodes") else submitted.id
        values = {"id": id, "jobs": submitted.id, "path": "out", "name": "yearly", "asset": "app.js"}
        needed = [
            key
            for key, parameter in inspect.signature(function(name)).parameters.items()
            if parameter.default is parameter.empty
        ]
        call(name, fails=name in ABSENT, **{key: values[key] for key in needed if key != "client"})
        print(name)
