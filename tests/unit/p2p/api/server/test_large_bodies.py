"""Large or costly requests are refused before they are validated, or are validated off the event loop."""

from __future__ import annotations

import hashlib
import json
import re
import threading

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from bench import stall_requests
from coordination.jobs import validation
from coordination.jobs.job import JobSpec
from coordination.jobs.values import grid_syntax, resume_arguments
from p2p.api.routes.jobs import retention, submitted
from p2p.api.server import bodies
from tests.unit.p2p.api.boxes import boxes

TRUE = {"command": ["true"]}
PACKED = {"Content-Type": "application/msgpack"}


@pytest.fixture
async def node(tmp_path):
    async with boxes(tmp_path, "a") as made:
        await made.elect(made.a)
        yield made.a


def spy_on(monkeypatch, model):
    """For each validation of the model: whether it was on the event loop, and the number of keys."""
    calls, validate, loop = [], model.model_validate, threading.current_thread()

    def spy(value, **options):
        calls.append((threading.current_thread() is loop, len(value)))
        return validate(value, **options)

    monkeypatch.setattr(model, "model_validate", spy)
    return calls


def test_probe_knows_every_route_that_reads_its_body_by_hand():
    """The probe finds the fields of a declared model by itself. Add inputs for any other route, and list it."""
    undeclared = {
        stall_requests.template(operation)
        for operation in stall_requests.writes()
        if not stall_requests.models_of(operation)
    }
    assert undeclared == stall_requests.BY_HAND


@pytest.mark.parametrize(
    ("path", "body", "on_loop"),
    [
        pytest.param("/jobs", TRUE, True, id="plain"),
        pytest.param("/jobs", {"command": ["{a}"], "grid": {"a": [1]}}, False, id="grid"),
        pytest.param("/jobs", {**TRUE, "requires": {"gpu_model": "A100"}}, False, id="pattern"),
        pytest.param("/jobs", {**TRUE, "stdin": "x" * 20_000}, False, id="long"),
        pytest.param("/jobs", {"jobs": [TRUE] * 100}, False, id="batch"),
        pytest.param("/schedules", {"name": "s", "cron": "@daily", "job": TRUE}, False, id="schedule"),
    ],
)
async def test_only_small_plain_jobs_are_validated_on_the_event_loop(node, monkeypatch, path, body, on_loop):
    calls = spy_on(monkeypatch, JobSpec)
    assert (await node.ask("POST", path, body)).status in (200, 201)
    assert {is_on_loop for is_on_loop, _ in calls} == {on_loop}


async def test_many_unknown_keys_are_cut_off_and_validated_on_a_thread(node, monkeypatch):
    calls = spy_on(monkeypatch, retention.KeepBody)
    answer = await node.ask("POST", "/retention/keep", {f"k{n}": 0 for n in range(10_000)})
    assert (answer.status, answer.body["field"], calls) == (422, "k0", [(False, validation.MOST_KEYS)])


async def test_very_many_problems_are_counted_instead_of_listed(node, monkeypatch):
    monkeypatch.setattr(validation, "MOST_PROBLEMS", 10)
    answer = await node.ask("POST", "/retention/keep", {"ids": [None] * 11})
    assert (answer.status, answer.detail) == (422, "has 11 unknown keys, missing keys or invalid values")


async def test_rows_beyond_a_jobs_size_are_refused_before_one_is_validated(node, monkeypatch):
    monkeypatch.setattr(grid_syntax, "_rows", None)
    job = {"command": ["{a}"], "grid": [{"a": "x" * 1_000}] * 1_100}
    answer = await node.ask("POST", "/jobs", raw=json.dumps(job).encode())
    assert (answer.status, answer.body["field"]) == (422, "grid")
    assert answer.detail.startswith("has 1,100 rows, which do not fit into a job of 1 MiB")


@pytest.mark.parametrize("path", ["/jobs", "/schedules"])
async def test_far_too_large_job_is_refused_before_it_is_validated(node, monkeypatch, path):
    calls, job = spy_on(monkeypatch, JobSpec), {**TRUE, "inputs": "a" * (3 << 20)}
    body = job if path == "/jobs" else {"name": "s", "cron": "@daily", "job": job}
    answer = await node.ask("POST", path, raw=json.dumps(body).encode())
    assert (answer.status, calls) == (422, [])
    assert "its largest field is `inputs`" in answer.detail


@pytest.mark.parametrize("packed", [False, True])
async def test_limit_on_values_applies_to_each_job_of_a_batch(node, monkeypatch, packed):
    for module in (bodies, submitted):
        monkeypatch.setattr(module, "MAX_VALUES", 1_000)

    async def post(body):
        raw = msgpack.packb(body) if packed else json.dumps(body).encode()
        answer = await node.ask("POST", "/jobs", raw=raw, headers=PACKED if packed else None)
        return answer.status, None if answer.status == 201 else answer.body["field"]

    fits, too_many = {"command": ["x" * 100] * 900}, {"command": ["x" * 100] * 1_000}
    assert await post({"jobs": [fits, fits]}) == (201, None)
    assert await post({"jobs": [fits, too_many]}) == (422, "jobs[1].command")
    assert await post(too_many) == (422, "command")


@pytest.mark.parametrize(
    ("job", "field", "text"),
    [
        ({"command": ["{a}" * 300], "params": {"a": "x" * 10_000}}, "params", "with its placeholders filled in"),
        ({"cwd": "/" + "{a}" * 300, "grid": {"a": ["x" * 10_000]}}, "grid", "with its placeholders filled in"),
        ({"requires": {"labels": dict.fromkeys(range(10_001))}}, "requires.labels", "has 10,001 keys"),
        ({"outputs": ["[" * 2_000 + "]"]}, "outputs[0]", "is too long"),
        ({"requires": {"gpu_model": "(|)" * 20 + "!"}}, "requires.gpu_model", "too many groups of alternatives"),
    ],
)
async def test_job_that_would_take_long_is_refused_first(node, job, field, text):
    answer = await node.ask("POST", "/jobs", TRUE | job)
    assert (answer.status, answer.body["field"], text in answer.detail) == (422, field, True)


async def test_elaborate_gpu_model_is_accepted(node):
    pattern = "^(NVIDIA|Tesla).*(A100|H100|H200|V100).*(40|80)GB|RTX (3|4|5)0[789]0( Ti)?|L4[0S]?$"
    assert (await node.ask("POST", "/jobs", {**TRUE, "requires": {"gpu_model": pattern}})).status == 201


def test_word_longer_than_any_path_is_not_searched():
    assert resume_arguments.path_in("a=" * 3_000 + "out/x.pt", ["out"], None) is None


@given(
    st.lists(st.sampled_from([b",", b" ", b'"git":', b'"git": {"dirty": true}', b'{"branch":"a,\\"git\\":"}', b"x"]))
)
def test_digest_equals_that_of_earlier_releases(parts):
    """The queue stores it with the idempotency key."""
    raw, released = b"".join(parts), re.compile(b", ?" + submitted._GIT.pattern)
    assert submitted.digest_of(raw) == hashlib.sha256(released.sub(b"", raw)).hexdigest()[:32]
