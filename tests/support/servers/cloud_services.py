"""The HTTP APIs of Vast.ai, RunPod and a SkyPilot server, as far as the recipes of examples/pools use them.

Vast.ai and RunPod follow the specifications that examples/pools/README.md names. SkyPilot has none for its results,
so its responses are what its client decodes. Each function takes a request, and returns a status and a JSON body.
"""

from __future__ import annotations

import base64
import functools
import json
import operator
import pickle
import shlex
import types
from dataclasses import dataclass, field
from typing import Any, NamedTuple

ERROR = "the service is unavailable"
KEY, MACHINE_KEY = "the-key-of-the-account", "the-key-of-the-machine"
PAGE = 3  # machines in one page of a list
Response = tuple[int, Any]


class Request(NamedTuple):
    method: str
    path: str
    query: dict[str, str]
    body: Any
    key: str = KEY


class ServiceError(Exception):
    """Its arguments are the status and the message."""


@dataclass
class Account:
    machines: list[dict] = field(default_factory=list)
    # For each operation, the statuses with which its next requests fail. None lets a request pass.
    errors: dict[str, list[int | None]] = field(default_factory=dict)
    list_response: str | None = None  # replaces the body of a successful list
    offers: list[dict] = field(default_factory=list)
    requests: list[list] = field(default_factory=list)  # the operation and its argument
    command_lines: list[list[str]] = field(default_factory=list)
    results: list[dict] = field(default_factory=list)  # of SkyPilot's requests, by id

    def begin(self, operation: str, argument: object = None) -> None:
        self.requests.append([operation, argument])
        if self.errors.get(operation) and (status := self.errors[operation].pop(0)):
            raise ServiceError(status, ERROR)

    def create(self, name: str, argv: list[str], env: dict[str, str], **details: object) -> int:
        """Records what the machine would run."""
        id = 100 + len(self.requests)
        self.machines.append({"id": id, "name": name, "argv": argv, "env": env, **details})
        return id

    def delete(self, field: str, value: str) -> None:
        self.machines = [machine for machine in self.machines if str(machine[field]) != value]


def _page(machines: list[dict], token: str | None) -> tuple[list[dict], str | None]:
    """A token has characters that must be escaped in a URL."""
    start = int(token.removeprefix("a+&=")) if token else 0
    return machines[start : start + PAGE], f"a+&={start + PAGE}" if start + PAGE < len(machines) else None


def _authorize(request: Request) -> None:
    if request.key != KEY and (request.key != MACHINE_KEY or request.method == "GET"):
        raise ServiceError(401, "Invalid user key")


def vast(account: Account, request: Request) -> Response:
    try:
        _authorize(request)
        return 200, _vast(account, request)
    except ServiceError as error:
        status, message = error.args
        if status == 429:
            return status, {"detail": "API requests too frequent endpoint threshold=4.5"}
        messages = {404: "Instance not found", 410: "error 410/3907: no_such_ask Instance type is no longer available."}
        return status, {"success": False, "msg": messages.get(status, message)}


def _vast(account: Account, request: Request) -> Any:
    body = request.body
    match request.method, *request.path.strip("/").split("/"):
        case "POST", "api", "v0", "bundles":
            account.begin("search")
            tests = {"eq": operator.eq, "gt": operator.gt, "gte": operator.ge, "lte": operator.le}
            offers = [
                offer
                for offer in account.offers
                if all(
                    tests[test](offer[key], float(limit)) for key in offer for test, limit in body.get(key, {}).items()
                )
            ]
            return {"offers": sorted(offers, key=lambda offer: offer[body["order"][0][0]])[: body.get("limit")]}
        case "PUT", "api", "v0", "asks", offer:
            account.begin("up", int(offer))
            assert body["runtype"] == "args" and body["cancel_unavail"]
            env = {"CONTAINER_ID": str(100 + len(account.requests)), "CONTAINER_API_KEY": MACHINE_KEY}
            id = account.create(body["label"], [body["onstart"], *body["args"]], env, image=body["image"])
            return {"success": True, "new_contract": id, "instance_api_key": MACHINE_KEY}
        case "GET", "api", "v1", "instances":
            account.begin("list")
            labels = json.loads(request.query.get("select_filters", "{}")).get("label", {}).get("in")
            machines = [machine for machine in account.machines if not labels or machine["name"] in labels]
            page, token = _page(machines, request.query.get("after_token"))
            rows = [
                {"id": instance["id"], "label": instance["name"], "start_date": 0.0, "extra_env": []}
                for instance in page
            ]
            return {"success": True, "instances": rows, "next_token": token}
        case "DELETE", "api", "v0", "instances", id:
            account.begin("down")
            account.delete("id", id)
            return {"success": True}
    raise ServiceError(400, f"the mock has no {request.method} {request.path}")


def runpod(account: Account, request: Request) -> Response:
    try:
        _authorize(request)
        return _runpod(account, request)
    except ServiceError as error:
        return error.args[0], {"title": "Error", "status": error.args[0], "detail": error.args[1]}


def _runpod(account: Account, request: Request) -> Response:
    body = request.body
    match request.method, *request.path.strip("/").split("/"):
        case "POST", "v2", "pods":
            account.begin("up")
            unknown = body.keys() - {"name", "image", "args", "disk", "env", "gpu", "cloud"}
            if unknown := unknown | (body["gpu"].keys() - {"id", "count", "minCudaVersion"}):
                raise ServiceError(422, f"additional properties {unknown} not allowed")
            env = body["env"] | {"RUNPOD_POD_ID": str(100 + len(account.requests)), "RUNPOD_API_KEY": MACHINE_KEY}
            id = account.create(body["name"], shlex.split(body["args"]), env, image=body["image"], gpu=body["gpu"])
            return 201, {"id": str(id), **body}
        case "GET", "v2", "pods":
            account.begin("list")
            page, cursor = _page(account.machines, request.query.get("cursor"))
            pods = [
                {"id": str(instance["id"]), "name": instance["name"] or "", "status": "EXITED"} for instance in page
            ]
            return 200, {"pods": pods, "pagination": {"hasNextPage": cursor is not None, "nextCursor": cursor}}
        case "DELETE", "v2", "pods", id:
            account.begin("down")
            account.delete("id", id)
            return 204, None
        case "POST", "v2", "pods", id, "action":
            account.begin(body["action"], id)
            return 200, {"id": id}
    raise ServiceError(400, f"the mock has no {request.method} {request.path}")


def skypilot(account: Account, request: Request) -> Response:
    """A POST queues a request, whose id is its position in `Account.results`, counted from 1."""
    if request.path == "/api/health":
        return 200, {"status": "healthy", "api_version": "69", "version": "0.14.3", "commit": "mock"}
    if request.path == "/api/get":
        return 200, account.results[int(request.query["request_id"]) - 1]
    if request.path in ("/api/stream", "/validate"):
        return 200, None
    value = error = None
    try:
        value = _skypilot(account, request)
    except ServiceError as failure:
        exception = {"type": "RuntimeError", "message": failure.args[1], "args": failure.args[1:]}
        error = exception | {"object": _pickled(exception)}
    result = {"request_id": str(len(account.results) + 1), "name": "sky." + request.path.strip("/")}
    result |= {
        "entrypoint": _pickled(None),
        "request_body": _pickled(None),
        "status": "FAILED" if error else "SUCCEEDED",
    }
    result |= {"return_value": json.dumps(value), "error": json.dumps(error), "schedule_type": "short"}
    account.results.append(result | {"created_at": 0, "user_id": "user", "pid": None})
    return 200, None


def _skypilot(account: Account, request: Request) -> Any:
    if request.path == "/launch":
        import yaml

        account.begin("up")
        name, task = request.body["cluster_name"], list(yaml.safe_load_all(request.body["task"]))[-1]
        account.create(name, ["bash", "-c", task["run"]], task["secrets"], autostop=task["resources"].get("autostop"))
        handle = types.SimpleNamespace(get_cluster_name=functools.partial(str, name))
        return {"job_id": 1, "handle": _pickled(handle)}
    if request.path == "/status":
        account.begin("list")
        common = {
            "launched_at": 0,
            "status": "INIT",
            "autostop": 5,
            "to_down": True,
            "cluster_ever_up": False,
            "nodes": 1,
        }
        common |= dict.fromkeys(("cluster_hash", "user_hash", "user_name", "workspace"), "x")
        names, wanted = [machine["name"] or "unnamed" for machine in account.machines], request.body["cluster_names"]
        return [common | {"name": name} for name in names if wanted is None or name in wanted]
    if request.path == "/down":
        account.begin("down")
        return account.delete("name", request.body["cluster_name"])
    raise ServiceError(400, f"the mock has no {request.method} {request.path}")


def _pickled(value: object) -> str:
    return base64.b64encode(pickle.dumps(value)).decode()
