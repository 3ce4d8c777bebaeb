"""What a real leader records: recurring work, publications, deploys, incidents, outages and idle capacity."""

import pytest

from coordination.alert_catalogue import FAILURE_RATE, NODE_DEAD
from coordination.alerts import AlertBook
from coordination.errors import OutcomeUnknown
from coordination.leader.files.holders import FilesReport
from coordination.leader.term.rounds import WorkerCapacity
from coordination.scheduling.fit import GpuOffer, Offer
from p2p.monitoring.history.recorder import IDLE_MS, FleetHistoryLoop
from p2p.monitoring.history.troubles import CurrentTroubles, NodeAlerts
from tests.unit.coordination.drive import DAY, MINUTE
from tests.unit.coordination.history.recorded import history_of
from tests.unit.coordination.leader.series.conftest import LEARNING, LearningFleet, root_of

RECURRING = """
kinds:
  step: {command: [./step], outputs: [out]}
loops:
  main: {until: {iteration: 1}, jobs: [{command: [./play], array: 2}, {kind: step, depends_on: ['#0']}]}
schedules:
  nightly: {cron: "0 3 * * *", job: {command: [./report], array: 3}}
"""
PLAYERS = "kinds:\n  play: {command: [./play], max_attempts: 1, populate: {pending: 10}}"
DISK_LOW = {"alert": "disk_low", "severity": "critical", "message": "full", "source": "disk", "since": 1, "over": False}


class RecordingFleet(LearningFleet):
    alerts = None
    others = NodeAlerts()

    async def elect(self, *, follower_saw_it=True):
        """The new leader has a copy of the last one's alerts."""
        shared, elected_ms = self.alerts.shared() if self.alerts else [], self.clock.now
        await super().elect()
        self.alerts = AlertBook(self.bus, calm_seconds=600, monotonic=lambda: self.clock.mono / 1000)
        self.alerts.replace_shadow(shared)
        self.alerts.on_leadership_gained(self.clock.now)
        troubles = CurrentTroubles(
            self.dispatcher,
            self.alerts,
            "n1",
            pauses=self.populator.pauses,
            failures=self.populator.failures,
            ask_nodes=self.ask,
            absent_seconds=lambda _: 40,
        )
        self.recorder = FleetHistoryLoop(self.dispatcher, troubles, follows=lambda: False)
        self.recorder.led_until_ms = elected_ms if follower_saw_it else 0
        await self.recorder.turn()

    async def ask(self):
        return self.others

    async def wait(self, seconds):
        for _ in range(seconds // 2):
            self.clock.advance(2_000)
            await self.recorder.turn()

    def history(self):
        return history_of(self.state, self.clock.now, 7 * DAY)

    def incidents(self):
        rows = self.history()["incidents"]
        return {(row["type"], row["subject"], row["node"], row["ended_at"] and row["seconds"]) for row in rows}


@pytest.fixture
async def fleet(tmp_path):
    fleet = RecordingFleet(tmp_path)
    await fleet.elect()
    yield fleet
    fleet.dispatcher.end_term()
    fleet.reader.close()
    fleet.state.close()


def completed(history):
    return {
        (*map(work.get, ("kind", "by", "name")), *work["variant"].values()): work["total"]["completed"]
        for work in history["work"]
    }


async def test_work_publications_and_deploys_outlive_keep(fleet):
    await fleet.define(LEARNING)
    for _ in range(6):
        await fleet.populate()
        for id in fleet.ids("selfplay"):
            fleet.run(id, id, result={"games": 5})
    fleet.put("net-9", "first")
    fleet.run(gauntlet := await fleet.next("gauntlet"), "first", result={"games": 40, "win_rate": 0.6})
    fleet.put("net-9", "second", "second")
    fleet.run(await fleet.next("gauntlet"), "second", result={"games": 40, "win_rate": 0.1})
    fleet.drop("best-9", 1, alone=True, may_empty=True)
    await fleet.define(LEARNING, dry_run=True)
    await fleet.populator.populate()
    await fleet.applier.return_to_files(dry_run=False)
    assert len(fleet.ids("selfplay", "completed")) < 18

    history = fleet.history()
    assert completed(history) == {
        ("selfplay", "populator", None, "9"): 12,
        ("selfplay", "populator", None, "13"): 6,
        ("gauntlet", "populator", None, "9"): 2,
    }
    published = {row["name"]: row["published"] for row in history["names"]}
    assert published == {"games-9": 12, "games-13": 6, "net-9": 2, "best-9": 1}
    (best,) = (row for row in history["publications"] if row["name"] == "best-9")
    assert (best["job"], best["kind"], [*best["numbers"].items()]) == (
        gauntlet,
        "gauntlet",
        [("win_rate", 0.6), ("games", 40)],
    )
    assert [(row["name"], row["version"]) for row in history["drops"]] == [("best-9", 1)]
    assert [row["version"] for row in history["definitions"]] == [1, None]


async def test_jobs_and_arrays_count_for_their_loop_or_schedule(fleet):
    await fleet.define(RECURRING)
    await fleet.turn()
    fleet.clock.advance(fleet.reader.next_schedule_ms() - fleet.clock.now)
    await fleet.turn()
    await fleet.job()
    await fleet.job(group="loops/main", unique_key="loops/main/mine")
    await fleet.job(group="loops/other")
    fleet.finish_all()
    fleet.run(fleet.ids("step")[0], "state", result={"accuracy": 0.9})
    fleet.dispatcher.files.report(FilesReport("w", "", 1, (root_of("state"),), (), whole=True))
    await fleet.turn()
    history = fleet.history()
    assert completed(history) == {
        ("command", "loop", "main"): 2,
        ("step", "loop", "main"): 1,
        ("command", "schedule", "nightly"): 3,
        ("command", "user", None): 3,
    }
    assert [(row["name"], row["numbers"]) for row in history["publications"]] == [("loops/main", {"accuracy": 0.9})]


async def test_failed_loop_is_a_pause_until_it_runs_again(fleet):
    await fleet.define("kinds: {}\nloops:\n  main: {on_failure: pause, jobs: [{command: [./play]}]}")
    await fleet.turn()
    fleet.finish_all(ok=False)
    await fleet.turn()
    await fleet.wait(10)
    await fleet.populator.populate(force=True)
    await fleet.turn()
    await fleet.wait(2)
    assert fleet.incidents() == {("pause", "loop main", None, 10), ("failing", "loop main", None, None)}


async def test_changes_of_leader_neither_end_nor_repeat_incidents(fleet):
    await fleet.define(PLAYERS)
    await fleet.populate()
    fleet.finish_all(ok=False)
    await fleet.populate()
    fleet.alerts.update(FAILURE_RATE.name, "most fail", fleet.clock.now)
    fleet.alerts.update(NODE_DEAD.about("n9"), "it is dead", fleet.clock.now)
    fleet.others = NodeAlerts({"n2": [DISK_LOW | {"since": fleet.clock.now / 1000}]})
    await fleet.wait(20)
    ongoing = fleet.incidents()
    assert ongoing == {
        ("failing", "kind play", None, None),
        ("pause", "kind play", None, None),
        ("alert", "failure_rate", None, None),
        ("node_lost", "n9", None, None),
        ("alert", "disk_low", "n2", None),
    }

    fleet.others = NodeAlerts()  # a new leader knows nothing yet
    for _ in range(3):
        await fleet.elect()
        await fleet.wait(20)
    assert fleet.incidents() == ongoing and len(fleet.history()["incidents"]) == 5

    fleet.others = NodeAlerts({"n2": []})
    await fleet.define(PLAYERS.replace("./play", "./fixed"))
    await fleet.populate()
    for source in (FAILURE_RATE.source, NODE_DEAD.source):
        fleet.alerts.reconcile(source, {}, fleet.clock.now)
    await fleet.wait(10)
    ended = fleet.incidents()
    seconds = {subject: seconds for type, subject, _, seconds in ended if type != "failing"}
    assert (seconds["failure_rate"], seconds["kind play"]) == (83, 81) and seconds["n9"] > 120 and seconds["disk_low"]

    await fleet.elect()  # it inherits the alerts, which were in their quiet period
    await fleet.wait(20)
    assert fleet.incidents() == ended


async def test_alert_of_a_node_that_never_returns_is_closed(fleet):
    fleet.others = NodeAlerts({"n2": [DISK_LOW]})
    await fleet.wait(10)
    fleet.others = NodeAlerts()
    await fleet.elect()
    await fleet.wait(100)
    (incident,) = fleet.history()["incidents"]
    assert incident["ended_at"] is not None


async def test_time_without_a_leader_is_an_incident_but_an_election_is_not(fleet):
    await fleet.wait(200)
    await fleet.elect()
    assert fleet.incidents() == set()
    fleet.clock.advance(30 * MINUTE)
    await fleet.elect(follower_saw_it=False)
    await fleet.wait(10)
    fleet.clock.advance(MINUTE)  # it is frozen
    await fleet.wait(2)
    assert fleet.incidents() == {("no_leader", "", None, 1_800), ("no_leader", "", None, 60)}


async def test_entry_with_an_unknown_outcome_counts_once(fleet, monkeypatch):
    offer = Offer(node="w", cpus=1)
    fleet.dispatcher.placement.update_capacity(WorkerCapacity(offer, offer, 8))
    await fleet.wait(10)
    fleet.clock.advance(MINUTE)

    async def commit_unnoticed(command):
        fleet.apply(command)
        raise OutcomeUnknown("no response")

    with monkeypatch.context() as patch, pytest.raises(OutcomeUnknown):
        patch.setattr(fleet.dispatcher, "propose", commit_unnoticed)
        await fleet.wait(2)
    await fleet.recorder.flush()
    history = fleet.history()
    assert (history["capacity"]["total"]["cpu_seconds"], len(history["incidents"])) == (10, 1)


async def test_idle_gpus_have_a_cause(fleet):
    gpus = (GpuOffer(uuid="a"), GpuOffer(uuid="b"), GpuOffer(uuid="broken", healthy=False))
    capacity = WorkerCapacity(*[Offer(node="w", cpus=4, gpus=gpus)] * 2, 8)
    dispatcher = fleet.dispatcher
    dispatcher.placement.update_capacity(capacity)
    dispatcher.note_contact("w")
    await fleet.wait(2)
    await fleet.job(requires={"gpus": 1})
    assert len(await dispatcher.rounds.wait("w", fleet.clock.mono + 60_000, lambda: False)) == 1
    await fleet.job(requires={"gpus": 2})
    await fleet.wait(4)
    dispatcher.rounds.exclude({"w": "cordoned"})
    await fleet.wait(8)
    fleet.clock.advance(dispatcher.lease_ms)
    await fleet.recorder.clean_up()
    await fleet.recorder.flush()
    total = fleet.history()["capacity"]["total"]
    idle = total["idle_gpu_seconds"]
    assert idle.pop("node_away") > 0
    assert idle == {"no_jobs": 4, "gpu_unavailable": 6, "jobs_do_not_fit": 4, "node_cordoned": 16}
    assert (total["busy_gpu_seconds"], total["busy_cpu_seconds"]) == (12, 12)


async def test_idle_leader_writes_rarely(fleet):
    before = fleet.state.applied_index
    await fleet.wait(IDLE_MS // 1000)
    assert fleet.state.applied_index == before + 1
