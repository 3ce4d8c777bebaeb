"""One computer in the lab: boot it, type commands on it, and cut its power."""

from __future__ import annotations

import copy
import os
import shlex
import signal
import socket
import subprocess
import tempfile
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import psutil

from tests.lab import disk, packages
from tests.lab.network import Switch, block_inbound, socket_beside
from tests.lab.spec import DRIVER, SHARED, Spec
from tests.support.nodes import wait_until
from tests.support.patience import HUNG
from tests.support.platforms.fake_driver import FakeDriver

BOOT = Path(__file__).with_name("boot.sh")
NAMESPACES = ("--net", "--mount", "--pid", "--uts", "--ipc")
COMMAND_SECONDS = 16 * HUNG  # only ends a command that hangs


class Machine:
    """A machine is off until `power_on`. Its disk lasts until its folder is deleted.

    `gpus` is its driver, if it has GPUs. The pids that the driver takes are those on the machine.
    """

    def __init__(self, spec: Spec, folder: Path, switch: Switch, authorized_key: str, shared: Path | None) -> None:
        self.spec, self.name, self.address = spec, spec.name, spec.address
        self._switch, self._shared = switch, shared
        self._image = disk.make_image(spec, folder, authorized_key)
        self.gpus = FakeDriver(folder / "driver", spec.gpus, machine=spec.name) if spec.gpus else None
        self._unshare: subprocess.Popen[bytes] | None = None
        self._variables: dict[str, str] = {}
        self._init = 0  # the pid of its process 1, outside of its namespace

    def __repr__(self) -> str:
        return f"<{self.name} at {self.address}>"

    # -- power and network -------------------------------------------------------------------------------------------

    @property
    def is_on(self) -> bool:
        return self._unshare is not None

    def power_on(self) -> None:
        """Boot from the disk. Only sshd starts, as on a rented container."""
        assert not self.is_on, f"{self.name} is already on"
        wait_until(lambda: not disk.is_mounted(self._image))
        mounts = ["ro", packages.WHEELS, disk.WHEELS, "ro", packages.ENVIRONMENTS, packages.ENVIRONMENTS_PREFIX]
        if self.spec.conda:
            mounts += ["ro", packages.conda(), packages.CONDA_PREFIX]
        if self.spec.engine == "apptainer":
            mounts += ["ro", packages.apptainer(), packages.APPTAINER_PREFIX]
        if self.gpus:
            self.gpus.reboot()
            mounts += ["rw", self.gpus.folder, DRIVER]
        if self._shared:
            mounts += ["rw", self._shared, SHARED]
        unshare = subprocess.Popen(
            ["unshare", *NAMESPACES, "--fork", "--kill-child", "bash", BOOT, self._image, *mounts],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            env={"PATH": "/usr/sbin:/usr/bin:/sbin:/bin"},
            start_new_session=True,
        )
        if (first := unshare.stdout.readline()) != b"ready\n":
            raise RuntimeError(f"{self.name} did not boot: {(first + unshare.communicate()[0]).decode()}")
        self._unshare, self._init = unshare, psutil.Process(unshare.pid).children()[0].pid
        self._switch.plug(self.spec, self._init)

    def cut_power(self) -> None:
        """Stop the machine instantly. Its peers receive no packet about it, and writes without fsync may be lost."""
        assert self.is_on, f"{self.name} is already off"
        self._switch.unplug(self.spec)
        disk.stop_writing(self.path("/"))
        self.destroy()

    def spot_notice(self, seconds: float = 120) -> None:
        """Reclaim the machine as a provider does: send SIGTERM to the node, and cut the power when the node has exited
        or the notice is over."""
        self.run(f'node=$(cat p2p-fleet/data/*/node.lock); kill "$node"; timeout {seconds} tail -f --pid "$node" '
                 "/dev/null || true")  # fmt: skip
        self.cut_power()

    def processes(self) -> list[psutil.Process]:
        """The processes that run in the background, as seen from outside the machine."""
        return psutil.Process(self._init).children(recursive=True)

    def start_node(self) -> None:
        """Start the installed node as a provider's startup script does (docs/operating/fleet.md)."""
        self.run("setsid python3 -I p2p-fleet/fleet/keeper.py ~/p2p-fleet > /dev/null 2>&1 &")

    def occupy_gpu(self, gpu: int, memory_mb: int = 1_000) -> int:
        """Start a process outside the queue that computes on the GPU, and return its pid."""
        pid = int(self.run("setsid sleep infinity > /dev/null 2>&1 & echo $!"))
        return self.gpus.occupy(gpu, pid, memory_mb)

    def disconnect(self) -> None:
        self._switch.set_connected(self.spec, False)

    def reconnect(self) -> None:
        self._switch.set_connected(self.spec, True)

    def limit_download(self, *, megabits: int | None) -> None:
        """Slow down the packets that the machine receives, until the next boot or a call with None."""
        self._switch.limit_download(self.spec, megabits)

    def received_bytes(self) -> int:
        """The bytes that its network interface has received since it booted, with the packets' headers."""
        return self._interface_counter(0)

    def sent_bytes(self) -> int:
        return self._interface_counter(8)

    def _interface_counter(self, column: int) -> int:
        counters = Path(f"/proc/{self._init}/net/dev").read_text()
        return int(counters.partition(f"{self.spec.interface}:")[2].split()[column])

    def block_inbound(self) -> None:
        """Accept no connections, including ssh, until the next boot."""
        block_inbound(self._init)

    def connect(self, address: str, port: int) -> socket.socket:
        """Open a TCP connection from this machine, for a test to use."""
        connection = socket_beside(self._init)
        try:
            connection.settimeout(HUNG)
            connection.connect((address, port))
        except OSError:
            connection.close()
            raise
        return connection

    def destroy(self) -> None:
        """Kill every process of the machine."""
        if self._unshare is not None:
            if self._unshare.poll() is None:
                os.kill(self._init, signal.SIGKILL)
            self._unshare.communicate(timeout=HUNG)
            self._unshare = None

    # -- commands and files ------------------------------------------------------------------------------------------

    def with_variables(self, **variables: str) -> Machine:
        """The same machine until its next boot, with these variables in every shell."""
        other = copy.copy(self)
        other._variables = variables
        return other

    def login(self, *arguments: str) -> list[str]:
        """Return the command that starts the user's login shell with these arguments, in the user's home."""
        spec = self.spec
        enter = ["nsenter", f"-t{self._init}", *NAMESPACES, f"--setuid={spec.uid}", f"--setgid={spec.uid}"]
        variables = {"HOME": spec.home, "USER": spec.user, "LOGNAME": spec.user, "PATH": disk.search_path(spec)}
        variables |= {
            "LANG": "C.UTF-8",
            "SHELL": "/bin/bash",
            "TERM": os.environ.get("TERM", "dumb"),
            **self._variables,
        }
        environment = ["env", "-i", f"--chdir={spec.home}", *(f"{name}={value}" for name, value in variables.items())]
        return [*enter, *environment, "bash", "--login", *arguments]

    def start(self, script: str, **popen: Any) -> subprocess.Popen[str]:
        """Start a script as the user. It stops at the first command that fails."""
        assert self.is_on, f"{self.name} is off"
        command = self.login("-euo", "pipefail", "-c", script)
        return subprocess.Popen(command, stdin=subprocess.DEVNULL, text=True, umask=0o022, **popen)

    def attempt(self, script: str) -> subprocess.CompletedProcess[str]:
        """Run a script as the user, and return its exit code and output."""
        # Files instead of pipes: a program that the script leaves in the background would keep a pipe open.
        with tempfile.TemporaryFile("a+") as out, tempfile.TemporaryFile("a+") as err:
            for stream in (out, err):
                os.fchown(stream.fileno(), self.spec.uid, self.spec.uid)  # for redirections to /dev/stdout
            process = self.start(script, stdout=out, stderr=err)
            try:
                process.wait(COMMAND_SECONDS)
            except subprocess.TimeoutExpired:
                process.kill()
                process.wait()
            out.seek(0)
            err.seek(0)
            return subprocess.CompletedProcess(script, process.returncode, out.read(), err.read())

    def run(self, script: str, *, code: int = 0) -> str:
        """Run a script as the user and return its standard output. Fail unless it exits with `code`."""
        done = self.attempt(script)
        output = f"{done.stdout[-3_000:]}\n{done.stderr[-3_000:]}"
        assert done.returncode == code, f"{self.name}: exit code {done.returncode}\n{script}\n---\n{output}"
        return done.stdout

    def path(self, name: str) -> Path:
        """Return a path through which tests can read a file of the machine. `name` is relative to the user's home."""
        assert self.is_on, f"{self.name} is off"
        return Path(f"/proc/{self._init}/root{Path(self.spec.home, name)}")

    def write(self, files: Mapping[str, str | bytes]) -> None:
        """Create files that belong to the user. Files that begin with ``#!`` are executable."""
        self.run(shlex.join(["mkdir", "-p", *{str(Path(name).parent) for name in files}]))
        for name, content in files.items():
            data, file = content.encode() if isinstance(content, str) else content, self.path(name)
            file.write_bytes(data)
            file.chmod(0o755 if data.startswith(b"#!") else 0o644)
            os.chown(file, self.spec.uid, self.spec.uid)


class Folder:
    """A new folder in the home of a machine's user. The methods are those of `Machine`, relative to the folder."""

    def __init__(self, machine: Machine, name: str) -> None:
        self._machine, self._name = machine, name
        machine.run(f"mkdir {name}")

    def start(self, script: str, **popen: Any) -> subprocess.Popen[str]:
        return self._machine.start(f"cd {self._name}\n{script}", **popen)

    def attempt(self, script: str) -> subprocess.CompletedProcess[str]:
        return self._machine.attempt(f"cd {self._name}\n{script}")

    def run(self, script: str, *, code: int = 0) -> str:
        return self._machine.run(f"cd {self._name}\n{script}", code=code)

    def path(self, name: str) -> Path:
        return self._machine.path(f"{self._name}/{name}")

    def write(self, files: Mapping[str, str | bytes]) -> None:
        self._machine.write({f"{self._name}/{name}": content for name, content in files.items()})
