"""The alert command gets the alert in its environment and on stdin, and is killed with its process group."""

from __future__ import annotations

import asyncio
import dataclasses
import json
import logging
import time
from pathlib import Path

import psutil
import pytest

from config.settings import AlertSettings
from coordination.events import EventBus
from p2p.monitoring.alerting.delivery.command import Command
from p2p.monitoring.alerting.delivery.notice import AlertNotice, DeliveryFailed
from p2p.monitoring.alerting.delivery.notifier import AlertNotifier
from tests.support.nodes import wait_until
from tests.support.patience import HUNG
from tests.unit.p2p.monitoring.alerting.receiver import cleared, raised, until

NOTICE = AlertNotice(
    "raised", "n1/disk_low", "disk_low", "critical", "5 MB; $(touch pwned) `id`", "disk", "n1", 1.5, 2.0
)


def script(folder: Path, text: str) -> list[str]:
    file = folder / "tell me"  # a shell would split the name at the space
    file.write_text(f"#!/bin/sh\ncd {folder}\n{text}\n")
    file.chmod(0o755)
    return [str(file), "an argument; not two"]


async def test_program_may_start_with_a_tilde(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HOME", str(tmp_path))
    script(tmp_path, "touch ran")
    await Command(["~/tell me"], timeout_seconds=HUNG).send(NOTICE)
    assert (tmp_path / "ran").exists()


async def test_command_gets_the_alert_in_environment_and_stdin(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("RINGRIFT_CLUSTER_AUTH_TOKEN", "not-for-the-command-1234")
    line = script(tmp_path, 'cat > stdin; env > env; printf "%s\\n" "$@" > arguments')
    await Command(line, timeout_seconds=10).send(NOTICE)
    told = json.loads((tmp_path / "stdin").read_text())
    assert told == NOTICE.as_json()
    environment = dict(row.partition("=")[::2] for row in (tmp_path / "env").read_text().splitlines())
    assert {name[10:].lower(): value for name, value in environment.items() if name.startswith("P2P_ALERT_")} == {
        name: str(value) for name, value in told.items()
    }
    assert (tmp_path / "arguments").read_text() == "an argument; not two\n"
    assert not (tmp_path / "pwned").exists()
    assert "RINGRIFT_CLUSTER_AUTH_TOKEN" not in environment


async def test_command_need_not_read_stdin(tmp_path: Path) -> None:
    await Command(script(tmp_path, 'echo "$P2P_ALERT_STATE" > said'), timeout_seconds=10).send(NOTICE)
    assert (tmp_path / "said").read_text() == "raised\n"


async def test_characters_invalid_in_the_environment_are_replaced(tmp_path: Path) -> None:
    odd = dataclasses.replace(NOTICE, message="died: \0 of \ud800")
    await Command(script(tmp_path, 'cat > stdin; echo "$P2P_ALERT_MESSAGE" > said'), timeout_seconds=10).send(odd)
    assert (tmp_path / "said").read_text() == "died: ? of ?\n"
    assert json.loads((tmp_path / "stdin").read_text()) == odd.as_json()


@pytest.mark.parametrize(
    ("text", "words", "again"),
    [
        ("exit 3", "exit code 3", False),
        ("exit 75", "exit code 75", True),
        ("kill -9 $$", "killed by signal 9", False),
    ],
)
async def test_failure_reports_the_exit_code_or_signal(tmp_path: Path, text: str, words: str, again: bool) -> None:
    with pytest.raises(DeliveryFailed, match=words) as error:
        await Command(script(tmp_path, text), timeout_seconds=10).send(NOTICE)
    assert (error.value.retry, error.value.maybe_delivered) == (again, False)


@pytest.mark.parametrize("command", ["/no/such/program", "/etc/passwd"])
async def test_command_that_cannot_run_fails_without_retry(command: str) -> None:
    with pytest.raises(
        DeliveryFailed, match=r"it cannot be run: (No such file or directory|Permission denied)"
    ) as error:
        await Command([command], timeout_seconds=10).send(NOTICE)
    assert not error.value.retry


async def test_at_the_timeout_the_whole_group_is_killed(tmp_path: Path) -> None:
    line = script(tmp_path, "trap '' TERM\nsleep 300 &\necho $! > child\necho $$ > leader\nwait")
    with pytest.raises(DeliveryFailed, match="still running after 1 s: killed") as error:
        async with asyncio.timeout(HUNG):
            await Command(line, timeout_seconds=1).send(NOTICE)
    assert (error.value.retry, error.value.maybe_delivered) == (True, True)
    for name in ("leader", "child"):
        pid = int((tmp_path / name).read_text())
        wait_until(lambda: not psutil.pid_exists(pid) or psutil.Process(pid).status() == psutil.STATUS_ZOMBIE)  # noqa: B023


async def test_a_node_that_stops_leaves_no_command_behind(tmp_path: Path) -> None:
    line = script(tmp_path, "echo $$ > leader\nexec sleep 300")
    notifier, bus = AlertNotifier(AlertSettings(command=tuple(line), timeout_seconds=300), "n1"), EventBus()
    await notifier.start()
    bus.subscribe(notifier.on_events)
    bus.publish([raised("a", at=time.time())])
    leader = tmp_path / "leader"
    await until(lambda: leader.exists() and leader.read_text().strip() != "")
    await notifier.stop()
    pid = int(leader.read_text())
    wait_until(lambda: not psutil.pid_exists(pid) or psutil.Process(pid).status() == psutil.STATUS_ZOMBIE)


async def test_raised_and_cleared_notifications_arrive_in_order(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    line = script(
        tmp_path, 'echo "$P2P_ALERT_STATE $P2P_ALERT_ALERT" >> said; test -e tried || { touch tried; exit 75; }'
    )
    notifier, bus = AlertNotifier(AlertSettings(command=tuple(line)), "n1", pause_seconds=0.02), EventBus()
    await notifier.start()
    bus.subscribe(notifier.on_events)
    with caplog.at_level(logging.WARNING, logger="p2p"):
        now = time.time()
        bus.publish([raised("a", at=now), raised("b", at=now)])
        await until(lambda: notifier.stats["alerts_told"] == 2)
        bus.publish([cleared("a", at=now + 1, since=now)])
        await notifier.stop()
    assert (tmp_path / "said").read_text().splitlines() == ["raised a", "raised a", "raised b", "cleared a"]
    assert caplog.records == []
