"""Starts and reports are sent as compact rows, with the same meaning as maps."""

from __future__ import annotations

import random
from pathlib import Path

import pytest

from p2p.runner import client
from p2p.runner.environment import Environment
from p2p.runner.protocol import AttemptReport, FrameReader, ProtocolError, StartSpec, pack, specs_from_wire

SHARED = {"PATH": "/bin", "HOME": "/root"}
WHOLE = StartSpec("j", 1, ["true"], {}, "/tmp/x").to_wire()
OTHERS = {
    "cwd": "/", "timeout_seconds": 2.0, "grace_seconds": 1.0, "log_cap_bytes": 5, "memory_limit_mb": 7,
    "memory_kill": False, "memory_group": False, "signal_group": True, "folders": ("outputs",), "bare": True,
}  # fmt: skip
OWN = [
    {}, {"A": "1"}, {"A": "", "B": "x=y"}, {"PATH": "mine"}, {"A": "caf\udce9 \n"}, {"A": "1\0B=2"}, {"A=B": "c"},
    {"": "c"}, {"A\0B": "c"},
]  # fmt: skip


def sent(specs: list[StartSpec]) -> list[tuple[dict[str, str], list[object]]]:
    """Returns the shared environment and the specs of each frame, as the runner decodes them."""
    frames = (pack("start", env=env, specs=some) for env, some in client._by_frame(specs))
    return [(message["env"], message["specs"]) for message in FrameReader().feed(b"".join(frames))]


@pytest.mark.parametrize("seed", range(10))
def test_specs_round_trip_through_rows(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(client, "MAX_START_BYTES_PER_FRAME", 5_000)
    draw, specs = random.Random(seed), []
    for n in range(200):
        others = dict(draw.sample(sorted(OTHERS.items()), draw.choice([0, 0, 0, 1])))
        env = Environment(SHARED, draw.choice(OWN)) if draw.random() < 0.9 else draw.choice(OWN)
        specs.append(StartSpec(f"j{n}", n, ["echo", str(n)], env, f"/jobs/{n}", **others))
    frames = sent(specs)
    assert [spec for env, items in frames for spec in specs_from_wire(items, env)] == specs
    assert sum(type(item) is list for _, items in frames for item in items) > 50


def test_row_contains_only_the_fields_specific_to_its_job() -> None:
    specs = [StartSpec(job, 1, ["true"], Environment(SHARED, {"A": job, "B": ""}), f"/{job}") for job in "xy"]
    ((_, (_, second)),) = sent(specs)
    assert second == ["y", 1, ["true"], "A=y\0B=", "/y"]


@pytest.mark.parametrize(
    "items",
    [
        [["j", 1, ["true"], "A=1", "/x"]],
        [WHOLE, ["j", 1, ["true"], "A=1"]],
        [WHOLE, ["j", 1, ["true"], "A=1", "/x", None]],
        [WHOLE, ["", 1, ["true"], "A=1", "/x"]],
        [WHOLE, ["j", "1", ["true"], "A=1", "/x"]],
        [WHOLE, ["j", 1, [], "A=1", "/x"]],
        [WHOLE, ["j", 1, ["true"], b"A=1", "/x"]],
        [WHOLE, ["j", 1, ["true"], {"A": 1}, "/x"]],
        [WHOLE, ["j", 1, ["true"], "A=1", None]],
    ],
    ids=lambda items: str(items[-1]),
)
def test_invalid_row_is_rejected(items: list[object]) -> None:
    with pytest.raises(ProtocolError):
        specs_from_wire(items, {})


def test_report_row_round_trips_and_ignores_extra_fields() -> None:
    report = AttemptReport("j", 2, "exited", 3, 4, 5, 6, 7, "exit", "why", {"max_rss_mb": 8.0})
    (message,) = FrameReader().feed(pack("reports", items=[report.to_row(), (*report.to_row(), "new")]))
    assert list(map(AttemptReport.from_wire, message["items"])) == [report, report]


async def test_program_is_looked_up_in_the_path_of_its_row(running, tmp_path: Path) -> None:
    (tmp_path / "mine").symlink_to("/usr/bin/env")
    envs = {"first": {"PATH": "/nowhere", "A": "1"}, "second": {"A": "a=b", "PATH": str(tmp_path)}}
    specs = [running.spec(job, "mine", env=Environment({"B": "2"}, env)) for job, env in envs.items()]
    await running.client.start(specs)
    assert [(await running.exited(job)).exit_code for job in envs] == [127, 0]
    assert running.stream(specs[1]).decode().split() == ["B=2", "A=a=b", f"PATH={tmp_path}"]
