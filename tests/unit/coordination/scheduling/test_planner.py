"""The planner's rules for job order and placement. How scoring chooses among equal nodes is tested elsewhere."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Sequence
from dataclasses import replace
from typing import Any

import pytest

from coordination.jobs.lane import Head
from coordination.scheduling.candidates import Candidates
from coordination.scheduling.fair_share import FairShares
from coordination.scheduling.fit import Need, Offer
from coordination.scheduling.planner import Lane, PlacementPlan, PlannedAssignment, Planner, PlanPolicy, spared_until
from coordination.scheduling.reservations import Reservation
from coordination.scheduling.running_usage import NEVER, StartedAttempt
from tests.unit.coordination.scheduling.virtual_cluster import SECOND, Packed, box, need

ONE, GPU, WHOLE = need(), need(gpus=1), need(gpus=4)


class PlannedCluster:
    """A planner with the nodes and jobs of a test. Times are in seconds."""

    def __init__(self, *offers: Offer, **changes: Any) -> None:
        self.weights: dict[str, float] = changes.pop("weights", {})
        floors: dict[str, float] = changes.pop("floors", {})
        self.planner = Planner(Candidates(Packed()), FairShares(self.weights, floors), PlanPolicy(**changes))
        self.now = 0.0
        self.seq = 0
        self.offers = {offer.node: offer for offer in offers}
        for offer in offers:
            self.free(offer.node)

    def free(self, node: str, places: int = 64, *, waits: bool = True, **changes: Any) -> None:
        """Report all of the node's capacity as free, except for `changes`. The planner subtracts its own
        assignments."""
        offer = self.offers[node]
        self.planner.set_node(replace(offer, **changes), offer, places, waits=waits)

    def jobs(
        self, wanted: Need, n: int = 1, *, lane: int | None = None, priority: int = 50, **lane_fields: Any
    ) -> list[int]:
        """Add jobs to `lane`, or to a new lane, and return their numbers."""
        heads = [self.seq + k for k in range(n)]
        self.seq += n
        number = 100 + heads[0] if lane is None else lane
        known = self.planner.lanes.get(number)
        before = [head for head in known.heads if head.seq not in self.planner.in_flight] if known is not None else []
        made = [*before, *(Head(seq, priority, number) for seq in heads)]
        made.sort(key=lambda head: (-head.priority, head.seq))
        self.planner.set_lane(Lane(number=number, need=wanted, heads=made, count=len(made), **lane_fields))
        return heads

    def plan(self, **how: Any) -> PlacementPlan:
        return self.planner.plan(round(self.now * SECOND), **how)

    def places(self, **how: Any) -> dict[int, str]:
        """Plan, start the assigned jobs, and return each job's nodes."""
        placed = {}
        for decision in self.plan(**how).assignments:
            self.begin(decision)
            placed[decision.seq] = " ".join(node for node, _ in decision.members)
        return placed

    def begin(self, decision: PlannedAssignment) -> None:
        lane = self.planner.lanes[decision.lane]
        now = round(self.now * SECOND)
        ends = now + lane.bound_ms if lane.bound_ms else NEVER
        free = lane.preemptible and not decision.owed
        began = [StartedAttempt(node, str(decision.seq), 1, ends, 10 * SECOND, free) for node, _ in decision.members]
        left = [head for head in lane.heads if head.seq != decision.seq]
        self.planner.settled(decision, began, now)
        self.planner.set_lane(replace(lane, heads=left, count=len(left), at=0))

    def runs(self, node: str, wanted: Need, n: int = 1, **lane_fields: Any) -> list[str]:
        """Start `n` jobs on the node."""
        names = []
        for _ in range(n):
            (seq,) = self.jobs(replace(wanted, node=node), **lane_fields)
            assert self.places(lanes=[100 + seq]) == {seq: node}
            names.append(str(seq))
        return names

    def ends(self, job: str | int) -> None:
        for node in [node for node, mine in self.planner.running.items() if str(job) in mine]:
            self.planner.ended(str(job), node, round(self.now * SECOND))
            self.free(node)

    @property
    def reserved(self) -> dict[int, Reservation]:
        """The reservations by job."""
        return {kept.seq: kept for kept in self.planner.reservations.values()}


def gpus_of(decisions: Sequence[PlannedAssignment]) -> list[tuple[str, ...]]:
    return [gpus for decision in decisions for _, gpus in decision.members]


# -- both directions ---------------------------------------------------------------------------------------------------


def test_freed_worker_gets_the_best_job_for_it() -> None:
    cluster = PlannedCluster(box("n", cpus=1))
    cluster.free("n", places=1, waits=False)
    cluster.jobs(ONE, priority=40)
    (best,) = cluster.jobs(ONE, priority=60)
    cluster.jobs(need(cpus=2), priority=90)
    assert cluster.places() == {}
    cluster.free("n", places=1)
    assert cluster.places() == {best: "n"}


def test_new_job_gets_the_best_of_the_waiting_workers() -> None:
    cluster = PlannedCluster(box("roomy"), box("tight", cpus=2), box("closed", cpus=2))
    cluster.planner.close("closed")
    (job,) = cluster.jobs(ONE)
    assert cluster.places() == {job: "tight"}, "the scoring packs"


def test_many_jobs_and_many_workers_are_matched_in_one_round() -> None:
    cluster = PlannedCluster(*(box(f"n{n}", cpus=2) for n in range(5)))
    jobs = cluster.jobs(ONE, 20)
    placed = cluster.places()
    assert list(placed) == jobs[:10]
    assert sorted(placed.values()) == sorted([f"n{n}" for n in range(5)] * 2)


def test_only_the_given_lanes_are_planned() -> None:
    cluster = PlannedCluster(box("n"))
    (first,), (other,) = cluster.jobs(ONE), cluster.jobs(need(cpus=2))
    assert cluster.places(lanes=[100 + other, 999]) == {other: "n"}
    assert cluster.places() == {first: "n"}


# -- order -------------------------------------------------------------------------------------------------------------


def order(cluster: PlannedCluster) -> list[int]:
    """Return the order in which jobs get a single slot."""
    jobs = []
    while placed := cluster.places():
        (job,) = placed
        jobs.append(job)
        cluster.ends(job)
    return jobs


def test_higher_priority_then_first_come() -> None:
    cluster = PlannedCluster(box("n", cpus=1))
    low, high, late = (
        cluster.jobs(ONE, 2, priority=10),
        cluster.jobs(ONE, 2, priority=90),
        cluster.jobs(ONE, priority=90),
    )
    assert order(cluster) == [*high, *late, *low]


def test_group_with_the_least_usage_goes_first_regardless_of_priority() -> None:
    cluster = PlannedCluster(box("n", cpus=2))
    cluster.runs("n", ONE, group="rich")
    cluster.jobs(ONE, group="rich", priority=100)
    (poor,) = cluster.jobs(ONE, group="poor", priority=0)
    assert cluster.places() == {poor: "n"}


def test_groups_alternate_within_a_round() -> None:
    """An assignment counts as usage immediately, before the job runs."""
    cluster = PlannedCluster(box("n", cpus=4))
    a, b = cluster.jobs(ONE, 4, group="a"), cluster.jobs(ONE, 4, group="b")
    assert list(cluster.places()) == [a[0], b[0], a[1], b[1]]


def test_weights_count() -> None:
    cluster = PlannedCluster(box("n", cpus=4), weights={"b": 3.0})
    a, b = cluster.jobs(ONE, 4, group="a"), cluster.jobs(ONE, 4, group="b")
    assert sorted(cluster.places()) == [a[0], *b[:3]]


def test_past_usage_of_a_group_is_remembered() -> None:
    cluster = PlannedCluster(box("n", cpus=1))
    cluster.jobs(ONE, 5, group="a")
    cluster.now = 0
    (first,) = cluster.places()
    cluster.now = 600
    cluster.ends(first)
    b = cluster.jobs(ONE, 1, group="b")
    assert list(cluster.places()) == b


def test_kind_below_its_floor_goes_before_the_others_of_its_group() -> None:
    cluster = PlannedCluster(box("n", cpus=11), floors={"selfplay": 0.1})
    cluster.runs("n", need(cpus=10), kind="training", priority=100)
    cluster.jobs(ONE, 2, kind="training", priority=100)
    (fair,) = cluster.jobs(ONE, kind="selfplay", priority=1)
    assert cluster.places() == {fair: "n"}


def test_kind_above_its_floor_waits_for_its_priority() -> None:
    cluster = PlannedCluster(box("n", cpus=11), floors={"selfplay": 0.1})
    cluster.runs("n", need(cpus=8), kind="training", priority=100)
    cluster.runs("n", need(cpus=2), kind="selfplay", priority=1)
    (urgent,) = cluster.jobs(ONE, kind="training", priority=100)
    cluster.jobs(ONE, kind="selfplay", priority=1)
    assert cluster.places() == {urgent: "n"}


# -- choice of node ----------------------------------------------------------------------------------------------------


def test_cpu_work_stays_off_gpu_nodes_while_others_can_take_it() -> None:
    cluster = PlannedCluster(box("gpu", cpus=1, gpus=4), box("cpu", cpus=2))
    jobs = cluster.jobs(ONE, 3)
    assert cluster.places() == dict(zip(jobs, ["cpu", "cpu", "gpu"], strict=True))


def test_kind_that_prefers_gpus_goes_there_first_and_elsewhere_rather_than_wait() -> None:
    cluster = PlannedCluster(box("gpu", cpus=2, gpus=4), box("cpu", cpus=1))
    jobs = cluster.jobs(need(prefer="gpus"), 3)
    assert cluster.places() == dict(zip(jobs, ["gpu", "gpu", "cpu"], strict=True))


def test_kind_that_prefers_memory_goes_where_most_of_it_is() -> None:
    cluster = PlannedCluster(
        box("small", memory_mb=1_000), box("large", memory_mb=9_000), box("middle", memory_mb=5_000)
    )
    (job,) = cluster.jobs(need(prefer="memory"))
    assert cluster.places() == {job: "large"}


def test_a_job_starts_where_its_large_files_are_and_elsewhere_rather_than_wait() -> None:
    cluster = PlannedCluster(box("a", cpus=1), box("b", cpus=1), box("c", cpus=1))
    candidates = cluster.planner.candidates
    has = {"b"}
    candidates.has_files = lambda node, root: root == "images" and node in has
    wanted = replace(need(), files=("images",))
    assert cluster.places() == {} and candidates.best(wanted).name == "b"  # type: ignore[union-attr]
    has.update("c")
    candidates.note_change("c")
    jobs = cluster.jobs(wanted, 3)
    placed = cluster.places()
    assert ({placed[job] for job in jobs[:2]}, placed[jobs[2]]) == ({"b", "c"}, "a")


def test_gpu_shares_are_packed_to_keep_whole_gpus_free() -> None:
    cluster = PlannedCluster(box("n", cpus=64, gpus=4))
    cluster.jobs(need(gpus=1, gpu_share=0.25, cpus=0.1), 8)
    (whole,) = cluster.jobs(need(gpus=2), priority=1)
    decisions = cluster.plan().assignments
    assert gpus_of(decisions[:8]) == [("n-0",)] * 4 + [("n-1",)] * 4
    assert (decisions[8].seq, decisions[8].members) == (whole, (("n", ("n-2", "n-3")),))


def test_model_capability_and_labels_are_respected() -> None:
    cluster = PlannedCluster(
        box("t4", gpus=1, model="Tesla T4"), box("a100", gpus=1, model="NVIDIA A100", zone="eu"),
        box("h100", gpus=1, model="NVIDIA H100", zone="us"),
    )  # fmt: skip
    by_node = {
        "h100": need(gpus=1, gpu_model="H100|H200"),
        "a100": need(gpus=1, gpu_model="A100", not_labels={"zone": "us"}),
        "t4": need(gpus=1, not_labels={"zone": "us"}),
    }
    expected = {cluster.jobs(wanted)[0]: node for node, wanted in by_node.items()}
    never = [
        cluster.jobs(need(**asked))
        for asked in ({"gpus": 1, "min_compute_capability": "9.0"}, {"labels": {"zone": "xx"}})
    ]
    assert cluster.places() == expected
    assert all(cluster.planner.candidates.could(cluster.planner.lanes[100 + seq].need) is None for (seq,) in never)


def test_anti_affinity_allows_one_job_per_node() -> None:
    cluster = PlannedCluster(box("n1"), box("n2"))
    jobs = cluster.jobs(need(anti_affinity="database"), 3)
    assert sorted(cluster.places().values()) == ["n1", "n2"]
    cluster.ends(jobs[0])
    assert len(cluster.places()) == 1


def test_anti_affinity_tag_survives_a_capacity_report() -> None:
    cluster = PlannedCluster(box("n"))
    cluster.jobs(need(anti_affinity="x"), 2)
    cluster.places()
    cluster.free("n")
    assert cluster.places() == {}


@pytest.mark.parametrize(
    ("hints", "node"),
    [
        pytest.param({"avoid": ["n1"]}, "n2", id="where it failed"),
        pytest.param({"avoid": ["n1", "n2", "big"]}, "n1", id="failed everywhere: anywhere"),
        pytest.param({"gpu_memory_above_mb": 40_000}, "big", id="ran out of memory"),
        pytest.param({"gpu_memory_above_mb": 99_000}, "n1", id="nothing is larger: anywhere"),
        pytest.param({"avoid": ["big"], "gpu_memory_above_mb": 40_000}, "big", id="memory hint takes precedence"),
        pytest.param({"avoid": ["n1"], "gpu_memory_above_mb": 99_000}, "n2", id="only the satisfiable hint"),
    ],
)
def test_hints_of_failed_attempts_hold_while_any_node_could_satisfy_them(hints: dict[str, Any], node: str) -> None:
    big = box("big", gpus=1, cpus=99)
    big = replace(big, gpus=tuple(replace(gpu, memory_mb=80_000, memory_free_mb=80_000) for gpu in big.gpus))
    cluster = PlannedCluster(box("n1", gpus=1, cpus=9), box("n2", gpus=1, cpus=10), big)
    (job,) = cluster.jobs(need(gpus=1, **hints))
    assert cluster.places() == {job: node}


def test_hint_holds_even_if_the_node_that_satisfies_it_is_busy() -> None:
    cluster = PlannedCluster(box("n1"), box("n2", cpus=1))
    cluster.runs("n2", ONE)
    cluster.jobs(need(avoid=["n1"]))
    assert cluster.places() == {}
    cluster.planner.remove_node("n2")
    assert list(cluster.places().values()) == ["n1"], "the hint is dropped when no node satisfies it"


# -- reported capacity and assignments ---------------------------------------------------------------------------------


def test_free_capacity_is_the_minimum_of_the_report_and_the_planners_count() -> None:
    cluster = PlannedCluster(box("n", cpus=4))
    cluster.runs("n", ONE)
    cluster.free("n")  # the report omits the new job
    assert len(cluster.jobs(ONE, 4)) == 4
    assert len(cluster.places()) == 3
    cluster.free("n", cpus=1.0)
    assert cluster.planner.candidates.nodes["n"].cpu_milli == 0
    for job in [*cluster.planner.running["n"]]:
        cluster.planner.ended(job, "n", 0)
    cluster.free("n", cpus=1.0)  # other processes use the rest, or the jobs are still stopping
    assert cluster.planner.candidates.nodes["n"].cpu_milli == 1_000


def test_uncommitted_assignment_counts_against_capacity() -> None:
    cluster = PlannedCluster(box("n", cpus=2))
    (job,) = cluster.jobs(ONE)
    (decision,) = cluster.plan().assignments
    cluster.free("n", places=1)  # the node claims again, unaware of the assignment
    cluster.jobs(ONE, 5)
    assert cluster.places() == {}, "its one place is taken"
    cluster.free("n", places=3)
    assert len(cluster.places()) == 1
    cluster.planner.settled(decision, [], 0)  # the job was cancelled in the meantime
    assert job not in cluster.planner.in_flight
    cluster.free("n")
    assert len(cluster.places()) == 1


def test_node_takes_no_more_jobs_than_it_has_places() -> None:
    cluster = PlannedCluster(box("n", cpus=99))
    cluster.free("n", places=2)
    cluster.jobs(ONE, 5)
    assert len(cluster.places()) == 2
    cluster.free("n", places=0)
    assert cluster.places() == {}


def test_closed_node_gets_nothing_until_it_claims_again() -> None:
    cluster = PlannedCluster(box("n"))
    cluster.planner.close("n")
    cluster.jobs(ONE)
    assert cluster.places() == {}
    cluster.free("n", waits=False)
    assert cluster.places() == {}
    cluster.free("n")
    assert len(cluster.places()) == 1


def test_node_whose_gpus_change_keeps_its_running_jobs_accounted() -> None:
    cluster = PlannedCluster(box("n", gpus=1))
    cluster.runs("n", GPU)
    cluster.offers["n"] = box("n", gpus=2)
    cluster.free("n")
    cluster.jobs(GPU, 2)
    assert len(cluster.places()) == 1


def test_node_that_reports_no_total_is_taken_at_its_free_capacity() -> None:
    cluster = PlannedCluster()
    cluster.planner.set_node(box("n", cpus=2), None, 9)
    cluster.jobs(ONE, 5)
    assert len(cluster.places()) == 2
    cluster.planner.set_node(box("n", cpus=1), None, 9)
    assert len(cluster.places()) == 1


# -- reservations ------------------------------------------------------------------------------------------------------


def crowded(**changes: Any) -> tuple[PlannedCluster, int]:
    """A node with two free GPUs and two that come free in 100 s, and a pending job that needs all four."""
    cluster = PlannedCluster(box("n", cpus=99, gpus=4), preempt_gap=101, **changes)
    cluster.runs("n", need(gpus=2), bound_ms=100 * SECOND)
    (large,) = cluster.jobs(WHOLE, bound_ms=50 * SECOND)
    return cluster, large


def test_large_job_is_not_overtaken_by_jobs_that_would_delay_it() -> None:
    cluster, large = crowded()
    short = cluster.jobs(GPU, bound_ms=100 * SECOND)
    cluster.jobs(GPU, bound_ms=3_600 * SECOND)
    cluster.jobs(GPU)
    assert cluster.places() == {short[0]: "n"}, "it ends in time"
    assert cluster.reserved[large].until_ms == 100 * SECOND
    assert cluster.reserved[large].nodes == ("n",)
    cluster.now = 1
    cluster.jobs(GPU, bound_ms=100 * SECOND)
    assert cluster.places() == {}, "that would be a second late"
    cluster.now = 100
    cluster.ends(0)
    cluster.ends(short[0])
    assert cluster.places() == {large: "n"}
    assert not cluster.reserved


def test_job_that_fits_beside_the_large_job_does_not_wait() -> None:
    cluster, large = crowded()
    (beside,) = cluster.jobs(ONE)
    assert cluster.places() == {beside: "n"}
    assert large in cluster.reserved


def test_no_reservation_is_made_unless_another_job_would_take_the_capacity() -> None:
    cluster, _ = crowded()
    cluster.offers["cpu"] = box("cpu")
    cluster.free("cpu")
    (elsewhere,) = cluster.jobs(ONE)
    assert cluster.places() == {elsewhere: "cpu"}
    assert not cluster.reserved


def test_jobs_of_equal_size_make_no_reservations() -> None:
    cluster = PlannedCluster(box("n", cpus=1))
    cluster.runs("n", ONE, bound_ms=100 * SECOND)
    for group in "abc":
        cluster.jobs(ONE, 3, group=group)
    assert cluster.places() == {}
    assert not cluster.reserved


def test_reservation_without_a_start_time_allows_backfill_only_by_size() -> None:
    cluster = PlannedCluster(box("n", cpus=99, gpus=4))
    cluster.runs("n", need(gpus=2))
    (large,) = cluster.jobs(WHOLE)
    cluster.jobs(GPU, bound_ms=SECOND)
    assert cluster.places() == {}, "even a short job waits, because the start time is unknown"
    assert cluster.reserved[large].until_ms == NEVER
    (beside,) = cluster.jobs(ONE)
    assert cluster.places() == {beside: "n"}


def test_reservation_is_made_on_the_node_that_comes_free_first() -> None:
    cluster = PlannedCluster(box("late", gpus=4), box("soon", gpus=4), box("unknown", gpus=4))
    cluster.runs("late", need(gpus=2), bound_ms=90 * SECOND)
    cluster.runs("soon", need(gpus=2), bound_ms=60 * SECOND)
    cluster.runs("unknown", need(gpus=2))
    (large,) = cluster.jobs(WHOLE)
    cluster.jobs(GPU, 6, bound_ms=3_600 * SECOND)
    assert sorted(cluster.places().values()) == ["late"] * 2 + ["unknown"] * 2
    assert (cluster.reserved[large].nodes, cluster.reserved[large].until_ms) == (("soon",), 60 * SECOND)


def test_node_is_reserved_for_one_job_at_a_time() -> None:
    cluster = PlannedCluster(box("n1", gpus=4), box("n2", gpus=4))
    for node in ("n1", "n2"):
        cluster.runs(node, need(gpus=2), bound_ms=60 * SECOND)
    large = [cluster.jobs(WHOLE, group=group)[0] for group in "abc"]
    cluster.jobs(GPU, 2, group="d")
    assert cluster.places() == {}
    assert sorted(cluster.reserved) == large[:2]
    assert {cluster.reserved[job].nodes for job in large[:2]} == {("n1",), ("n2",)}


def test_removing_a_node_drops_its_reservations() -> None:
    cluster, large = crowded()
    cluster.jobs(GPU)
    cluster.places()
    assert large in cluster.reserved
    cluster.planner.remove_node("n")
    assert not cluster.reserved
    assert not cluster.planner.reserved.by_node


def test_overdue_reservation_moves_to_another_node() -> None:
    cluster, large = crowded()
    cluster.jobs(GPU)
    cluster.places()
    cluster.offers["other"] = box("other", gpus=4)
    cluster.planner.set_node(replace(cluster.offers["other"], gpus=()), cluster.offers["other"], 9)
    cluster.now = 103  # a job has overrun, but its node gets a moment to report the result
    cluster.places()
    assert cluster.reserved[large].nodes == ("n",)
    cluster.free("other", waits=False)
    cluster.now = 106
    cluster.places()
    assert cluster.reserved[large].nodes == ("other",)


def test_higher_priority_job_may_overtake_a_reservation() -> None:
    cluster, _ = crowded()
    cluster.jobs(GPU)
    assert cluster.places() == {}
    (urgent,) = cluster.jobs(GPU, priority=60)
    assert cluster.places() == {urgent: "n"}


def test_reservation_binds_a_job_that_comes_first_only_by_fair_share() -> None:
    cluster, large = crowded()
    cluster.jobs(GPU)
    cluster.places()
    cluster.jobs(GPU, group="poor")
    assert cluster.places() == {}
    assert large in cluster.reserved


def test_job_of_the_same_lane_takes_over_the_reservation() -> None:
    cluster, large = crowded()
    cluster.jobs(GPU)
    cluster.places()
    (other,) = cluster.jobs(WHOLE, lane=100 + large, priority=90, bound_ms=50 * SECOND)
    cluster.places()
    assert list(cluster.reserved) == [other]


def test_empty_lane_has_no_reservation() -> None:
    cluster, large = crowded()
    cluster.jobs(GPU)
    cluster.places()
    cluster.planner.set_lane(Lane(number=100 + large, need=WHOLE))
    assert not cluster.reserved


def test_reservations_account_for_job_slots() -> None:
    """A node with all its job slots in use is full, however many GPUs are free."""
    cluster = PlannedCluster(box("n", cpus=99, gpus=4))
    cluster.free("n", places=2)
    cluster.runs("n", GPU, bound_ms=30 * SECOND)
    cluster.runs("n", GPU, bound_ms=60 * SECOND)
    cluster.free("n", places=0)
    (two,) = cluster.jobs(need(gpus=3), bound_ms=SECOND)
    cluster.places()
    cluster.free("n", places=1)
    cluster.jobs(GPU, bound_ms=3_600 * SECOND)
    assert cluster.places() == {}
    assert cluster.reserved[two].until_ms == 30 * SECOND


# -- gangs -------------------------------------------------------------------------------------------------------------


def test_gang_starts_on_as_many_nodes_or_not_at_all() -> None:
    cluster = PlannedCluster(box("n1", gpus=2), box("n2", gpus=2), box("n3", gpus=1))
    (gang,) = cluster.jobs(need(gpus=2, nodes=3))
    assert cluster.places() == {}
    (pair,) = cluster.jobs(need(gpus=2, nodes=2), priority=10)
    (decision,) = cluster.plan().assignments
    assert decision.seq == pair
    assert sorted(decision.members) == [("n1", ("n1-0", "n1-1")), ("n2", ("n2-0", "n2-1"))]
    assert cluster.planner.candidates.could(cluster.planner.lanes[100 + gang].need) is None


def test_gang_takes_from_each_of_its_nodes_and_gives_back_to_each() -> None:
    cluster = PlannedCluster(*(box(f"n{n}", gpus=2) for n in range(3)))
    (gang,) = cluster.jobs(need(gpus=2, nodes=3))
    cluster.places()
    cluster.jobs(GPU, 6)
    assert cluster.places() == {}
    cluster.ends(gang)
    assert len(cluster.places()) == 6


def test_gang_reserves_all_its_nodes_until_the_last_comes_free() -> None:
    cluster = PlannedCluster(box("n1", cpus=99, gpus=2), box("n2", cpus=99, gpus=2))
    cluster.runs("n1", GPU, bound_ms=30 * SECOND)
    cluster.runs("n2", GPU, bound_ms=90 * SECOND)
    (gang,) = cluster.jobs(need(gpus=2, nodes=2))
    short, long = cluster.jobs(GPU, bound_ms=90 * SECOND), cluster.jobs(GPU, 2, bound_ms=91 * SECOND)
    assert list(cluster.places()) == short
    assert cluster.reserved[gang].until_ms == 90 * SECOND
    assert sorted(cluster.reserved[gang].nodes) == ["n1", "n2"]
    cluster.now = 90
    for job in (0, 1, *short):
        cluster.ends(job)
    assert cluster.places().keys() == {gang}
    assert long


def test_gang_reservation_queues_behind_other_reservations() -> None:
    """Its nodes are never all unreserved at the same time, but no later job overtakes it."""
    cluster = PlannedCluster(box("n1", gpus=2), box("n2", gpus=2))
    for node in ("n1", "n2"):
        cluster.runs(node, GPU, bound_ms=60 * SECOND)
    (whole,) = cluster.jobs(need(gpus=2), bound_ms=10 * SECOND)
    (gang,) = cluster.jobs(need(gpus=2, nodes=2), bound_ms=10 * SECOND)
    cluster.jobs(GPU)
    assert cluster.places() == {}
    assert cluster.reserved[whole].until_ms == 60 * SECOND
    assert cluster.reserved[gang].until_ms == 70 * SECOND
    cluster.jobs(need(gpus=2), bound_ms=60 * SECOND, group="new")
    assert cluster.places() == {}
    cluster.now = 60
    cluster.ends(0)
    cluster.ends(1)
    assert list(cluster.places()) == [whole]
    cluster.now = 70
    cluster.ends(whole)
    assert list(cluster.places()) == [gang]


# -- preemption --------------------------------------------------------------------------------------------------------


def after(cluster: PlannedCluster, seconds: float) -> PlacementPlan:
    """Return the plan after the first job has been blocked for `seconds`."""
    assert cluster.places() == {}
    cluster.now += seconds
    return cluster.plan()


def stopped(plan: PlacementPlan) -> list[int]:
    return [int(victim.job) for preemption in plan.preemptions for victim in preemption.victims]


def test_fewest_and_lowest_priority_jobs_are_preempted() -> None:
    cluster = PlannedCluster(box("n", cpus=99, gpus=4))
    middle = [int(job) for job in cluster.runs("n", GPU, priority=30)]
    low = [int(job) for job in cluster.runs("n", GPU, 2, priority=10)]
    cluster.runs("n", GPU, priority=40)
    (urgent,) = cluster.jobs(need(gpus=3), priority=90)
    assert sorted(stopped(after(cluster, 5))) == sorted(middle + low)
    assert cluster.reserved[urgent].preempts


def test_jobs_that_do_not_block_are_not_preempted() -> None:
    cluster = PlannedCluster(box("n", cpus=4, gpus=2))
    cluster.runs("n", ONE, 2, priority=1)
    (holder,) = cluster.runs("n", need(gpus=2), priority=20)
    cluster.jobs(GPU, priority=90)
    assert stopped(after(cluster, 5)) == [int(holder)]


def test_preemption_chooses_the_node_where_least_work_is_lost() -> None:
    cluster = PlannedCluster(box("n1", gpus=2), box("n2", gpus=2), box("n3", gpus=2))
    cluster.runs("n1", GPU, 2, priority=10)
    cluster.now = 60
    (younger,) = cluster.runs("n2", need(gpus=2), priority=10)
    cluster.runs("n3", need(gpus=2), priority=30)
    cluster.jobs(need(gpus=2), priority=90)
    assert stopped(after(cluster, 5)) == [int(younger)]


@pytest.mark.parametrize(
    ("running", "waiting", "stops"),
    [
        pytest.param({"priority": 70}, {"priority": 90}, True, id="the gap"),
        pytest.param({"priority": 71}, {"priority": 90}, False, id="less than the gap"),
        pytest.param({"priority": 10, "preemptible": False}, {"priority": 90}, False, id="not preemptible"),
        pytest.param({"priority": 10, "group": "b"}, {"priority": 90, "group": "a"}, True, id="group with more usage"),
    ],
)
def test_preemption_requires_a_priority_gap_and_a_preemptible_job(
    running: dict[str, Any], waiting: dict[str, Any], stops: bool
) -> None:
    cluster = PlannedCluster(box("n", cpus=1))
    cluster.runs("n", ONE, **running)
    cluster.now = 5
    cluster.jobs(ONE, **waiting)
    assert bool(after(cluster, 5).preemptions) is stops


def test_group_with_more_usage_does_not_preempt() -> None:
    cluster = PlannedCluster(box("n", cpus=2))
    cluster.runs("n", ONE, group="a", priority=90)
    cluster.runs("n", ONE, group="b", priority=10)
    cluster.now = 60
    cluster.jobs(ONE, group="a", priority=90)
    assert not after(cluster, 5).preemptions


def test_nothing_is_preempted_before_the_blocked_job_has_waited() -> None:
    cluster = PlannedCluster(box("n", cpus=1))
    cluster.runs("n", ONE, priority=10)
    cluster.jobs(ONE, priority=90)
    assert not after(cluster, 4.9).preemptions


@pytest.mark.parametrize(
    ("made_way", "saves", "seconds"),
    [(2, False, 0), (3, False, 600), (4, False, 1_200), (9, False, 38_400), (3, True, 600), (9, True, 600)],
)
def test_repeatedly_preempted_job_is_spared_for_a_while(made_way: int, saves: bool, seconds: int) -> None:
    cluster = PlannedCluster(box("n", cpus=1))
    (often,) = cluster.runs("n", ONE, priority=10)
    cluster.planner.running["n"][often].spared_ms = spared_until(made_way, saves, 0)
    cluster.jobs(ONE, priority=90)
    if seconds:
        assert not after(cluster, seconds - 1).preemptions
    assert stopped(after(cluster, 5)) == [int(often)]


def test_priority_gap_above_100_disables_preemption() -> None:
    cluster = PlannedCluster(box("n", cpus=1), preempt_gap=101)
    cluster.runs("n", ONE, priority=0)
    cluster.jobs(ONE, priority=100)
    assert not after(cluster, 60).preemptions


def test_nothing_is_preempted_if_that_would_not_free_enough() -> None:
    cluster = PlannedCluster(box("n", cpus=2))
    cluster.runs("n", ONE, priority=10)
    cluster.runs("n", ONE, priority=80)
    cluster.jobs(need(cpus=2), priority=90)
    assert not after(cluster, 60).preemptions


def test_gang_is_not_preempted_for_one_of_its_nodes() -> None:
    cluster = PlannedCluster(box("n1", cpus=1), box("n2", cpus=1))
    cluster.jobs(need(nodes=2), priority=1)
    assert len(cluster.places()) == 1
    cluster.jobs(ONE, priority=99)
    assert not after(cluster, 60).preemptions


def test_preemption_for_a_gang_clears_all_its_nodes_together() -> None:
    cluster = PlannedCluster(box("n1", cpus=1), box("n2", cpus=1), box("n3", cpus=1))
    jobs = [int(cluster.runs(f"n{n}", ONE, priority=n)[0]) for n in (1, 2, 3)]
    (gang,) = cluster.jobs(need(nodes=2), priority=90)
    assert sorted(stopped(after(cluster, 5))) == jobs[:2]
    assert sorted(cluster.reserved[gang].nodes) == ["n1", "n2"]


def test_victims_are_preempted_once_and_their_capacity_is_reserved() -> None:
    cluster = PlannedCluster(box("n", cpus=2))
    low = [int(job) for job in cluster.runs("n", ONE, 2, priority=10)]
    (urgent,) = cluster.jobs(need(cpus=2), priority=90)
    assert stopped(after(cluster, 5)) == low
    for _ in range(30):
        cluster.now += 1
        assert not cluster.plan().preemptions
    cluster.ends(low[0])
    cluster.jobs(ONE, priority=99, bound_ms=SECOND)
    assert cluster.places() == {}, "even a more urgent job cannot take the freed capacity"
    cluster.ends(low[1])
    assert next(iter(cluster.places())) == urgent


def test_capacity_of_stopping_jobs_counts_as_available() -> None:
    cluster = PlannedCluster(box("n1", cpus=2), box("n2", cpus=2))
    (going,) = cluster.runs("n1", need(cpus=2), priority=30)
    cluster.planner.running["n1"][going].stopping = True
    cluster.runs("n2", need(cpus=2), priority=10)
    cluster.jobs(need(cpus=2), priority=90)
    assert stopped(after(cluster, 5)) == []


def test_job_started_for_its_kinds_floor_is_not_preempted() -> None:
    cluster = PlannedCluster(box("n", cpus=10), floors={"selfplay": 0.5})
    cluster.runs("n", need(cpus=8), kind="training", priority=90, preemptible=False)
    cluster.now = 60
    (owed,) = cluster.jobs(need(cpus=2), kind="selfplay", priority=10)
    cluster.jobs(need(cpus=2), kind="training", priority=90)
    (decision,) = cluster.plan().assignments
    assert (decision.seq, decision.owed) == (owed, True)
    cluster.begin(decision)
    cluster.now += 60
    assert not after(cluster, 60).preemptions


# -- determinism -------------------------------------------------------------------------------------------------------


TRACE = """
from tests.unit.coordination.scheduling.virtual_cluster import Simulation, box, mixed
simulation = Simulation([box(f"n{n}", gpus=4) for n in range(3)])
for at, job in enumerate(mixed(7, 60, groups="abc")):
    simulation.submit(job, at * 900)
simulation.run()
print(simulation.decisions)
print(simulation.promised)
"""


@pytest.mark.system
def test_decisions_do_not_depend_on_the_order_of_sets() -> None:
    outputs = [
        subprocess.run(
            [sys.executable, "-c", TRACE], env={"PYTHONHASHSEED": seed}, capture_output=True, text=True, check=True
        ).stdout
        for seed in ("0", "1", "2")
    ]
    assert len(outputs[0]) > 1_000
    assert outputs[0] == outputs[1] == outputs[2]


@pytest.mark.parametrize("nodes", [1, 3])
@pytest.mark.parametrize("wanted", [need(cpus=0), need(cpus=0.5), need(cpus=0, anti_affinity="a")], ids=range(3))
def test_filling_a_node_in_bulk_matches_placing_jobs_one_by_one(
    nodes: int, wanted: Need, monkeypatch: pytest.MonkeyPatch
) -> None:
    def outcome() -> Any:
        cluster = PlannedCluster(*(box(f"n{n}", cpus=8 + 20 * n) for n in range(nodes)))
        cluster.jobs(wanted, 150)
        placed, planner = cluster.places(), cluster.planner
        free = {name: node.cpu_milli for name, node in planner.candidates.nodes.items()}
        return placed, planner.places, planner.candidates.open, free, round(planner.shares.of_group("default", 0), 9)

    at_once = outcome()
    monkeypatch.setattr(Planner, "_fill", lambda *_: None)
    assert at_once == outcome()
    assert at_once[0]
