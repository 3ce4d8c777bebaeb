"""With ``work.job_user``, a root node runs jobs as another user, and lends them none of its own permissions."""

from __future__ import annotations

import os
import pwd
import subprocess
import sys
import sysconfig
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from p2p.system.job_user import JobUser, UnusableJobUser
from p2p.worker.launch import user_processes
from tests.support import cli
from tests.support.cli import DONE
from tests.support.inside import p2pctl
from tests.support.nodes import ROOT, NodeProcess, wait_until
from tests.support.secured import log_of, secured_node
from tests.support.ssh_client import Ssh
from tests.support.windows import check_two_starts

USER, PRIVATE = "nobody", "only root may read this"
needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="needs root")


def public_python(folder: Path) -> Path:
    """A Python with the packages of this one, which may be in root's home."""
    user, packages = JobUser.named(USER), sysconfig.get_path("purelib")
    places = (os.path.realpath(sys.executable), f"/usr/bin/python3.{sys.version_info.minor}")
    base = next(filter(user.can_reach, places), None)
    if base is None or not user.can_reach(packages) or not user.can_reach(ROOT):
        pytest.skip(f"{USER} cannot read this installation")
    subprocess.run([base, "-m", "venv", "--without-pip", folder], check=True, umask=0o022)
    (next(folder.glob("lib/*/site-packages")) / "ours.pth").write_text(f"import site; site.addsitedir({packages!r})")
    return folder / "bin/python"


@pytest.fixture(scope="module")
def public() -> Iterator[Path]:
    """A folder that every user can enter, with a `private` folder that only root can."""
    with tempfile.TemporaryDirectory(prefix="p2p-job-user-") as name:
        (folder := Path(name)).chmod(0o755)
        (folder / "private").mkdir(mode=0o700)
        (folder / "private/file").write_text(PRIVATE)
        yield folder


@pytest.fixture(scope="module")
def node(public: Path) -> Iterator[NodeProcess]:
    node = secured_node(public / "installation", work={"job_user": USER})
    node.prefix = ["sh", "-c", f'shift; exec {public_python(public / "venv")} "$@"', "sh"]
    node.environment = {"XDG_STATE_HOME": str(public), "HOME": str(public / "private")}
    with node:
        yield node


def run(node: NodeProcess, script: str, **fields: Any) -> dict[str, Any]:
    """The job's record, with its output as `out`."""
    job = node.submit(command=["sh", "-ec", script], **{"max_attempts": 1} | fields)
    return node.wait_for(job, "completed", "failed") | {"out": log_of(node, job)}


def outputs(node: NodeProcess, job: dict[str, Any], into: Path) -> dict[str, str]:
    p2pctl("fetch", job["id"], into, **client_of(node))
    return {str(path.relative_to(into)): path.read_text() for path in into.rglob("[!.]*") if path.is_file()}


def client_of(node: NodeProcess) -> dict[str, str]:
    ca = node.settings["tls_ca"]
    return {"P2P_URL": node.url, "P2P_TLS_CA": ca, "RINGRIFT_CLUSTER_AUTH_TOKEN": str(node.token)}


def upload(node: NodeProcess, folder: Path, *words: str) -> dict[str, Any]:
    said = p2pctl("submit", "--max-attempts", "1", "--working-dir", folder, *words, **client_of(node))
    assert said.code == DONE, said.err
    return node.wait_for(said.out.strip(), "completed", "failed")


@needs_root
def test_job_runs_as_the_user_with_a_home_logs_a_result_and_the_commands(node: NodeProcess) -> None:
    script = """id -u; id -G; echo $USER; cat; touch ~/file "$UV_CACHE_DIR/file"; echo error > /dev/stderr
        echo 7 > result.json; p2pctl cluster whoami > /dev/null; python -c pass"""
    job, entry = run(node, script, stdin="input\n", requires={"memory_mb": 300}), pwd.getpwnam(USER)
    assert (job["state"], job["result"]) == ("completed", 7), job["error"]
    groups = " ".join(map(str, os.getgrouplist(USER, entry.pw_gid)))
    assert job["out"].splitlines() == [str(entry.pw_uid), groups, USER, "input"]


@needs_root
def test_setup_inputs_and_outputs_belong_to_the_user(node: NodeProcess, tmp_path: Path) -> None:
    (tmp_path / "code").mkdir()
    (tmp_path / "code/file").write_text("a")
    assert p2pctl("files", "put", tmp_path / "code", "data", **client_of(node)).code == DONE
    script = "echo b >> file; echo c >> data/file; cat who file data/file > $P2P_OUTPUT_DIR/all"
    flags = ("--setup", "id -un > who", "--input", "data", "--env", "P2P_INPUT_MODE=overlay")
    job = upload(node, tmp_path / "code", *flags, "--", "sh", "-ec", script)
    assert outputs(node, job, tmp_path / "fetched") == {"all": f"{USER}\nab\nac\n", "file": "ab\n"}, job["error"]


@needs_root
def test_window_belongs_to_the_user(node: NodeProcess, tmp_path: Path) -> None:
    check_two_starts(lambda *words: p2pctl(*words, **client_of(node)), tmp_path)


@needs_root
def test_checkpoints_are_restored_for_the_user(node: NodeProcess) -> None:
    script = "echo $P2P_ATTEMPT >> $P2P_CHECKPOINT_DIR/steps; cat $P2P_CHECKPOINT_DIR/steps; [ $P2P_ATTEMPT = 2 ]"
    assert run(node, script, max_attempts=2, retry_backoff_seconds=0)["out"] == "1\n2\n"


@needs_root
def test_metrics_are_read_with_the_permissions_of_the_user(node: NodeProcess, public: Path) -> None:
    (public / "private/metrics.csv").write_text("step,private\n1,1\n")
    script = f"""printf 'step,own\\n1,2\\n' > outputs/metrics.csv; echo 3
        rmdir checkpoints; ln -s {public}/private checkpoints"""
    job = run(node, script, metrics={"printed": r"(\d)"})
    charts = node.request("GET", f"/curves?jobs={job['id']}")[1]["charts"]
    assert {chart["name"] for chart in charts} == {"step", "own", "printed"}


@needs_root
def test_job_cannot_read_the_files_of_the_node(node: NodeProcess) -> None:
    paths = [node.settings["auth_token_file"], node.settings["tls_key"], *node.data.glob("*.*")]
    paths.append(node.data / "runner/runner.sock")
    assert run(node, f"for path in {' '.join(map(str, paths))}; do [ ! -r $path ]; done")["state"] == "completed"
    assert not [path for path in node.data.glob("*.*") if path.stat().st_mode & 0o077], "see /proc/self/fd"


@needs_root
@pytest.mark.parametrize(
    ("script", "fields"),
    [
        ("rmdir outputs; ln -s {private} outputs", {}),
        ("ln -s {private}/file outputs/file", {}),
        ("rmdir checkpoints; ln -s {private} checkpoints", {}),
        ("ln -s {private}/file file", {"outputs": ["file"]}),
        ("ln -sf {private}/file stdout; ln -s {private}/file result.json; ln -sf {private}/file stderr; false", {}),
        ("cat file", {"cwd": "{private}", "outputs": ["file"]}),
    ],
    ids=["output folder", "output", "checkpoint folder", "declared output", "logs and result", "cwd"],
)
def test_node_does_not_read_private_files_for_a_job(
    node: NodeProcess, public: Path, tmp_path: Path, script: str, fields: dict[str, Any]
) -> None:
    private = {"private": public / "private"}
    fields = {name: value.format(**private) if name == "cwd" else value for name, value in fields.items()}
    job = run(node, script.format(**private), **fields)
    assert PRIVATE not in f"{job} {outputs(node, job, tmp_path)}"
    assert not [path for path in node.data.glob("files/objects/*/*") if PRIVATE.encode() in path.read_bytes()]


@needs_root
def test_node_does_not_restore_a_snapshot_into_a_private_folder(node: NodeProcess, public: Path) -> None:
    (shared := public / "shared").mkdir()
    shared.chmod(0o777)
    job = run(node, "mkdir out; echo changed > out/file; false", cwd=str(shared), outputs=["out"])["id"]
    (shared / "out").rename(shared / "moved")
    (shared / "out").symlink_to(public / "private")
    node.request("POST", f"/jobs/{job}/retry")
    assert "could not be prepared" in node.wait_for(job, "failed")["error"]
    assert (public / "private/file").read_text() == PRIVATE


@needs_root
def test_file_urls_are_rejected(node: NodeProcess, public: Path) -> None:
    job = run(node, "cat file", inputs={"file": f"file://{public}/private/file"})
    assert "fetches only from HTTP servers" in job["error"]


@needs_root
def test_variables_of_a_job_do_not_reach_the_launcher_that_runs_as_root(node: NodeProcess) -> None:
    job = node.submit(command=["/bin/true"], env={"LD_PRELOAD": "/absent.so"})
    node.wait_for(job, "completed")
    assert log_of(node, job, "stderr").count("/absent.so") == 1, "only the loader of the job's program complains"


@pytest.mark.parametrize(
    ("uid", "name", "message"), [(1000, USER, "only root"), (0, "no-such-user", "no such user"), (0, "root", "is root")]
)
def test_unusable_setting_is_explained(monkeypatch: pytest.MonkeyPatch, uid: int, name: str, message: str) -> None:
    monkeypatch.setattr(os, "geteuid", lambda: uid)
    with pytest.raises(UnusableJobUser, match=message):
        JobUser.named(name)


@needs_root
def test_installation_that_the_user_cannot_read_is_rejected(public: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "executable", str(public / "private/file"))
    with pytest.raises(UnusableJobUser, match="cannot read"):
        user_processes.check_installation(JobUser.named(USER))


@needs_root
def test_command_that_enters_a_job_runs_as_its_user(node: NodeProcess, public: Path) -> None:
    node.wait_for(job := node.submit(command=["sleep", "1000"], env={"MINE": "x"}), "running")
    script = f'id -un; echo "$MINE"; cat {public}/private/file'
    said = cli.p2pctl("jobs", "exec", job, "--", "sh", "-c", script, **client_of(node))
    assert (said.code, said.out) == (1, f"{USER}\nx\n"), said.err
    p2pctl("cancel", job, **client_of(node))


@needs_root
def test_resumed_job_has_the_earlier_path_and_can_be_entered(node: NodeProcess) -> None:
    script = (
        'if [ -e state ]; then echo resumed >> "$(cat state)/state"; echo ready; sleep 1000; fi; pwd -P > state; false'
    )
    job = node.submit(command=["sh", "-c", script], outputs=["state"], retry_backoff_seconds=0)
    wait_until(lambda: "ready" in log_of(node, job))
    said = cli.p2pctl("jobs", "exec", job, "--", "sh", "-c", 'id -un; cat "$PWD/state"', **client_of(node))
    p2pctl("cancel", job, **client_of(node))
    assert said.out == f"{USER}\n{(node.data / 'jobs').resolve()}/{job}.1/work\nresumed\n", said.err


@needs_root
def test_ssh_and_sftp_have_only_the_permissions_of_the_job_user(node, public, tmp_path):
    job = node.submit(command=["sleep", "100000"])
    node.wait_for(job, "running")
    ssh = Ssh(node, tmp_path / "laptop")
    assert ssh.out("ssh", "-tt", f"root@{job}.p2p", "id -un") == f"{USER}\r\n"
    ssh.out("scp", __file__, f"{job}.p2p:sent")
    assert ssh.run("scp", f"{job}.p2p:{public}/private/file", tmp_path).returncode == 1
    node.request("POST", f"/jobs/{job}/cancel", {})
