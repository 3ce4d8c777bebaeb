"""A host of the shared lab loses power. Its jobs wait half a minute for their leases, so each cut serves many tests."""

from __future__ import annotations

import json
import time
from contextlib import ExitStack, closing
from dataclasses import replace
from types import SimpleNamespace

import pytest

from tests.lab.clients import Executor, Service
from tests.lab.components import SOURCES, ComponentRun
from tests.lab.lab import eventually
from tests.lab.machine import Folder
from tests.lab.programs import LIGHTNING, TORCH, TRANSFORMERS, value_in_name
from tests.lab.test_shells import ask, on_terminal, wait_for_prompt
from tests.lab.training import Training
from tests.lab.users import ran_confined
from tests.support.patience import patient

KEEP = "p2pctl submit --node box-1 --no-cwd -- sh -c 'echo logged; echo kept > $P2P_OUTPUT_DIR/file'"
BUILD = "p2pctl submit --wait --node box-1 --working-dir . --setup 'echo built > library' -- cat library"
UNMOUNTED = replace(LIGHTNING, name="unmounted", weights="")
# Where each trainer continues after box-1, so that a member trains under the kernel of every host.
MOVES = (
    (LIGHTNING, "box-3"),
    (UNMOUNTED, "box-2"),
    (replace(TRANSFORMERS, weights=""), "box-2"),  # the campaigns also compare its weights
    (TORCH, "box-2"),
)
SELF_PLAY = """
gpus: 0
cpus: 0.1
components:
  learner: {command: python3 learn.py, node: hidden, ports: [9999], follow: {games: players}}
  players: {command: python3 play.py, not-node: hidden, count: 2, needs: [learner], follow: {models: learner}}
"""


def only_on(program, *nodes):
    others = "".join(f" --not-node {node}" for node in ("box-1", "box-2", "box-3", "hidden") if node not in nodes)
    return replace(program, submit=program.submit.replace(" -- ", f"{others} -- ", 1))


def node_behind_tunnel(lab):
    done = lab.laptop.attempt("timeout 20 p2pctl --url 127.0.0.1:8770 status --json")
    return json.loads(done.stdout or "{}").get("asked")


def assert_service_has_moved(cut):
    lab, service = cut.lab, cut.service
    assert max(service.first_responses(lab["box-2"])) - cut.time < patient(60)
    record = lab.json(f"job {service.name}")
    assert (record["id"], record["attempt"], record["failed_attempts"], record["ready"]) == (service.id, 2, 0, True)
    assert "retry: lease_lapsed" in [step["reason"] for step in record["history"]]
    assert lab.job(service.client)["attempt"] == 1


class TestLeader:
    """``box-1`` is the leader, runs the jobs, and carries the laptop's tunnel and its connection to a shell."""

    @pytest.fixture(scope="class")
    @staticmethod
    def cut(shared_lab, outbound_only, torch_python):
        lab, doomed, laptop = shared_lab, shared_lab["box-1"], shared_lab.laptop
        cut = SimpleNamespace(lab=lab, project=Folder(laptop, "leader"))
        cut.project.write({"code": "any"})
        with ExitStack() as stack:
            stack.callback(lab.revive)
            stack.callback(laptop.run, "p2pctl nodes uncordon box-2; p2pctl nodes uncordon box-3")
            stack.enter_context(outbound_only.in_use())
            laptop.run("p2pctl nodes cordon box-2; p2pctl nodes cordon box-3")
            programs = [only_on(program, doomed.name, node) for program, node in MOVES]
            cut.training = Training(lab, "training", programs, cuts=1)
            stack.callback(cut.training.close)
            files = {"p2p.yaml": SELF_PLAY, "learn.py": SOURCES["learn.py"], "play.py": SOURCES["play.py"]}
            cut.self_play = stack.enter_context(closing(ComponentRun(lab, lab.member, "self-play", files)))
            for run in cut.training.runs.values():
                lab.wait_for(run.id, "running")
            cut.self_play.wait_until_running()
            laptop.run("p2pctl nodes uncordon box-3")
            cut.service = stack.enter_context(closing(Service(lab, doomed)))
            cut.finished = laptop.run(KEEP).strip()
            lab.wait_for(cut.finished, "completed")

            tunnel = laptop.run("p2pctl fleet tunnel > tunnel.log 2>&1 & echo $!")
            stack.callback(laptop.run, f"kill {tunnel}")
            assert eventually(lambda: node_behind_tunnel(lab)) == doomed.name
            lab.use(doomed)
            cut.shell = stack.enter_context(on_terminal(laptop, "p2pctl jobs shell --node hidden --no-cwd"))
            wait_for_prompt(cut.shell)
            cut.shell_pid = ask(cut.shell, "echo $$")
            stack.callback(laptop.attempt, f"p2pctl cancel {ask(cut.shell, 'echo $P2P_JOB_ID')}")
            lab.use(lab["box-3"])

            cut.self_play.wait_until(lambda: cut.self_play.output().count("learned from second") == 2)
            cut.training.wait_for_saves(doomed)
            eventually(
                lambda: lab.leader() is doomed or laptop.attempt("p2pctl cluster transfer --to box-1").returncode == 0
            )
            laptop.run("p2pctl nodes uncordon box-2")
            assert cut.project.run(BUILD) == "built\n"
            doomed.run("echo > other; sync other")  # commits the names of all new files, but not their content
            status, cut.acknowledged = lab.request(doomed, "POST", "/jobs", {"command": ["true"], "not_before": "+2s"})
            assert status == 201
            cut.time = time.time()
            cut.training.cut_power(doomed)
            yield cut

    def test_job_that_was_acknowledged_just_before_runs(self, cut):
        assert cut.lab.wait_for(cut.acknowledged["id"], "completed")["worker"] != "box-1"

    def test_output_and_log_of_its_finished_job_are_kept(self, cut):
        script = f"p2pctl fetch {cut.finished} results >&2; cat results/file; p2pctl logs {cut.finished}"
        assert cut.lab.laptop.run(script) == "kept\nlogged\n"

    def test_tunnel_moves_to_another_host(self, cut):
        assert eventually(lambda: node_behind_tunnel(cut.lab)) != "box-1"

    def test_shell_on_another_host_reconnects(self, cut):
        eventually(lambda: "reconnected" in cut.shell.raw)
        assert ask(cut.shell, "echo $$") == cut.shell_pid

    def test_service_responds_again_within_a_minute(self, cut):
        assert_service_has_moved(cut)

    def test_trainers_resume_and_reach_the_weights_of_an_undisturbed_run(self, cut):
        for program, node in MOVES:
            cut.training.runs[program.name].assert_resumed(cut.lab[node])
        for run in cut.training.runs.values():
            if run.program.name != UNMOUNTED.name:
                run.assert_outcome()

    def test_lightning_on_a_host_without_mounts_gets_a_warning_and_keeps_its_best_model(self, cut):
        """Its checkpoints name the folder's absolute path on box-1, where Ubuntu 24.04 cannot show the folder."""
        run = cut.training.runs[UNMOUNTED.name]
        fetched = run.finish(f"--best {UNMOUNTED.metric}")
        assert any("the host does not allow a mount there" in warning for warning in run.record()["warnings"])
        best = min(map(value_in_name, fetched.path("out").glob("best-*.ckpt")))
        assert best == pytest.approx(run.best_before_cut, abs=1e-6)

    def test_lost_players_are_replaced_and_exchange_files_with_their_learner_behind_nat(self, cut):
        run = cut.self_play
        run.finish()
        hosts = [("box-1", player["worker"]) for player in run.copies("players")]
        games = [f"{game}-{index}-{host}" for game in ("first", "second") for index in (0, 1) for host in hosts[index]]
        assert run.project.path("models/model").read_text().splitlines() == [f"{game} hidden" for game in games]
        assert run.attempts("learner") == [1] and all(map(ran_confined, run.copies()))

    def test_host_rejoins_and_the_result_of_its_setup_is_intact(self, cut):
        cut.lab.revive()
        assert cut.project.run(BUILD) == "built\n"


class TestOutboundOnlyHost:
    """Connections to its jobs pass through a tunnel that it has opened, and nothing closes that tunnel."""

    @pytest.fixture(scope="class")
    @staticmethod
    def cut(shared_lab, outbound_only):
        lab = shared_lab
        with ExitStack() as stack:
            stack.callback(lab.laptop.run, "p2pctl nodes uncordon box-2")
            doomed = stack.enter_context(outbound_only.in_use())
            lab.laptop.run("p2pctl nodes cordon box-2")
            service = stack.enter_context(closing(Service(lab, doomed)))
            executor = stack.enter_context(closing(Executor(lab)))
            cut = SimpleNamespace(lab=lab, service=service, executor=executor, time=time.time())
            doomed.cut_power()
            lab.laptop.run("p2pctl nodes uncordon box-2")
            yield cut

    def test_service_responds_again_within_a_minute(self, cut):
        assert_service_has_moved(cut)

    def test_calls_of_an_executor_continue_on_another_host(self, cut):
        before, after = cut.executor.results()
        assert before == [["hidden", "model", number] for number in range(100)]
        assert after == [["box-2", "model", number] for number in ("cut", *range(100))]
        running = {job["id"] for job in cut.lab.get("/jobs?state=running")["jobs"]}
        assert running <= {cut.service.id, cut.service.client}
