"""The service managers that keep the node running: systemd, or `p2p.startup.respawn` without it."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import time
from pathlib import Path

from p2p.deploy.onhost import node_client, processes
from p2p.deploy.onhost.local_host import LocalHost
from p2p.deploy.onhost.protocol import JsonObject, OrderError

START_SECONDS = 20.0
SYSTEMCTL_SECONDS = 150.0  # the unit gives a hung node two minutes to stop
TAIL_BYTES = 200_000


def manager_of(host: LocalHost) -> Systemd | Nohup:
    return Systemd(host) if host.service == "systemd" else Nohup(host)


class Nohup:
    """The service manager of a host without systemd: ``keeper.py``, in a session of its own."""

    def __init__(self, host: LocalHost) -> None:
        self._host = host
        self._lock = host.dir / "run/keeper.lock"
        self._wanted = host.dir / "run/wanted"

    def state(self) -> JsonObject:
        pid = processes.lock_holder(self._lock)
        return {"kind": "nohup", "installed": self._wanted.exists(), "running": pid is not None, "pid": pid}

    def install(self) -> JsonObject:
        return {"changed": False}

    def start(self) -> None:
        host = self._host
        self._wanted.parent.mkdir(parents=True, exist_ok=True)
        self._wanted.touch()
        if processes.lock_holder(self._lock) is not None:
            return
        host.logs.mkdir(parents=True, exist_ok=True)
        with (host.logs / "p2p.log").open("ab") as log:
            respawner = subprocess.Popen(
                [sys.executable, "-I", str(host.dir / "fleet/keeper.py"), str(host.dir)],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                cwd=host.dir,
                start_new_session=True,
                umask=host.umask,
            )
        until = time.monotonic() + START_SECONDS
        while processes.lock_holder(self._lock) != respawner.pid:
            if respawner.poll() not in (None, 0) or time.monotonic() > until:
                last = self.log(1)[:500] if respawner.returncode else ""
                raise OrderError("the keeper did not start", last or f"see {host.logs / 'p2p.log'}")
            time.sleep(processes.POLL_SECONDS)

    def stop(self) -> None:
        self._wanted.unlink(missing_ok=True)
        node_client.shut_down(self._host)
        pid = processes.lock_holder(self._lock)
        processes.wait_until_ended(
            lambda: processes.lock_holder(self._lock) is None,
            on_delay=lambda: processes.send_signal(pid, signal.SIGTERM),
        )

    def ends(self) -> int:
        """The number of unrequested exits since the service started."""
        try:
            return int((self._host.dir / "run/ends").read_text())
        except (OSError, ValueError):
            return 0

    def gave_up(self) -> bool:
        return False

    def log(self, lines: int) -> str:
        return _tail(self._host.logs / "p2p.log", lines)


class Systemd:
    """A system unit for root, and a user unit otherwise."""

    def __init__(self, host: LocalHost) -> None:
        self._host = host
        self._root = os.geteuid() == 0
        self._base = ["systemctl"] if self._root else ["systemctl", "--user"]
        self._unit = f"{host.unit}.service"

    def state(self) -> JsonObject:
        properties = dict(
            line.partition("=")[::2]
            for line in self._output("show", self._unit, "-p", "ActiveState,MainPID,UnitFileState").splitlines()
        )
        pid = int(properties.get("MainPID") or 0)
        return {
            "kind": "systemd",
            "installed": properties.get("UnitFileState") == "enabled",
            "running": properties.get("ActiveState") in ("active", "activating", "reloading"),
            "pid": pid or None,
        }

    def install(self) -> JsonObject:
        """Reloads and enables the unit file, which must already be in place."""
        changed = self.state()["installed"] is False
        self._run("daemon-reload")
        self._run("enable", self._unit)
        if not self._root:
            self._enable_linger()
        return {"changed": changed}

    def start(self) -> None:
        self._output("reset-failed", self._unit)  # ignore earlier failures
        self._run("start", self._unit)

    def stop(self) -> None:
        node_client.shut_down(self._host)
        self._run("stop", self._unit)

    def disable(self) -> None:
        self._output("disable", self._unit)

    def ends(self) -> int:
        count = self._output("show", self._unit, "-p", "NRestarts").strip().partition("=")[2]
        return int(count) if count.isdigit() else 0

    def gave_up(self) -> bool:
        """Whether systemd has stopped restarting the node, as it does after an invalid setting."""
        return self._output("show", self._unit, "-p", "ActiveState").strip() == "ActiveState=failed"

    def log(self, lines: int) -> str:
        journal = ["journalctl"] if self._root else ["journalctl", "--user"]
        return self._call([*journal, "-u", self._unit, "-n", str(lines), "--no-pager", "-o", "cat"]).stdout

    def _enable_linger(self) -> None:
        """Without lingering, a user's units stop at logout."""
        user = os.environ.get("USER") or str(os.geteuid())
        for command in (["loginctl", "enable-linger"], ["sudo", "-n", "loginctl", "enable-linger", user]):
            if self._call(command).returncode == 0:
                return
        raise OrderError(
            "this user's units would stop at logout", f"run once as root on the host: loginctl enable-linger {user}"
        )

    def _run(self, *arguments: str) -> None:
        done = self._call([*self._base, *arguments])
        if done.returncode:
            reason = (done.stderr.strip().splitlines() or ["no reason was given"])[0]
            raise OrderError(f"systemctl {' '.join(arguments)}: {reason}", "or give the host `service: nohup`")

    def _output(self, *arguments: str) -> str:
        return self._call([*self._base, *arguments]).stdout

    def _call(self, command: list[str]) -> subprocess.CompletedProcess[str]:
        # An SSH login may lack this variable, which locates the user's manager.
        runtime_dir = {"XDG_RUNTIME_DIR": os.environ.get("XDG_RUNTIME_DIR") or f"/run/user/{os.geteuid()}"}
        try:
            return subprocess.run(
                command,
                capture_output=True,
                text=True,
                env={**os.environ, **runtime_dir},
                timeout=SYSTEMCTL_SECONDS,
                check=False,
            )
        except (OSError, subprocess.TimeoutExpired) as error:
            return subprocess.CompletedProcess(command, 1, "", str(error))


def _tail(path: Path, lines: int) -> str:
    try:
        with path.open("rb") as file:
            file.seek(max(path.stat().st_size - TAIL_BYTES, 0))
            text = file.read().decode(errors="replace")
    except OSError:
        return ""
    return "\n".join(text.splitlines()[-lines:])
