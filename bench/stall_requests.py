"""The requests of `bench.stalls`: bodies and queries at and beyond their limits.

The routes and their fields come from the API's own declarations, so a new one is probed without a change here. A route
that reads its body by hand must be listed in `BY_HAND`, which a test checks.
"""

from __future__ import annotations

import gzip
import itertools
import json
import re
import stat
from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import cache, partial
from types import MappingProxyType
from typing import Any, NamedTuple, get_args

import msgpack
from aiohttp import web

from p2p.api.app import routes
from p2p.api.server.operation import operation_of
from p2p.api.server.policy import policy_of
from p2p.features.on_node import ROUTES

JSON, MSGPACK, BYTES = "application/json", "application/msgpack", "application/octet-stream"
_RUNS = itertools.count()  # for input that the node would otherwise find in a cache
FULL = (16 << 20) - 1_000  # nearly the largest request
WAITS = {"command": ["true"], "requires": {"labels": {"on": "no-node"}}}  # a job that never starts


class Request(NamedTuple):
    method: str
    path: str
    body: bytes | None = None
    media: str = JSON
    headers: Mapping[str, str] = MappingProxyType({})


Case = tuple[str, Callable[[], Iterable[Request]]]

# The writes without a declared model. Each gets a body of many keys, and `_tree` has the listings.
BY_HAND = {
    *("/peer/audit", "/peer/desk/{call}", "/peer/genesis", "/peer/gossip", "/peer/image_tag", "/peer/refused"),
    *("/peer/token", "/peer/token/fetch", "/peer/wish", "/trees", "/trees/cache", "/trees/download", "/trees/free"),
    *("/peer/tunnel/{node}/{path}", "/ports/{node}/{job}/{attempt}/{port}/{connection}", "/trees/{root}/parts"),
    *("/peer/signal/{job}/{attempt}/{number}/{target}", "/trees/hold", "/trees/{root}/drop", "/trees/{root}/hold"),
    *("/trees/{root}/keep", "/trees/{root}/verify", "/trees/deposit", "/trees/{root}/deposit"),
    *("/trees/{root}/deposited", "/trees/bundle", "/trees/drop", "/peer/config"),
}
# One route for each way of reading a body. They get every shape at full size.
READERS = ("/jobs", "/retention/keep", "/worker/complete")


def _repeated(item: bytes, start: bytes = b'{"x":[', end: bytes = b"]}") -> bytes:
    return start + b",".join([item] * (FULL // (len(item) + 1))) + end


def _keys(count: int) -> dict[str, Any]:
    return {f"k{n:x}": None for n in range(count)}


SHAPES: dict[str, tuple[str, Callable[[], bytes]]] = {
    "many keys": (JSON, lambda: json.dumps(_keys(1_100_000), separators=(",", ":")).encode()),
    "many strings": (JSON, lambda: _repeated(b'"ab"')),
    "many lists": (JSON, lambda: _repeated(b"[]")),
    "huge integers": (JSON, lambda: _repeated(b"9" * 4_000)),
    "a long string": (JSON, lambda: b'{"x":"%s"}' % (b"\\u00e9" * (FULL // 6))),
    "deep nesting": (JSON, lambda: b"[" * FULL),
    "many keys in msgpack": (MSGPACK, lambda: msgpack.packb(_keys(1_700_000))),
    "many lists in msgpack": (MSGPACK, lambda: msgpack.packb({"x": [[[]] * 100_000] * 160})),
    "nested strings in msgpack": (MSGPACK, lambda: (b"\xdd\x00\x04\x00\x01" + b"\xa2ab" * (1 << 18)) * 20 + b"\xc0"),
}
VALUES: dict[str, Callable[[], Any]] = {  # for each field
    "digits": lambda: "1" * 100_000 + "!",
    "brackets": lambda: "[" * 100_000,
    "words": lambda: ",".join(f"!{n}" for n in range(100_000)),
    "items": lambda: [None] * 100_000,
    "keys": lambda: _keys(100_000),
}


def _rows(count: int) -> dict[str, Any]:
    return {"command": ["echo", "{a}", "{b}"], "grid": [{"a": str(n), "b": "x"} for n in range(count)]}


def _wide(count: int) -> dict[str, Any]:
    return {"command": ["echo", "{a}"], "grid": {"a": [f"{n:x}" for n in range(count)]}}


JOBS: dict[str, Callable[[], dict[str, Any]]] = {  # each is submitted and read back, and made a schedule
    "a grid of 400,000 rows": lambda: _rows(400_000),
    "a grid of 45,000 rows": lambda: _rows(45_000),
    "a grid of 100,000 values": lambda: _wide(100_000),
    "a grid with outputs and inputs": lambda: (
        _wide(1_000) | {"outputs": [f"o{n}/{{a}}" for n in range(20)], "inputs": {"in": "file:///none"}}
    ),
    "a grid of 100 ranges": lambda: {
        "command": [f"{{a{n}}}" for n in range(100)],
        "grid": {f"a{n}": "loguniform(1e-5,1)" for n in range(100)},
        "samples": 100,
    },
    "a grid with a long quoted value": lambda: {"grid": {"a": '"' + "x" * 2_000_000}},
    "params that expand": lambda: {"command": ["{a}" * 20_000], "params": {"a": "x" * 10_000}},
    "an array of large jobs": lambda: {"command": ["x" * 100_000] * 9, "array": "1-100"},
    "an array of overlapping ranges": lambda: {"array": "1-99999:2,2-99998:2"},
    "a long time": lambda: {"timeout_seconds": "1s" * 1_000_000},
    "many inputs": lambda: {"inputs": "a," * 1_000_000},
    "long shell flags": lambda: {"command": ["sh", "-" + "c" * 100_000 + "!"], "resume_with": ["x"]},
    "resume_with of dashes": lambda: {"resume_with": ["-" * 100_000]},
    "resume_with of keys": lambda: {"resume_with": ["a=" * 10_000]},
    "long metric patterns": lambda: {"metrics": {f"m{n}": "(" + "a|" * 240 + ")" for n in range(20)}},
    "URLs to mask": lambda: {"command": ["a://b:c@d " * 10_000] * 9},
    "a slow gpu_model": lambda: {"requires": {"gpus": 1, "gpu_model": "(|)" * 60 + "!"}},
    "a wide gpu_model": lambda: {"requires": {"gpus": 1, "gpu_model": f"[ -{chr(0xFFFF - next(_RUNS))}]" * 40}},
}
BATCHES: dict[str, Callable[[], list[Any]]] = {
    "10,000 jobs with params": lambda: [WAITS | {"params": {"a": n}} for n in range(10_000)],
    "16 jobs of 1 MB": lambda: [WAITS | {"command": ["x" * 100_000] * 10}] * 16,
    "100 arrays": lambda: [WAITS | {"array": "1-99999:2,2-99998:2"}] * 100,
    "500,000 dependencies": lambda: (
        [WAITS] * 1_500 + [WAITS | {"depends_on": [f"#{n + at}" for at in range(1_000)]} for n in range(500)]
    ),
    "a job of 16 MB": lambda: [WAITS | {"command": [[]] * 4_000_000}],
    "300,000 jobs": lambda: [{"command": ["true"]}] * 300_000,
}


def post(path: str, value: Any, *, packed: bool = False) -> Request:
    body = msgpack.packb(value) if packed else json.dumps(value, separators=(",", ":")).encode()
    return Request("POST", path, body, MSGPACK if packed else JSON)


def writes() -> list[web.RouteDef]:
    return [route for route in routes(ROUTES) if route.method != "GET"]


def models_of(route: web.RouteDef) -> tuple[Any, ...]:
    declared = operation_of(route.handler)
    return () if declared is None or declared.body is None else get_args(declared.body) or (declared.body,)


def template(route: web.RouteDef) -> str:
    return re.sub(r"\{(\w+):(?:[^{}]|\{[^{}]*\})*\}", r"{\1}", route.path)


def _path(route: web.RouteDef) -> str:
    """A path of the route, whose objects do not exist."""
    path = re.sub(r"\{\w+:([a-z_]+)\|[^}]*\}", r"\1", route.path).replace("{root}", "0" * 64)
    return re.sub(r"\{(?:[^{}]|\{[^{}]*\})*\}", "1", path)


@cache
def _shape(name: str) -> bytes:
    return SHAPES[name][1]()


@cache
def _value(name: str) -> bytes:
    return json.dumps(VALUES[name](), separators=(",", ":")).encode()


def _with_shape(route: web.RouteDef, shape: str) -> Iterator[Request]:
    yield Request(route.method.replace("*", "POST"), _path(route), _shape(shape), SHAPES[shape][0])


def _with_keys(route: web.RouteDef) -> Iterator[Request]:
    yield Request(route.method.replace("*", "POST"), _path(route), _value("keys"))


def _with_field(route: web.RouteDef, field: str) -> Iterator[Request]:
    """The unknown key keeps the request from being carried out."""
    for name in VALUES:
        yield Request(route.method, _path(route), b'{"%s":%s,"unknown":0}' % (field.encode(), _value(name)))


def _with_queries(route: web.RouteDef, names: list[str]) -> Iterator[Request]:
    for name in names:
        for text in ("1" * 8_000 + "!", ",".join(map(str, range(1_800)))):
            yield Request("GET", f"{_path(route)}?{name}={text}")


def _job(name: str) -> Iterator[Request]:
    job = WAITS | JOBS[name]()
    yield post("/jobs", job)
    yield post("/worker/claim", {"worker": "w", "resources": {"gpus": [{"uuid": "GPU-1", "model": "NVIDIA A100"}]}})
    for path in ("/jobs/{id}", "/jobs/{id}/spec", "/jobs?array={id}", "/job_list", "/results?jobs={id}"):
        yield Request("GET", path)
    yield post("/jobs/{id}/cancel", {})
    yield post("/schedules", {"name": "s", "cron": "0 0 29 2 1", "job": job})
    yield Request("DELETE", "/schedules/s")


def _batch(name: str, packed: bool) -> Iterator[Request]:
    yield post("/jobs", {"jobs": BATCHES[name]()}, packed=packed)
    yield post("/work_queue/clear", {})


def _schedules() -> Iterator[Request]:
    for n in range(10):
        yield post("/schedules", {"name": f"s{n}", "cron": "@yearly", "job": WAITS | _wide(100_000)})
    yield Request("GET", "/schedules")
    yield from (Request("DELETE", f"/schedules/s{n}") for n in range(10))


def _reports(path: str, key: str, **fields: Any) -> Iterator[Request]:
    items = [{"id": f"j{n}", "attempt": 1, **fields} for n in range(10_000)]
    yield post(path, {key: items} | ({} if key == "items" else {"worker": "w"}))


def _tree(count: int) -> Iterator[Request]:
    rows = [(b"d%03d/f%07d" % (n // 1_000, n), stat.S_IFREG | 0o644, 1, b"%032d" % n) for n in range(count)]
    yield Request("POST", "/trees", msgpack.packb([1, rows]), BYTES)


def cases() -> Iterator[Case]:
    for route in writes():
        name = f"{route.method} {template(route)}"
        yield f"{name}, 100,000 keys", partial(_with_keys, route)
        for shape in SHAPES if route.path in READERS else ():
            yield f"{name}, {shape}", partial(_with_shape, route, shape)
        for field in dict.fromkeys(field for model in models_of(route) for field in model.model_fields):
            yield f"{name}, field {field}", partial(_with_field, route, field)
    for route in routes(ROUTES):
        if route.method == "GET" and not policy_of(route).held and (declared := operation_of(route.handler)):
            names = [query.name for query in declared.query or ()]
            yield f"GET {template(route)}, queries", partial(_with_queries, route, names or ["x"])
    for name in JOBS:
        yield f"job: {name}", partial(_job, name)
    for name in BATCHES:
        yield f"batch: {name}", partial(_batch, name, False)
        yield f"batch: {name}, in msgpack", partial(_batch, name, True)
    yield "batch: commas", lambda: [Request("POST", "/jobs", b'{"git":"%s"}' % (b"," * FULL))]
    zipped = {"Content-Encoding": "gzip"}
    yield "batch: compressed", lambda: [Request("POST", "/jobs", gzip.compress(bytes(200 << 20), 1), JSON, zipped)]
    yield "schedules: 10 of 1 MB", _schedules
    yield "worker: 10,000 heartbeats", partial(_reports, "/worker/heartbeat", "jobs", progress=[0.5] * 50)
    yield "worker: 10,000 results", partial(_reports, "/worker/complete", "items", worker="w", result=[0.5] * 50)
    yield "worker: 500,000 unknown keys", partial(_reports, "/worker/fail", "items", **_keys(50))
    yield "tree: 100,000 files", partial(_tree, 100_000)
    yield "tree: 1,000,000 files", partial(_tree, 1_000_000)
