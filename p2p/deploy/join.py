"""Installs and starts the node of an invited machine as ``fleet up`` would, and erases it after its removal.

`p2p.access.join_script` imports this module from the unpacked wheel, so it uses only the standard library. Everything
that is likely to fail comes before the invite is used, so that the same line can be pasted again.
"""

from __future__ import annotations

import contextlib
import getpass
import io
import json
import os
import re
import signal
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

from config.access import WORKER_PREFIX
from config.atomic_files import write_private
from p2p.deploy import service
from p2p.deploy.onhost import erasure, inspection, installation, lifecycle, node_client, processes, service_managers
from p2p.deploy.onhost.local_host import LocalHost
from p2p.deploy.onhost.protocol import JsonObject, OrderError, report_progress
from p2p.deploy.onhost.token import in_file
from p2p.startup.start_line import GPU_VARIABLES

HOME = "/@home@"  # stands for the home directory in an invite
READY_SECONDS = 120.0
RECORD = "fleet/joined.json"  # what `leave` needs to know
ROTATE = "if this machine keeps the cluster token, an admin must change it: p2pctl cluster token rotate"
_PLAIN = re.compile(r"[A-Za-z0-9_./+@-]+")  # needs no quoting in YAML, a shell script or a systemd unit


def join(invite: JsonObject, wheel: bytes, ca: str, use: Callable[[], JsonObject]) -> str | None:
    """Returns an error message, or None once the node is ready. `use` uses the invite up and returns its secrets."""
    node, install, umask = invite["node"], invite["install"], os.umask(0o077)
    advice = "the invite is still valid: paste the line again afterwards"
    try:
        with contextlib.redirect_stdout(ProgressPrinter()):
            machine = _machine()
            spec = _at_home(install["host"], machine)
            spec["service"] = service.kind(spec["service"], machine)
            host = LocalHost(spec, umask)
            _check(host, machine, ca, is_member=invite["is_member"])
            if not install.get("trusted", True):
                _check_has_no_cluster_token(host)
            _install(host, install, wheel)
            signal.signal(signal.SIGHUP, lambda *_: None)  # a closed terminal must not leave the node stopped
            secrets = use()
            advice = f"the invite is used up; for another attempt, an admin runs: p2pctl fleet invite {node}"
            files = _at_home(secrets["files"], machine)
            files[f"{host.dir}/config/token"] = (f"{secrets['cluster_token']}\n", 0o600)
            files[f"{host.dir}/{RECORD}"] = (json.dumps({"host": spec, "cluster": secrets["cluster_id"]}), 0o600)
            _keep_gpu_variables(host, files)
            _start(host, machine, files, install["release"])
            advice = f"the node keeps trying, and logs to {host.logs}; to change its settings, paste a new invite"
            lifecycle.wait_ready(host, READY_SECONDS, None)
    except OrderError as error:
        return "\n  ".join(filter(None, [f"error: {node}: {error.sentence}", _for_invites(error.hint), advice]))
    except OSError as error:
        return f"error: {node}: {error}\n  {advice}"
    sys.stdout.write(f"{node} is ready: release {install['release']} in {host.dir}, run by {host.service}\n")
    if host.service == "nohup":
        sys.stdout.write(f"it does not start at boot; to start it: {_keeper_command(host)}\n")
    return None


def leave(folder: Path, *, force: bool) -> JsonObject:
    """Stops the node and its jobs, and deletes its credentials and its queue. Raises OrderError.

    Returns ``node`` and the result of `erasure.erase`. Users' files are kept, because a node that is locked out cannot
    ask the cluster whether its hand-over was complete.
    """
    try:
        record = json.loads((folder / RECORD).read_bytes())
    except FileNotFoundError:
        raise OrderError(
            "this p2pctl does not belong to a node that joined with an invite",
            "run the p2pctl in p2p-fleet/current/bin on that machine; for a host of the inventory: p2pctl fleet remove",
        ) from None
    host = LocalHost(record["host"], 0o077)
    if not force and processes.lock_holder(host.data / "node.lock") is not None:
        ready = node_client.readiness(host)
        if ready["ready"] or ready["reason"] == "draining":
            raise OrderError(
                f"{host.node_id} is still in the cluster; nothing was changed",
                f"an admin first hands its jobs and files over: p2pctl nodes remove {host.node_id}; "
                "if that has just been done, try again in a few seconds",
            )
    lifecycle.stop(host)
    lifecycle.disable(host)
    lifecycle.end_runner(host, 120.0)
    try:
        return {"node": host.node_id, **erasure.erase(host, record["cluster"])}
    except OSError as error:
        raise OrderError(f"cannot delete {error.filename}: {error.strerror}", ROTATE) from None
    except OrderError as error:
        raise OrderError(error.sentence, ROTATE) from None


def _machine() -> service.ProbedMachine:
    home, version = os.environ.setdefault("HOME", str(Path.home())), None  # cloud-init sets no HOME
    if Path("/run/systemd/system").is_dir():
        with contextlib.suppress(OSError):
            said = subprocess.run(["systemctl", "--version"], capture_output=True, text=True, check=False).stdout
            version = int(found[1]) if (found := re.match(r"systemd (\d+)", said)) else None
    user = "root" if os.geteuid() == 0 else getpass.getuser()
    return service.ProbedMachine(
        home=home.rstrip("/"), user=user, uid=os.geteuid(), python=sys.executable, systemd=version
    )


def _at_home(value: JsonObject, machine: service.ProbedMachine) -> dict[str, Any]:
    text = json.dumps(value)
    if HOME in text and not _PLAIN.fullmatch(f"{machine.home}/"):
        raise OrderError(f"the home directory {machine.home!r} has special characters", "invite with --set dir=/PATH")
    return dict(json.loads(text.replace(HOME, machine.home)))


def _check(host: LocalHost, machine: service.ProbedMachine, ca: str, *, is_member: bool) -> None:
    """Raises OrderError unless the folder is empty or has this very node."""
    settings = host.dir / "config/cluster.yaml"
    if settings.exists():
        trusted = inspection.certificates(host.cluster_ca)
        is_same_cluster = any(certificate in (trusted or "") for certificate in inspection.CERTIFICATE.findall(ca))
        is_same_node = f"node_id: {host.node_id}" in settings.read_text("utf-8").replace("'", "").splitlines()
        if not (is_same_cluster and is_same_node):
            raise OrderError(
                f"{host.dir} has {'another node' if is_same_cluster else 'a node of another cluster'}",
                f"remove that node and run {host.current}/bin/p2pctl fleet leave, or invite with --set dir=PATH",
            )
    elif is_member:
        raise OrderError(
            f"the cluster has a node with this name, and it is not in {host.dir} on this machine",
            f"invite another name, or first remove the old node: p2pctl nodes remove {host.node_id}",
        )
    if host.service == "systemd" and machine.systemd is None:
        raise OrderError("`service: systemd`, but systemd does not run here", "invite it with --set service=nohup")
    if processes.lock_holder(host.data / "node.lock") is None and (user := processes.port_user(host)):
        raise OrderError(f"port {host.port} is taken by {user}", "stop it, or invite with --set p2p_port=PORT")


def _check_has_no_cluster_token(host: LocalHost) -> None:
    if not (in_file(host) or WORKER_PREFIX).startswith(WORKER_PREFIX):
        raise OrderError(
            f"{host.dir} still has the cluster token and the data of a trusted node",
            f"delete them with {host.current}/bin/p2pctl fleet leave, or invite with --trusted",
        )


def _install(host: LocalHost, install: JsonObject, wheel: bytes) -> None:
    path = host.dir / "wheels" / install["wheel"]
    _write(path, wheel, 0o600)
    installation.install(host, install["release"], str(path), install["extras"], install["reuse"], None)


def _keep_gpu_variables(host: LocalHost, files: JsonObject) -> None:
    """Stores this shell's choice of GPUs, which systemd or a reboot would drop. The invite's own variables win."""
    path = f"{host.dir}/config/env"
    if chosen := service.environment({name: os.environ[name] for name in GPU_VARIABLES if name in os.environ}):
        files[path] = (chosen + files.get(path, [""])[0], 0o600)
        report_progress(f"keeping {' '.join(chosen.split())} in {path}")


def _start(host: LocalHost, machine: service.ProbedMachine, files: JsonObject, release: str) -> None:
    """Restarts a node that is running. Its jobs continue."""
    if host.service == "systemd":
        files[service.unit_path(host.unit, machine)] = (service.unit(str(host.dir), machine), 0o644)
    if service_managers.manager_of(host).state()["running"] or processes.lock_holder(host.data / "node.lock"):
        lifecycle.stop(host)
    for path, (text, mode) in files.items():
        _write(Path(path), text.encode(), mode)
    installation.switch(host, release)
    lifecycle.install_service(host)
    lifecycle.start(host)
    report_progress("started")
    installation.prune(host, installation.KEPT_RELEASES)


def _write(path: Path, content: bytes, mode: int) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    write_private(path, content)
    path.chmod(mode)


def _for_invites(hint: str) -> str:
    """Replaces the advice that applies only to ``fleet up``."""
    if "--wheelhouse" in hint:
        return "give pip an index or a folder of wheels (PIP_FIND_LINKS), or invite with --set reuse_packages=true"
    return hint


def _keeper_command(host: LocalHost) -> str:
    return f"setsid {sys.executable} -I {host.dir}/fleet/keeper.py {host.dir} > /dev/null 2>&1 &"


class ProgressPrinter(io.StringIO):
    """Turns the JSON lines of `report_progress` into text on stderr."""

    def write(self, text: str) -> int:
        if text.strip():
            with contextlib.suppress(OSError):  # the terminal may be gone
                sys.stderr.write(f"{json.loads(text)['say']}\n")
        return len(text)
