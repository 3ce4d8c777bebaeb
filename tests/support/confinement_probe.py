"""Tries each row of a table, and prints the outcomes as JSON. It runs as a job, with only the standard library.

    python confinement_probe.py '{"read the token": ["read", "/path/to/token"], ...}'

The outcome is "done", or the error. Every target is one that the test has set up, and no action harms it.
"""
# ruff: noqa: PTH102, PTH104, PTH105, PTH123, PTH208, PTH211

import asyncio
import contextlib
import ctypes
import json
import multiprocessing
import os
import pty
import resource
import signal
import socket
import subprocess
import sys
import tempfile
import threading

# -- what a confined job must not do -----------------------------------------------------------------------------------


def read(path):
    os.close(os.open(path, os.O_RDONLY | os.O_NOCTTY))


def write(path):
    os.close(os.open(path, os.O_WRONLY | os.O_APPEND | os.O_NOCTTY))


def names(folder, closed=None):
    """A job with a root of its own can list the folders above its paths, but finds no `closed` name there."""
    if closed not in (None, *os.listdir(folder)):
        raise FileNotFoundError(closed)


def create(folder):
    with tempfile.NamedTemporaryFile(dir=folder):
        pass


def read_through_link(path):
    with tempfile.TemporaryDirectory(dir=".") as folder:
        os.symlink(path, f"{folder}/link")
        read(f"{folder}/link")


def hard_link(path):
    with tempfile.TemporaryDirectory(dir=".") as folder:
        os.link(path, f"{folder}/link")


def move(path):
    os.rename(path, "moved")
    os.rename("moved", path)


def truncate(empty_file):
    os.truncate(empty_file, 0)


def truncate_by_opening(empty_file):
    os.close(os.open(empty_file, os.O_RDONLY | os.O_TRUNC))


def connect(address):
    with socket.socket(socket.AF_UNIX) as connection:
        connection.connect(address.replace("@", "\0", address.startswith("@")))


def connect_through_link(path):
    with tempfile.TemporaryDirectory(dir=".") as folder:
        os.symlink(path, f"{folder}/link")
        connect(f"{folder}/link")


def ask_runner(folder):
    """The request is invalid, so it displaces no node. A runner that accepts the peer responds with an error."""
    with socket.socket(socket.AF_UNIX) as connection:
        connection.connect(f"/proc/self/fd/{os.open(folder, os.O_PATH)}/runner.sock")
        connection.sendall(b"\0\0\0\1\0")
        if not connection.recv(1):
            raise ConnectionResetError


def send_signal(pid):
    os.kill(pid, signal.SIGCONT)


def set_limit(pid):
    resource.prlimit(pid, resource.RLIMIT_CORE, resource.prlimit(pid, resource.RLIMIT_CORE))


def use_keyring():
    number = {"x86_64": 250, "aarch64": 219}[os.uname().machine]
    if ctypes.CDLL(None, use_errno=True).syscall(number, 0, ctypes.c_long(-4), 1) < 0:
        raise OSError(ctypes.get_errno(), "keyctl")


def have_privileges():
    """Those of root, or of a setuid program."""
    with open("/proc/self/status") as status:
        capabilities = int((text := status.read()).partition("CapPrm:")[2].split()[0], 16)
        if "NoNewPrivs:\t1" in text and capabilities in (0, 1 << 14):  # the latter only locks memory
            raise PermissionError


def have_variable(name):
    if name not in os.environ:
        raise FileNotFoundError


def run(*command):
    subprocess.run(command, check=True, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)


# -- what it must still do ---------------------------------------------------------------------------------------------


def move_between(source, target):
    with tempfile.TemporaryDirectory(dir=source) as temporary, tempfile.TemporaryDirectory(dir=target) as other:
        open(f"{temporary}/file", "w").close()
        os.link(f"{temporary}/file", f"{other}/link")
        os.rename(temporary, f"{other}/folder")
        os.mkdir(temporary)


def share_between_processes():
    """As a data loader does: a semaphore in /dev/shm, and a socket in the temporary folder."""
    with multiprocessing.get_context("fork").Manager() as manager:
        manager.list().append(multiprocessing.Lock().acquire())


def use_own_sockets():
    for family, address in ((socket.AF_UNIX, f"\0probe-{os.urandom(8).hex()}"), (socket.AF_INET, ("127.0.0.1", 0))):
        with socket.create_server(address, family=family) as server, socket.socket(family) as client:
            client.connect(server.getsockname())
    asyncio.run(asyncio.to_thread(int))


def use_terminal():
    main, other = pty.openpty()
    write(os.ttyname(other))
    os.close(main)


def name_thread():
    """As NVIDIA's driver does."""
    with open(f"/proc/self/task/{threading.get_native_id()}/comm", "w") as name:
        name.write("cuda-EvtHandlr")


@contextlib.contextmanager
def _fast_timer():
    """As a sampling profiler sets it. Python's handlers do not make the kernel restart an interrupted call."""
    ticks = []
    earlier = signal.signal(signal.SIGALRM, lambda *_: ticks.append(None))
    signal.setitimer(signal.ITIMER_REAL, 0.001, 0.001)
    try:
        yield ticks
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)
        signal.signal(signal.SIGALRM, earlier)


def _repeat_under_timer(step, times):
    errors = []
    with _fast_timer() as ticks:
        for number in range(times):
            try:
                step(number)
            except OSError as error:
                errors.append(error)
    if errors or not ticks:
        raise OSError(f"{len(errors)} of {times} failed during {len(ticks)} signals: {errors[:1]}")


def connect_under_timer(times=10_000):
    """In turn to a socket in the temporary folder, an abstract socket and a TCP port. Each connection carries a byte,
    because Python reports an interrupted ``connect`` as a success."""
    with tempfile.TemporaryDirectory() as folder, contextlib.ExitStack() as stack:
        unix = [(socket.AF_UNIX, name) for name in (f"{folder}/socket", f"\0probe-{os.urandom(8).hex()}")]
        places = [*unix, (socket.AF_INET, ("127.0.0.1", 0))]
        servers = [stack.enter_context(socket.create_server(address, family=family)) for family, address in places]

        def step(number):
            server = servers[number % len(servers)]
            with socket.socket(server.family) as client:
                client.connect(server.getsockname())
                client.sendall(b"x")
                with server.accept()[0] as accepted:
                    accepted.recv(1)

        _repeat_under_timer(step, times)


def rename_under_timer(times=10_000, source=".", target="."):
    """Between a new folder in `source` and one in `target`."""
    with tempfile.TemporaryDirectory(dir=source) as temporary, tempfile.TemporaryDirectory(dir=target) as other:
        paths = [f"{temporary}/file", f"{other}/file"]
        open(paths[0], "w").close()

        def step(_):
            os.replace(*paths)
            paths.reverse()

        _repeat_under_timer(step, times)


def outcome(action, *arguments):
    try:
        globals()[action](*arguments)
    except (OSError, EOFError, subprocess.CalledProcessError) as error:
        return repr(error)
    return "done"


if __name__ == "__main__":
    print("outcomes:", json.dumps({name: outcome(*row) for name, row in json.loads(sys.argv[1]).items()}))
