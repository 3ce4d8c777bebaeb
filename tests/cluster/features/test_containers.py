"""Jobs with an image, on a real node with a private Docker daemon or Podman store, and a registry on the loopback.

CI runs the main cases on Podman, and tests/lab/test_images.py on every engine.

No test covers an image with a GPU, or a private registry under Apptainer.
"""

from __future__ import annotations

import os
import re
import signal
import subprocess
import urllib.request
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any, NamedTuple

import psutil
import pytest

from tests.support import forked_shell, inside
from tests.support.accounts import NOBODY, SOMEBODY, as_user
from tests.support.cli import begin, p2pctl
from tests.support.nodes import NodeProcess, wait_until
from tests.support.patience import HUNG
from tests.support.pauses import paused_by_parent
from tests.support.platforms import containers
from tests.support.platforms.containers import Engine
from tests.support.platforms.dockerfiles import Dockerfile
from tests.support.ports import free_port
from tests.support.processes import wait_ended, words_of
from tests.support.secured import log_of, secured_node
from tests.support.servers import registry
from tests.support.sources.documents import Page, run
from tests.support.ssh_client import Ssh
from tests.support.windows import check_two_starts

campaign = pytest.mark.campaign("libraries")
SECRET = "hf_Zq81kT0ps3cr3t"
FOREVER = "echo ready; while :; do sleep 1000; done"


class Registries(NamedTuple):
    storage: Path
    public: str
    private: str


@pytest.fixture(scope="module")
def registries(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Registries]:
    storage = tmp_path_factory.mktemp("registry")
    config = {"Env": ["PATH=/bin", "OF_IMAGE=yes", "BOTH=image"], "Entrypoint": ["false"], "User": "4242"}
    registry.publish(storage, "tools:1", [registry.busybox_layer({"etc/marker": "in the image\n"})], **config)
    registry.publish(storage, "private:1", [registry.busybox_layer({"etc/marker": "private\n"})])
    with containers.registry_of(storage) as public, containers.registry_of(storage, private=True) as private:
        yield Registries(storage, public, private)


class Site(NamedTuple):
    node: NodeProcess
    engine: Engine
    image: str

    def submit(self, script: str, **more: Any) -> str:
        return self.node.submit(**{"command": ["sh", "-c", script], "image": self.image, "max_attempts": 1, **more})

    def finish(self, script: str, **more: Any) -> dict[str, Any]:
        return self.ended(self.submit(script, **more))

    def ended(self, job: str) -> dict[str, Any]:
        """The container is gone by the time that the job has finished."""
        record = self.node.wait_for(job, "completed", "failed", "cancelled")
        assert self.engine.containers() == []
        return record | {"out": log_of(self.node, job), "err": log_of(self.node, job, "stderr")}

    def start(self, script: str, **more: Any) -> str:
        job = self.submit(script, **more)
        record = self.node.wait_for(job, "running", "failed")
        assert record["state"] == "running", record["error"]
        wait_until(lambda: "ready" in log_of(self.node, job))
        return job

    def p2pctl(self, *words: object, **more: Any) -> Any:
        handles_signals = words[:2] in (("jobs", "exec"), ("jobs", "shell"))
        call = p2pctl if handles_signals else inside.p2pctl
        return call(*words, via=self.node, **self.login, **more)

    @property
    def login(self) -> dict[str, str]:
        return {"RINGRIFT_CLUSTER_AUTH_TOKEN": self.node.token, "P2P_TLS_CA": self.node.settings["tls_ca"]}

    def set_secret(self, name: str, value: str) -> None:
        assert self.node.request("POST", f"/secrets/{name}?user=ann", {"value": value})[0] == 200

    @property
    def runner(self) -> psutil.Process:
        folder = str(self.node.data / "runner")
        return next(p for p in psutil.process_iter(["name", "cwd"]) if [*p.info.values()] in (
            ["p2p-runner", folder], [folder, "p2p-runner"]
        ))  # fmt: skip


@pytest.fixture(scope="module", params=["podman", pytest.param("docker", marks=campaign)])
def site(request: Any, registries: Registries, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    with containers.engine(request.param) as engine:
        node = secured_node(tmp_path_factory.mktemp(request.param))
        node.environment |= engine.variables | {"OF_NODE": "yes"}
        with node:
            yield Site(node, engine, f"{registries.public}/tools:1")


def processes_of(job: str) -> list[psutil.Process]:
    return [p for p in psutil.process_iter(["environ"]) if (p.info["environ"] or {}).get("P2P_JOB_ID") == job]


def files_with(text: str, *folders: Path) -> list[str]:
    search = ["grep", "--recursive", "--files-with-matches", "--no-messages", "--file=-", *folders]
    return subprocess.run(search, input=text, capture_output=True, text=True).stdout.split()


def test_job_has_its_folder_variables_streams_and_exit_code(site: Site, tmp_path: Path) -> None:
    (tmp_path / "note").write_text("uploaded\n")
    script = (
        'cat /etc/marker note -; echo "$OF_IMAGE $BOTH ${OF_NODE-none} $(id -u) $(hostname) $LINES"; '
        'echo oops > /dev/stderr; echo made > "$P2P_OUTPUT_DIR/r.txt"; '
        'p2pctl job "$P2P_JOB_ID" --json > /dev/null && exit 7'
    )
    options = ("--image", site.image, "--env", "BOTH=job", "--env", "LINES=a\nb", "--stdin", "--max-attempts", "1")
    said = site.p2pctl(
        "submit", "--working-dir", ".", *options, "--", "sh", "-c", script, cwd=tmp_path, stdin="typed\n"
    )
    record = site.ended(said.id)
    assert record["out"] == f"in the image\nuploaded\ntyped\nyes job none 0 {os.uname().nodename} a\nb\n", record
    assert (record["exit_code"], record["err"]) == (7, "oops\n")
    assert record["error"].startswith("exit code 7: oops")
    assert (site.node.data / "jobs" / f"{said.id}.1/outputs/r.txt").read_text() == "made\n"


@campaign
def test_directory_and_links_on_the_node_are_mounted(site: Site, tmp_path: Path) -> None:
    (here := tmp_path / 'a, "b"').mkdir()
    assert site.finish("echo hi > made", cwd=str(here))["state"] == "completed"
    assert (here / "made").read_text() == "hi\n"
    (project := tmp_path / "project").mkdir()
    (project / "data").symlink_to(here)
    (project / "note").touch()
    job = site.p2pctl("submit", "--working-dir", ".", "--image", site.image, "--", "cat", "data/made", cwd=project).id
    assert site.ended(job)["out"] == "hi\n"
    assert site.finish("pwd", cwd="/app")["out"] == "/app\n"


@campaign
def test_failures_read_as_without_an_image(site: Site) -> None:
    missing = site.finish("", command=["no-such-program"])
    assert missing["exit_code"] == 127
    assert "cannot run 'no-such-program': the image has no such program" in missing["error"]
    assert site.finish("kill -SEGV $$")["error"].startswith("killed by SIGSEGV")
    left = site.finish("setsid sleep 1000 &")
    assert left["state"] == "completed"
    assert not processes_of(left["id"])


def test_background_work_finishes_and_its_prints_are_logged(site: Site) -> None:
    work = "while kill -0 $$ 2> /dev/null; do :; done; p2p-python -c 'import os; print(True); os._exit(0)'"
    record = site.finish(f"test -f $PYTHONPATH/sitecustomize.py || exit 1; ({work}) &")
    assert (record["state"], record["error"], record["out"]) == ("completed", None, "True\n")


def test_main_process_is_signalled_first_and_all_are_killed_after_the_grace_period(site: Site) -> None:
    child = "trap 'echo child' TERM; echo ready; while :; do sleep 1000 & wait; done"
    job = site.start(f"trap 'echo main' TERM; setsid sh -c \"{child}\" & while :; do wait; done", grace_seconds=4)
    running = processes_of(job)
    site.p2pctl("cancel", job)
    wait_ended(running)
    assert log_of(site.node, job).split() == ["ready", "main", "child"]
    wait_until(lambda: not site.engine.containers())


def test_chosen_signal_reaches_the_process_group_in_place_of_sigterm(site: Site) -> None:
    child = "trap 'echo term' TERM; trap 'sleep 1; echo saved; exit' INT; echo ready; while :; do sleep 0.1; done"
    job = site.start(f'sh -c "{child}"; true')
    running = processes_of(job)
    site.p2pctl("cancel", "--signal", "INT", job)
    wait_ended(running)
    assert log_of(site.node, job).split() == ["ready", "saved"]
    wait_until(lambda: not site.engine.containers())


def test_job_over_its_memory_limit_is_killed(site: Site) -> None:
    record = site.finish("dd if=/dev/zero of=/dev/null bs=300M", requires={"memory_mb": 20})
    assert "used more than its memory limit of 20 MB" in record["error"]
    assert site.finish("sleep 1", requires={"memory_mb": 8})["state"] == "completed"


def test_processes_and_ports_are_those_in_the_container(site: Site) -> None:
    port, local = free_port(), free_port()
    job = site.start(f"(httpd -f -p 127.0.0.1:{port} -h /etc &); {FOREVER}")
    ports = wait_until(lambda: site.node.request("GET", f"/jobs/{job}/ports")[1]["ports"])
    assert [listener["port"] for listener in ports] == [port]
    with begin("jobs", "port-forward", job, f"{local}:{port}", via=site.node, more=site.login) as forward:
        try:
            wait_until(
                lambda: any(
                    connection.status == "LISTEN" for connection in psutil.Process(forward.pid).net_connections()
                )
            )
            with urllib.request.urlopen(f"http://127.0.0.1:{local}/marker", timeout=HUNG) as response:
                assert response.read() == b"in the image\n"
        finally:
            forward.terminate()
    shown = str(site.node.request("GET", f"/jobs/{job}/processes")[1])
    assert "sleep 1000" in shown and "httpd" in shown and "keeper" not in shown
    site.p2pctl("cancel", job)
    wait_until(lambda: not site.engine.containers())


def test_init_pauses_the_command_until_the_job_is_stopped(site: Site) -> None:
    job = site.start("trap 'echo saved; exit 3' TERM; sleep 1000 & echo ready; wait")
    with paused_by_parent(site.node, job, image=site.image):
        pass
    with paused_by_parent(site.node, job, image=site.image):
        site.p2pctl("cancel", job)
        wait_until(lambda: "saved" in log_of(site.node, job))
    wait_until(lambda: not site.engine.containers())


def test_command_enters_the_container_and_ends_with_it(site: Site) -> None:
    job = site.start(FOREVER, env={"BOTH": "job"})
    script = 'cat /etc/marker; echo "$OF_IMAGE $BOTH"; tty > /dev/null && exit 7'
    said = site.p2pctl("jobs", "exec", "-t", job, "--", "sh", "-c", script)
    assert (said.code, said.out.split()) == (7, ["in", "the", "image", "yes", "job"]), said.err
    daemon = site.p2pctl(
        "jobs", "exec", job, "--", "sh", "-c", "env -i /bin/setsid /bin/sleep 999 > /dev/null 2>&1 & echo $!"
    )
    site.p2pctl("cancel", job)
    wait_until(lambda: words_of(int(daemon.out)) == b"" and not site.engine.containers())


def test_shell_runs_in_the_image_and_its_files_are_kept(site: Site, tmp_path: Path) -> None:
    said = site.p2pctl("jobs", "shell", "--image", site.image, stdin="cp /etc/marker .; tty; exit 3\n")
    assert said.code == 3, said.err
    assert "/dev/pts/" in said.out
    assert site.p2pctl("fetch", re.search(r"p2pctl fetch (\S+)", said.err)[1], tmp_path).code == 0
    assert (tmp_path / "marker").read_text() == "in the image\n"
    assert site.engine.containers() == []


def test_inputs_and_outputs_are_in_the_container(site: Site, tmp_path: Path) -> None:
    (tmp_path / "data.txt").write_text("stored\n")
    assert site.p2pctl("files", "put", tmp_path / "data.txt", "data").code == 0
    job = site.finish("mkdir -p out; find data -type f -exec cat {} + > out/copy", inputs=["data"], outputs=["out"])
    assert site.p2pctl("fetch", job["id"], tmp_path / "got").code == 0
    assert (tmp_path / "got/out/copy").read_text() == "stored\n"


def test_window_is_in_the_container(site: Site, tmp_path: Path) -> None:
    check_two_starts(site.p2pctl, tmp_path, "--image", site.image)


def test_secrets_and_credentials_are_on_no_disk_and_no_command_line(site: Site, registries: Registries) -> None:
    image, login = f"{registries.private}/private:1", {"user": "ann", "env": {"REGISTRY_USERNAME": registry.USERNAME}}
    denied = site.finish("true", image=image)
    assert f"cannot pull the image {image}" in denied["error"] and "give the secrets" in denied["error"]
    site.set_secret("KEY", SECRET)
    site.set_secret("REGISTRY_PASSWORD", registry.PASSWORD)
    script = f'cat /etc/marker; echo "$KEY ${{#KEY}} ${{REGISTRY_PASSWORD-withheld}}"; {FOREVER}'
    job = site.start(script, image=image, secrets=["KEY", "REGISTRY_PASSWORD"], **login)
    assert log_of(site.node, job) == f"private\n*** {len(SECRET)} withheld\nready\n"
    command_lines = str([process.info for process in psutil.process_iter(["cmdline"])])
    for value in (SECRET, registry.PASSWORD):
        assert value not in command_lines
        assert files_with(value, site.engine.folder, site.node.folder, (site.node.data / "jobs").resolve()) == []
    site.p2pctl("cancel", job)
    wait_until(lambda: not site.engine.containers())


@campaign
def test_credential_works_for_an_account_of_the_container(site: Site) -> None:
    add = f"echo app:x:{SOMEBODY}:{SOMEBODY}::/:/bin/sh >> /etc/passwd"
    job = site.start(f"echo $P2P_TOKEN; echo $P2P_TOKEN | sed 's/./& /'; {add}; su app -c 'echo ready; sleep 600'")
    masked, first, rest, _ = log_of(site.node, job).split()

    def status() -> int:
        return site.node._led("GET", "/whoami", headers={"Authorization": f"Bearer {first}{rest}"})[0]

    statuses = [as_user(uid, status) for uid in (SOMEBODY, NOBODY)]
    site.p2pctl("cancel", job)
    wait_until(lambda: not site.engine.containers())
    assert (masked, statuses) == ("***", [200, 401])


@pytest.mark.campaign("variants")
def test_moved_tag_is_pulled_again_and_an_unreachable_registry_gives_a_warning(site: Site, tmp_path: Path) -> None:
    with ExitStack() as serving:
        image = f"{serving.enter_context(containers.registry_of(tmp_path))}/moving:dev"
        assert "cannot pull the image" in site.finish("true", image=image)["error"]
        for version in ("one\n", "two\n"):
            registry.publish(tmp_path, "moving:dev", [registry.busybox_layer({"etc/marker": version})])
            assert site.finish("cat /etc/marker", image=image)["out"] == version
    record = site.finish("cat /etc/marker", image=image)
    assert (record["state"], record["out"]) == ("completed", "two\n")
    assert "may be outdated" in str(record["warnings"]) and "refused" in str(record["warnings"])


@pytest.mark.campaign("variants")
def test_cached_job_runs_again_once_its_private_tag_has_moved(site: Site, registries: Registries) -> None:
    """The first image is known to Podman by its own digest, before it is pulled through an index."""
    site.set_secret("REGISTRY_PASSWORD", registry.PASSWORD)
    login = {"user": "ann", "env": {"REGISTRY_USERNAME": registry.USERNAME}, "secrets": ["REGISTRY_PASSWORD"]}
    body = {"command": ["cat", "/etc/marker"], "image": f"{registries.private}/cached:dev", "cache": True, **login}
    first_digest = registry.publish(registries.storage, "cached:one", [registry.busybox_layer({"etc/marker": "one"})])
    site.engine.run("pull", f"{registries.public}/cached:one")
    index = registry.publish_index(registries.storage, "cached:dev", {registry.OURS: first_digest})

    def submit() -> dict[str, Any] | None:
        """On a busy machine, the check may run out of time."""
        response = site.node.request("POST", "/jobs", body)[1]
        return None if "took more than" in str(response) else response

    first = site.ended(submit()["id"])
    assert (first["out"], first["image_digest"]) == ("one", index)
    again = wait_until(submit)
    assert again["id"] == first["id"] and " tag " not in str(again["warnings"])
    two = registry.publish(registries.storage, "cached:dev", [registry.busybox_layer({"etc/marker": "two"})])
    second = site.ended(wait_until(submit)["id"])
    assert (second["out"], second["image_digest"]) == ("two", two)
    assert site.p2pctl("jobs", "diff", first["id"], second["id"]).out == f"image_digest: {index} -> {two}\n"


def test_container_survives_the_node_and_is_removed_after_the_runner_is_killed(site: Site) -> None:
    job = site.start("trap 'echo saved; exit 1' TERM; echo ready; while :; do sleep 1000 & wait; done")
    running = processes_of(job)
    site.node.kill()
    site.node.start()
    assert site.node.wait_for(job, "running")["attempt"] == 1 and len(site.engine.containers()) == 1
    site.runner.kill()
    record = site.ended(job) if wait_until(lambda: not site.engine.containers()) else {}
    assert "the runner was killed" in record["error"] and record["out"] == "ready\nsaved\n"
    wait_ended(running)


@campaign
def test_container_is_removed_after_everything_on_the_host_was_killed(site: Site) -> None:
    job = site.start(FOREVER)
    running, runner = processes_of(job), site.runner
    (name,) = site.engine.containers()
    own = [p for p in psutil.process_iter(["cmdline"]) if name in " ".join(p.info["cmdline"] or ())]
    for process in own:  # so that neither the init nor the engine's client can clean up
        process.send_signal(signal.SIGSTOP)
    site.node.kill()
    runner.kill()
    for process in own:
        if process.name() in ("p2p-container", site.engine.name):
            process.kill()
        elif process.name() == "conmon":
            process.resume()
    assert site.engine.containers() == [name]
    site.node.start()
    wait_ended(running)
    wait_until(lambda: not site.engine.containers())
    assert "the runner was killed" in site.ended(job)["error"]


def test_container_that_is_removed_by_hand_fails_its_job(site: Site) -> None:
    job = site.start(FOREVER)
    running = processes_of(job)
    site.engine.run("kill", *site.engine.containers())
    assert site.ended(job)["exit_code"] == -signal.SIGKILL
    wait_ended(running)


@campaign
def test_setup_runs_in_the_image_and_cannot_change_it(site: Site, tmp_path: Path) -> None:
    (tmp_path / "note").touch()
    submit = ("submit", "--working-dir", ".", "--image", site.image, "--max-attempts", "1", "--setup")
    job = site.p2pctl(*submit, "cp /etc/marker made", "--", "cat", "made", cwd=tmp_path).id
    record = site.node.wait_for(job, "completed", "failed")
    assert log_of(site.node, job) == "in the image\n", record["error"]
    job = site.p2pctl(*submit, "touch /etc/new", "--", "true", cwd=tmp_path).id
    assert "Read-only file system" in site.node.wait_for(job, "completed", "failed")["error"]
    job = site.p2pctl(*submit, FOREVER, "--", "true", cwd=tmp_path).id
    wait_until(lambda: "ready" in log_of(site.node, job, "stderr"))
    site.p2pctl("cancel", job)
    wait_until(lambda: not site.engine.containers())


def test_guide_runs_as_written(site: Site, registries: Registries, tmp_path: Path) -> None:
    """The guide's images are replaced by the test's, which have a shell in place of Python."""
    train = '#!/bin/sh\necho "$*" > arguments\n[ ! -d /data ] || { mkdir -p /results; cp /data/words /results; }\n'
    trainer = Dockerfile({"Entrypoint": ["/app/train"], "WorkingDir": "/app"}, {"app/train": train})
    trainer.publish(registries.storage, "trainer:1")
    Dockerfile({}, {"etc/marker": "in the image\n"}).publish(registries.storage, "python:1")
    Dockerfile({}, {"etc/marker": "after a login\n"}).publish(registries.storage, "guide:1")
    with Page("docs/guides/containers.md") as page:
        script = "\n".join(page.take("bash")).replace("-- python", "-- sh")
    images = {
        "python:3.12": f"{registries.public}/python:1",
        "registry.example.com/trainer:1.0": f"{registries.public}/trainer:1",
        "registry.example.com/private:1.0": f"{registries.private}/guide:1",
    }
    script = re.sub(r"(?<=--image )\S+", lambda found: images[found[0]], script)
    (tmp_path / "train.py").write_text("cat /etc/marker")
    (tmp_path / "corpus").mkdir()
    (tmp_path / "corpus/words").write_text("some words")
    login = {"USERNAME": registry.USERNAME, "PASSWORD": registry.PASSWORD, **site.login}
    said = run(script, tmp_path, P2P_URL=site.node.url, PATH=forked_shell.search_path(), **login)
    assert said.startswith("in the image\n") and said.endswith("after a login\n")
    assert (tmp_path / "arguments").read_text() == "--epochs 3\n"
    assert (tmp_path / "fetched/results/words").read_text() == "some words"


@pytest.mark.campaign("variants")
def test_node_stops_while_its_engine_hangs(tmp_path: Path) -> None:
    (engine := tmp_path / "podman").write_text(f"#!/bin/sh\necho $$ > {tmp_path}/pid\nexec sleep 1000\n")
    engine.chmod(0o755)
    node = NodeProcess(tmp_path / "node", ["--no-populate"])
    node.environment = {"P2P_CONTAINER_ENGINE": "podman", "PATH": f"{tmp_path}:{os.environ['PATH']}"}
    with node:
        probe = psutil.Process(int(wait_until(lambda: (tmp_path / "pid").exists() and (tmp_path / "pid").read_text())))
        assert node.kill(signal.SIGTERM) == 0
        assert probe.is_running(), "the node waited until the probe timed out"
        probe.kill()


def test_ssh_and_scp_enter_an_image_without_python(site: Site, tmp_path: Path) -> None:
    job, ssh = site.start(FOREVER), Ssh(site.node, tmp_path / "laptop")
    assert ssh.out("ssh", "-tt", f"{job}.p2p", "cat /etc/marker") == "in the image\r\n"
    for name, options in (("sftp", []), ("scp", ["-O"])):
        ssh.out("scp", *options, f"{job}.p2p:/etc/marker", tmp_path / name)
        assert (tmp_path / name).read_text() == "in the image\n"
    site.node.request("POST", f"/jobs/{job}/cancel", {})
    wait_until(lambda: not site.engine.containers())


def test_resumed_container_has_the_earlier_path_and_can_be_entered(site: Site) -> None:
    script = f'if [ -e state ]; then echo resumed >> "$(cat state)/state"; {FOREVER}; fi; pwd -P > state; exit 1'
    job = site.submit(script, outputs=["state"], max_attempts=2, retry_backoff_seconds=0)
    wait_until(lambda: "ready" in log_of(site.node, job))
    first = (site.node.data / "jobs" / f"{job}.1/work").resolve()
    said = site.p2pctl("jobs", "exec", job, "--", "sh", "-c", "pwd -P; cat state")
    site.node.request("POST", f"/jobs/{job}/cancel", {})
    wait_until(lambda: not site.engine.containers())
    assert said.out == f"{first}\n{first}\nresumed\n", said.err
