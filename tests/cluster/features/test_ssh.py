"""OpenSSH's client, scp, sftp and rsync enter a job on a real node with TLS, configured by
``p2pctl jobs ssh-config``."""

from __future__ import annotations

import os
import random
import shlex
import socket
import subprocess
import sys
import termios
from collections.abc import Iterator
from pathlib import Path

import psutil
import pytest

from p2p.deploy.ssh.openssh import asyncssh
from p2p.features.interactive.in_job.entry import INPUT_FILE
from tests.support.cli import USAGE, p2pctl
from tests.support.nodes import NodeProcess, wait_until
from tests.support.patience import HUNG
from tests.support.platforms.programs import needs
from tests.support.ports import free_port
from tests.support.processes import wait_ended
from tests.support.secured import log_of, secured_node
from tests.support.sources.documents import Page, run
from tests.support.ssh_client import Ssh
from tests.support.terminals import OnTerminal

DATA = random.Random(1).randbytes(10_000_000)  # more than the windows of both sides


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NodeProcess]:
    with secured_node(tmp_path_factory.mktemp("node")) as node:
        yield node


def start_job(node: NodeProcess, **fields: object) -> str:
    job = node.submit(command=["/bin/sh", "-c", "echo ready; exec /bin/sleep 100000"], max_attempts=1, **fields)
    node.wait_for(job, "running")
    wait_until(lambda: "ready" in log_of(node, job))
    return job


@pytest.fixture(scope="module")
def work(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return tmp_path_factory.mktemp("work")


@pytest.fixture(scope="module")
def job(node: NodeProcess, work: Path) -> str:
    return start_job(node, cwd=str(work), env={"OF_JOB": "yes", "SHELL": "/bin/bash"})


@pytest.fixture(scope="module")
def ssh(node: NodeProcess, tmp_path_factory: pytest.TempPathFactory) -> Ssh:
    return Ssh(node, tmp_path_factory.mktemp("laptop") / "it's 100% odd")


@pytest.fixture(scope="module")
def shared(ssh: Ssh, job: str) -> Iterator[Ssh]:
    """One connection for many sessions, which saves the start of two Python programs for each."""
    with ssh.shared(f"{job}.p2p") as shared:
        yield shared


def test_command_has_the_jobs_directory_variables_streams_and_exit_code(ssh, node, job, work):
    script = 'pwd; echo "$OF_JOB $P2P_JOB_ID $SENT"; cat; echo problem >&2; exit 7'
    done = ssh.run("ssh", "-o", "SetEnv=SENT=too", f"{node.job(job)['number']}.p2p", script, input=b"in\0\xff")
    assert (done.returncode, done.stderr) == (7, b"problem\n"), "there is no warning about the host key"
    assert done.stdout == f"{work}\nyes {job} too\n".encode() + b"in\0\xff"
    assert str(node.token) not in ssh.config.read_text()


def test_script_on_standard_input_runs_without_a_terminal(shared, job):
    assert shared.out("ssh", "-T", f"{job}.p2p", "bash", input=b"[ -t 0 ] || echo $((6 * 7))\n") == "42\n"
    assert shared.out("ssh", "-T", f"{job}.p2p", input=b"echo $OF_JOB\n") == "yes\n"


def test_large_streams_pass_in_both_directions_at_once(shared, job):
    assert shared.run("ssh", f"{job}.p2p", "cat", input=DATA).stdout == DATA


def test_command_stops_when_the_client_closes_its_output(shared, job):
    with shared.start("ssh", f"{job}.p2p", "yes", stdout=subprocess.PIPE) as client:
        assert client.stdout.readline() == b"y\n"
        client.stdout.close()
        client.wait(HUNG)


def test_terminal_has_the_clients_size_and_modes_and_passes_ctrl_c(ssh, job, tmp_path):
    script = "trap 'stty size' WINCH; trap 'exit 9' INT; stty -a; echo $TERM ready; while :; do sleep 0.05; done"
    client = shlex.join(ssh.command("ssh", "-t", f"{job}.p2p", script))
    with OnTerminal(["sh", "-c", f"stty erase ^H -ixon; exec {client}"], cwd=tmp_path, env=ssh.env) as terminal:
        wait_until(lambda: "ready" in terminal.raw, seconds=HUNG)
        for words in ("rows 30; columns 100", "; erase = ^H", "-ixon", "xterm-256color ready"):
            assert words in terminal.raw
        terminal.resize(77, 22)
        wait_until(lambda: "22 77" in terminal.raw, seconds=HUNG)
        terminal.press(terminal.modes[6][termios.VINTR])
        assert terminal.end() == 9


@pytest.mark.parametrize("program", [["scp"], ["scp", "-O"], ["rsync", "-a"]], ids=" ".join)
def test_files_are_copied_relative_to_the_jobs_directory(shared, job, work, tmp_path, program):
    (tmp_path / "sent").mkdir()
    (tmp_path / "sent/a file").write_bytes(DATA)
    shared.out(*program, "-r", tmp_path / "sent", f"{job}.p2p:{tmp_path.name}")
    shared.out(*program, "-r", f"{job}.p2p:{tmp_path.name}", tmp_path / "back")
    for folder in (work / tmp_path.name, tmp_path / "back"):
        assert [file.read_bytes() == DATA for file in folder.rglob("a file")] == [True]
    missing = shared.run(*program, f"{job}.p2p:missing", tmp_path)
    assert missing.returncode and b"No such file" in missing.stderr


def test_sftp_lists_renames_and_links(shared, job, work):
    script = f"pwd\nmkdir made\nput {shlex.quote(__file__)} made/a\nrename made/a made/b\nsymlink b made/c\nls made\n"
    out = shared.out("sftp", "-b", "-", f"{job}.p2p", input=script.encode())
    assert f"directory: {work}\n" in out
    assert out.split()[-2:] == ["made/b", "made/c"]
    assert (work / "made/c").read_text() == Path(__file__).read_text()


@pytest.mark.parametrize("option", ["-L", "-R", "-D"])
def test_ports_are_forwarded_and_only_commands_count_as_input(shared, node, job, option):
    marker, port = node.data / f"jobs/{job}.1" / INPUT_FILE, free_port()
    marker.touch()
    os.utime(marker, (0, 0))
    with socket.create_server(("127.0.0.1", 0)) as server:
        target = server.getsockname()[1]
        forward = f"127.0.0.1:{port}" + f":127.0.0.1:{target}" * (option != "-D")
        shared.out("ssh", "-O", "forward", option, forward, f"{job}.p2p")
        with socket.create_connection(("127.0.0.1", port), HUNG) as near, near.makefile("rb") as replies:
            if option == "-D":
                near.sendall(b"\4\1" + target.to_bytes(2) + socket.inet_aton("127.0.0.1") + b"\0")  # SOCKS 4
                assert replies.read(8)[1] == 90
            near.sendall(b"ping")
            near.shutdown(socket.SHUT_WR)
            with server.accept()[0] as far, far.makefile("rb") as requests:
                far.sendall(requests.read().upper())
            assert replies.read() == b"PING"
    assert marker.stat().st_mtime == 0
    with shared.start("ssh", f"{job}.p2p", "echo; cat", stdin=subprocess.PIPE, stdout=subprocess.PIPE) as client:
        client.stdout.readline()
        os.utime(marker, (0, 0))
        wait_until(lambda: os.write(client.stdin.fileno(), b"x") and marker.stat().st_mtime)
        client.communicate(timeout=HUNG)


def test_unsupported_requests_are_rejected_visibly(shared, job):
    public = shared.run("ssh", "-O", "forward", "-R", f"0.0.0.0:{free_port()}:127.0.0.1:9", f"{job}.p2p")
    assert public.returncode and b"forwarding failed" in public.stderr
    assert shared.run("ssh", "-s", f"{job}.p2p", "netconf").returncode == 255


def test_finished_job_is_reported_in_one_line(ssh, node):
    finished = node.submit(command=["true"])
    node.wait_for(finished, "completed")
    done = ssh.run("ssh", f"{finished}.p2p", "true")
    (line,) = [line for line in done.stderr.decode().splitlines() if line.startswith("p2pctl: ")]
    assert done.returncode == 255 and finished in line and "completed" in line


@pytest.mark.parametrize(("host", "words"), [("zzzz.p2p", "there is no job"), ("JOB.rank3.p2p", "rank")])
def test_unknown_job_or_rank_is_reported(ssh, job, host, words):
    done = ssh.run("ssh", host.replace("JOB", job), "true")
    assert done.returncode == 255 and words in done.stderr.decode().splitlines()[0]


def test_other_user_is_rejected(node, job, tmp_path):
    status, user = node.request("POST", "/users", {"name": "bob", "role": "member"})
    assert status in (200, 201), user
    done = Ssh(node, tmp_path / "other", token=user["token"]).run("ssh", f"{job}.p2p", "echo inside")
    assert (done.returncode, done.stdout) == (255, b"")
    assert done.stderr.startswith(b"p2pctl: ") and b"only an admin" in done.stderr, done.stderr


def test_hang_up_spares_daemons_until_the_job_ends(ssh, node, tmp_path):
    job = start_job(node)
    daemon = psutil.Process(int(ssh.out("ssh", f"{job[:-2]}.p2p", "setsid nohup sleep 1000 >/dev/null 2>&1 & echo $!")))
    with ssh.start("ssh", "-tt", f"{job}.p2p", "echo $$; exec sleep 1000", stdout=subprocess.PIPE) as client:
        on_terminal = psutil.Process(int(client.stdout.readline()))
        client.kill()
    wait_ended([on_terminal])
    assert daemon.is_running()
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
    with ssh.start("ssh", f"{job}.p2p", "echo; exec sleep 1000", **pipes) as client:
        client.stdout.readline()
        node.request("POST", f"/jobs/{job}/cancel", {})
        assert b"the job has ended" in client.communicate(timeout=HUNG)[1]
    wait_ended([daemon])


def test_scp_protocol_works_in_a_job_without_scp(ssh, node, tmp_path):
    job = start_job(node, env={"PATH": "/nowhere", "HOME": str(tmp_path)})
    (tmp_path / "sent").write_bytes(DATA)
    with ssh.shared(f"{job}.p2p") as shared:
        assert shared.run("ssh", f"{job}.p2p", "command -v scp").stdout == b""
        shared.out("scp", "-O", tmp_path / "sent", f"{job}.p2p:~/there")
        shared.out("scp", "-O", f"{job}.p2p:~/th*", tmp_path / "back")
        assert shared.run("scp", "-O", f"{job}.p2p:missing", tmp_path).returncode == 1
    assert (tmp_path / "there").read_bytes() == (tmp_path / "back").read_bytes() == DATA
    node.request("POST", f"/jobs/{job}/cancel", {})


def test_agent_is_forwarded(ssh, job, tmp_path):
    client = shlex.join(ssh.command("ssh", "-A", f"{job}.p2p", "ssh-add -l"))
    script = f"ssh-keygen -q -t ed25519 -N '' -C my-key -f key; ssh-add -q key; {client}"
    assert "my-key" in run(shlex.join([needs("ssh-agent"), "sh", "-ec", script]), tmp_path)


async def test_signals_pass_in_both_directions(ssh, job):
    """OpenSSH's client can neither send a signal nor show one."""
    options = {"config": [], "known_hosts": None, "client_keys": None, "agent_path": None}
    async with asyncssh.connect("job", proxy_command=["sh", "-c", ssh.proxy(f"{job}.p2p")], **options) as connection:
        process = await connection.create_process("echo; exec sleep 1000")
        await process.stdout.readline()
        process.send_signal("USR1")
        assert (await process.wait()).exit_signal[0] == "USR1"


def test_token_in_a_variable_is_left_out_with_a_warning():
    said = p2pctl("jobs", "ssh-config", "--domain", "lab", P2P_URL="http://127.0.0.1:1", P2P_TOKEN="a-secret-token")
    assert "Host *.lab\n" in said.out and "--url http://127.0.0.1:1 " in said.out
    assert "a-secret-token" not in said.out and "p2pctl login" in said.err
    p2pctl("jobs", "ssh-config", "--domain", "a b").refused(USAGE, "--domain")


def test_commands_of_the_page(node, tmp_path):
    """OpenSSH ignores HOME, so a wrapper names the configuration."""
    home, project = tmp_path / "home", tmp_path / "project"
    for folder in (home / "bin", project):
        folder.mkdir(parents=True)
    for name in ("ssh", "scp", "sftp"):
        (home / "bin" / name).write_text(f'#!/bin/sh\nexec {needs(name)} -F {home}/.ssh/config "$@"\n')
        (home / "bin" / name).chmod(0o755)
    (project / "train.py").write_text("print(42)\n")
    login = {"P2P_URL": node.url, "P2P_TLS_CA": node.settings["tls_ca"], "P2P_TOKEN": node.token}
    path = f"{home}/bin:{Path(sys.executable).parent}:{os.environ['PATH']}"
    with Page("docs/guides/interactive.md") as page:
        _, configure, use = page.take("bash")  # test_shell runs the first
        script = (configure + use).replace("6006", str(free_port()))
        out = run(script, project, HOME=str(home), PATH=path, **login)
    assert "42\n" in out
    assert (project / "copy/train.py").exists()
