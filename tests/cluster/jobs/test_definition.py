"""``p2pctl jobs apply`` and ``/definition`` on real nodes."""

import signal
import subprocess
import sys

import pytest

from tests.support.cli import DONE, USAGE, environment
from tests.support.inside import p2pctl
from tests.support.nodes import ClusterProcesses, NodeProcess, wait_until
from tests.support.platforms.builds import TOO_OLD_RELEASE, node_prefix

TEXT = """# Züge
kinds:
  play:
    working_dir: ../game
    command: [./play, "{games}"]
    params: {games: 1}
    requires: {cpus: 0.1}
    outputs: [played]
"""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with ClusterProcesses(tmp_path_factory.mktemp("definition"), 2, flags=["--no-populate"]) as cluster:
        cluster["n2"].flags.append("--no-voter")
        yield cluster.start()


@pytest.fixture
def worker(cluster):
    """The node without a copy of the queue."""
    return cluster["n2"]


@pytest.fixture
def project(tmp_path):
    for folder in ("config", "game"):
        (tmp_path / folder).mkdir()
    (tmp_path / "config/jobs.yaml").write_text(TEXT)
    write_program(tmp_path, "first")
    return tmp_path


def write_program(project, word):
    (project / "game/play").write_text(f'#!/bin/sh\necho {word} "$1" | tee played\n')
    (project / "game/play").chmod(0o755)


def apply(node, project, *words):
    return p2pctl("jobs", "apply", *words, via=node, cwd=project)


def post(node, project, command):
    raw = subprocess.check_output(["sh", "-c", command], cwd=project)
    return node.request("POST", "/definition", raw=raw, headers={"Content-Type": "application/octet-stream"})


def play(node):
    job = p2pctl("submit", "--kind", "play", via=node).out.strip()
    assert node.wait_for(job, "completed", "failed")["output_paths"] == ["played"]
    return p2pctl("logs", job, via=node).out


def test_command_and_archive_change_the_code_of_new_jobs_alike(worker, project):
    assert '"play"' not in str(worker.request("GET", "/openapi.json")[1]).replace("'", '"')
    assert apply(worker, project, "config/jobs.yaml").code == DONE
    wait_until(lambda: "'play'" in str(worker.request("GET", "/openapi.json")[1]))
    assert apply(worker, project, "--show").out == TEXT
    assert post(worker, project, "tar cz .")[1]["changes"] == []

    write_program(project, "later")
    (project / "config/jobs.yaml").write_text(TEXT.replace("games: 1", "games: 2"))
    assert "~ kinds.play.params.games: 1 -> 2" in apply(worker, project, "--dry-run", "config/jobs.yaml").out
    assert play(worker) == "first 1\n"
    assert post(worker, project, "tar cz config game")[0] == 200
    assert play(worker) == "later 2\n"

    newest, first = apply(worker, project, "--history").out.split("\nversion ")[:2]
    assert "(in force)" in newest and "  ~ kinds.play.params.games: 1 -> 2\n  ~ file ../game/play" in newest
    version = first.partition(",")[0]
    assert apply(worker, project, "--show", "--version", version).out == TEXT
    assert apply(worker, project, "--revert", version).out.endswith("is in force\n")
    assert play(worker) == "first 1\n"
    assert "no version 99 among the last 10" in apply(worker, project, "--revert", "99").err

    assert "- kinds.play\n" in apply(worker, project, "--reset").out
    assert worker.request("POST", "/jobs", {"kind": "play"})[0] == 422


def test_archive_keeps_what_git_ignores_and_the_command_names_it(worker, project):
    (project / "shared").mkdir()
    (project / "shared/rules").write_text("rules\n")
    (project / "game/shared").symlink_to("../shared")
    files = {".gitignore": "*.bin", "book.bin": "book\n", ".netrc": "login", "target/CACHEDIR.TAG": ""}
    for name, text in {**files, "play": "#!/bin/sh\ncat book.bin shared/rules | tee played"}.items():
        (project / "game" / name).parent.mkdir(exist_ok=True)
        (project / "game" / name).write_text(text)
    said = apply(worker, project, "--dry-run", "config/jobs.yaml").err
    assert all(name in said for name in ("'book.bin'", "'.netrc'", "'target/'", "shared -> "))

    (warning,) = post(worker, project, "tar cz .")[1]["warnings"]
    assert warning.startswith("the folder ../game: credentials not sent: '.netrc'")
    (project / "shared/rules").unlink()
    assert play(worker) == "book\nrules\n"
    assert apply(worker, project, "--reset").code == DONE


@pytest.mark.parametrize(
    ("command", "message"),
    [
        ("tar cz config", "jobs.yaml:4: kinds.play.working_dir: the archive has no folder ../game"),
        ("tar cz game", "no file named jobs.yaml"),
        ("tr -d '\\n' < config/jobs.yaml", "use --data-binary"),
        ("yes '#' | head -c 300000", "at most 256 KiB"),
    ],
)
def test_mistake_in_a_request_is_named(worker, project, command, message):
    status, problem = post(worker, project, command)
    assert status == 422 and message in problem["detail"]


@pytest.mark.parametrize("line", ["environment: requirements.txt", "prefer: cpus"])
def test_command_names_the_line_of_its_file(worker, project, line):
    (project / "config/mine.yaml").write_text(f"{TEXT}    {line}\n")
    said = apply(worker, project, "config/mine.yaml")
    assert said.code == USAGE and "config/mine.yaml:9: kinds.play." in said.err


@pytest.mark.campaign("variants")
def test_definition_and_its_code_survive_a_backup_and_the_replacement_of_every_machine(project):
    """No job has used the folder, so only the history keeps it. Release 0.5.0 has applied the first version."""
    old = node_prefix(TOO_OLD_RELEASE, project / "old")
    with NodeProcess(project / "first", ["--no-populate", "--no-worker"], prefix=old) as first:
        old_p2pctl = [sys.executable, "-P", "-c", "from p2p.p2pctl import main; raise SystemExit(main())"]
        env = environment(first, PYTHONPATH=str(project / "old"))
        subprocess.run([*old_p2pctl, "jobs", "apply", "config/jobs.yaml"], cwd=project, env=env, check=True)
        first.kill(signal.SIGTERM)
        first.prefix = []
        first.start()
        write_program(project, "later")
        assert apply(first, project, "config/jobs.yaml").code == DONE
        assert p2pctl("cluster", "backup", project / "backup", via=first).code == DONE
    second = NodeProcess(project / "second", ["--no-populate", "--no-worker"])
    assert p2pctl("cluster", "restore", project / "backup", "--data-dir", second.data).code == DONE
    third = NodeProcess(project / "third", ["--no-populate", "--peers", second.address], node_id="n2")
    with second, third:
        assert p2pctl("nodes", "drain", "n1", "--remove", via=third).code == DONE
        second.kill()
        assert play(third) == "later 1\n"
        assert apply(third, project, "--history").out.endswith("  its changes were not recorded\n")
        assert "version 3 is in force" in apply(third, project, "--revert", "1").out
        assert play(third) == "first 1\n"


def test_restart_of_the_populator_reads_the_file_again_unless_it_is_invalid(tmp_path):
    (file := tmp_path / "jobs.yaml").write_text("kinds: {}")
    with NodeProcess(tmp_path / "n1", ["--no-worker", "--jobs-file", str(file)]) as node:
        file.write_text("kinds: {play: {command: [play], inputs: [model], populate: {pending: 2}}}")
        assert "nothing publishes 'model'" in p2pctl("nodes", "daemons", "restart", "queue_populator", via=node).err
        file.write_text("kinds:\n  play: {comand: [other]}")
        assert f"{file}:2: " in p2pctl("nodes", "daemons", "restart", "queue_populator", via=node).err
        wait_until(lambda: "populator: kind play: cannot be submitted" in p2pctl("cluster", "doctor", via=node).out)
