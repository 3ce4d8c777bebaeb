"""The cost of a placement: unusable fragments, stranded GPUs, and scarce capacity that other jobs require."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Sequence

import pytest
from hypothesis import given
from hypothesis import strategies as st

from coordination.scheduling.fit import WHOLE, Need, PlannedNode
from coordination.scheduling.scoring import (
    MEMORY,
    MOST_WAITING,
    PROFILES,
    SURVEY_EVERY,
    DemandClass,
    GpuKind,
    RecentDemand,
    RoomScoring,
    Tables,
    demand_of,
    inventory_of,
    least_cost,
    room_for,
    serves,
    survey,
)
from tests.unit.coordination.scheduling.placing import gpu, need, needs, node, nodes

SHARES = [need(gpus=1, gpu_share=n / 100) for n in range(1, 101)]


def share(milli: int) -> Need:
    return SHARES[milli // 10 - 1]


def tables(counts: dict[Need, int], *cluster: PlannedNode) -> Tables:
    demand = RecentDemand()
    for wanted, count in counts.items():
        demand.record(wanted, count)
    return survey(demand, cluster)


# -- waste -----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("asked", "left", "wasted"),
    [
        ({810: 1}, 0, 0.0),
        ({810: 1}, 190, 0.19),
        ({810: 1}, 809, 0.809),
        ({810: 1}, 810, 0.0),
        ({810: 1}, 1000, 0.19),
        ({500: 1}, 500, 0.0),
        ({500: 1}, 1000, 0.0),
        ({500: 1}, 990, 0.49),
        ({300: 1, 400: 1}, 600, 0.1),  # 300 + 300 is as likely as 400 with 200 wasted
        ({190: 1, 810: 1}, 1000, 0.0125),  # usually 810 + 190, but one time in four 5 x 190 with 50 wasted
    ],
    ids=str,
)
def test_remainder_that_no_demand_fits_is_wasted(asked: dict[int, int], left: int, wasted: float) -> None:
    found = tables({share(milli): count for milli, count in asked.items()}).waste[left]
    assert found == pytest.approx(wasted, abs=1e-6)


def test_waste_of_a_remainder_grows_as_demand_for_it_falls() -> None:
    def lost(others: int) -> float:
        return tables({share(300): 1, share(810): others}).waste[300] / 0.3

    assert lost(10_000) > 0.99, "almost no demand for it"
    assert 0.3 < lost(50) < 0.5
    assert lost(1) < 1e-9
    assert [lost(n) for n in (1, 10, 100)] == sorted(lost(n) for n in (1, 10, 100))


@given(st.dictionaries(st.sampled_from(SHARES), st.integers(1, 1_000), min_size=1))
def test_waste_never_exceeds_the_free_share(counts: dict[Need, int]) -> None:
    waste = tables(counts).waste
    assert len(waste) == WHOLE + 1
    assert all(0 <= lost <= free / WHOLE + 1e-12 for free, lost in enumerate(waste))


def test_work_without_gpus_does_not_affect_the_tables() -> None:
    assert tables({need(cpus=4): 100}, node("n1", "A100")) == Tables()


# -- profiles ---------------------------------------------------------------------------------------------------------


def test_demand_is_cut_into_eight_profiles_of_equal_weight_by_cpu_per_gpu() -> None:
    profiles = tables({need(gpus=1, cpus=cpus, memory_mb=100 * cpus): 5 for cpus in range(1, 65)}).profiles
    assert [profile.weight for profile in profiles] == pytest.approx([1 / PROFILES] * PROFILES)
    assert [profile.cpu_milli for profile in profiles] == pytest.approx([1000 * (8 * n + 4.5) for n in range(PROFILES)])
    assert [profile.memory_mb for profile in profiles] == pytest.approx([100 * (8 * n + 4.5) for n in range(PROFILES)])


def test_cpu_and_memory_of_a_share_are_scaled_to_a_whole_gpu() -> None:
    (profile,) = tables({need(gpus=1, gpu_share=0.25, cpus=2, memory_mb=1_000): 3}).profiles
    assert profile == pytest.approx((1.0, 8_000, 4_000))


@given(st.dictionaries(needs().filter(lambda wanted: wanted.gpus > 0), st.integers(1, 1_000), min_size=1))
def test_profiles_are_a_partition_of_the_demand(counts: dict[Need, int]) -> None:
    profiles = tables(counts).profiles
    weights = Counter[Need]()
    for wanted, count in counts.items():
        weights[demand_of(wanted)] += count * wanted.gpu_milli
    total = sum(weights.values())
    assert sum(profile.weight for profile in profiles) == pytest.approx(1)
    assert len(profiles) <= PROFILES
    assert max(profile.weight for profile in profiles) <= 1 / PROFILES + max(weights.values()) / total + 1e-9
    assert [profile.cpu_milli for profile in profiles] == sorted(profile.cpu_milli for profile in profiles)
    mean = sum(weight * WHOLE * wanted.cpu_milli / wanted.gpu_milli for wanted, weight in weights.items()) / total
    assert sum(profile.weight * profile.cpu_milli for profile in profiles) == pytest.approx(mean)


# -- classes and prices ----------------------------------------------------------------------------------------------

ANY, H100 = need(gpus=1), need(gpus=1, gpu_model="H100")


def prices(found: Tables) -> dict[frozenset[str], float]:
    """Return the price of each class, keyed by the GPU models that it accepts."""
    return {frozenset(kind.model for kind in gpu_class.kinds): gpu_class.price for gpu_class in found.classes}


def test_price_of_a_class_rises_as_its_capacity_runs_out() -> None:
    cluster = [node(f"a{n}", *["A100"] * 8) for n in range(10)]
    rare = node("h", *["H100"] * 8)
    every, few = frozenset({"A100", "H100"}), frozenset({"H100"})
    ratios = []
    for _ in range(4):
        found = prices(tables({ANY: 100, H100: 10}, *cluster, rare))
        assert set(found) == {every, few}
        ratios.append(found[few] / found[every])
        rare.take(need(gpus=2), [n for n, device in enumerate(rare.gpus) if device.share][:2])
    assert ratios[0] == pytest.approx((10 / 8**2) / (100 / 88**2))
    assert ratios == sorted(ratios)
    assert ratios[-1] > 10 * ratios[0]


def test_class_without_capacity_has_no_price() -> None:
    found = tables({ANY: 100, H100: 10}, node("a", "A100"))
    assert set(prices(found)) == {frozenset({"A100"})}


def demand_class(wanted: Need, *models: str) -> DemandClass:
    kinds = frozenset(kind for model in models for kind, _, _ in inventory_of(node("x", model)))
    return DemandClass(kinds, wanted.gpus, wanted.cpu_milli, wanted.memory_mb, wanted.share, 1)


@pytest.mark.parametrize(
    ("wanted", "box", "gpus"),
    [
        (need(gpus=1), node("n", *["A100"] * 4), 4),
        (need(gpus=1), node("n", "A100", "A100", "T4", "H100"), 2),  # the others are of other kinds
        (need(gpus=1), node("n", "T4"), 0),
        (need(gpus=1, gpu_share=0.5), node("n", "A100", gpu("g", share_free=0.25)), 1.25),
        (need(gpus=2), node("n", *["A100"] * 5), 4),  # two at a time
        (need(gpus=2), node("n", "A100", gpu("g", share_free=0.5)), 0),  # and whole ones
        (need(gpus=1, cpus=8), node("n", *["A100"] * 4, cpus=20), 2.5),
        (need(gpus=1, cpus=8), node("n", *["A100"] * 4, cpus=7), 0),
        (need(gpus=1, memory_mb=1_000), node("n", *["A100"] * 4, memory_mb=3_000), 3),
        (need(gpus=1, memory_mb=1_000), node("n", *["A100"] * 4, memory_mb=999), 0),
    ],
)  # fmt: skip
def test_room_for_counts_the_gpus_that_a_class_can_still_use(wanted: Need, box: PlannedNode, gpus: float) -> None:
    found = room_for(demand_class(wanted, "A100"), box.cpu_milli, box.memory_mb, inventory_of(box))
    assert found == pytest.approx(gpus)


@pytest.mark.parametrize(
    ("wanted", "models"),
    [
        (need(gpus=1), {"T4", "A100", "A100-80GB", "H100"}),
        (need(gpus=1, gpu_memory_mb=16_001), {"A100", "A100-80GB", "H100"}),
        (need(gpus=1, gpu_memory_mb=80_000), {"A100-80GB", "H100"}),
        (need(gpus=1, min_compute_capability="8.0"), {"A100", "A100-80GB", "H100"}),
        (need(gpus=1, min_compute_capability="8.6"), {"H100"}),
        (need(gpus=1, gpu_model="^A100"), {"A100", "A100-80GB"}),
        (need(gpus=1, gpu_model="^A100", gpu_memory_mb=50_000), {"A100-80GB"}),
        (need(gpus=1, gpu_model="V100"), set()),
    ],
    ids=lambda value: "|".join(sorted(value)) if isinstance(value, set) else "",
)
def test_memory_capability_and_model_decide_which_gpus_are_suitable(wanted: Need, models: set[str]) -> None:
    box = node("n", "T4", "A100", "A100-80GB", "H100")
    assert {kind.model for kind, _, _ in inventory_of(box) if serves(kind, wanted)} == models
    found = tables({wanted: 1}, box).classes
    assert {kind.model for gpu_class in found for kind in gpu_class.kinds} == models


def test_needs_that_the_same_gpus_serve_are_one_class() -> None:
    box = node("n", *["A100"] * 4)
    (found,) = tables({need(gpus=1, cpus=2): 3, need(gpus=1, cpus=6, gpu_model="A100"): 1}, box).classes
    assert (found.arrivals, found.cpu_milli) == (4, 3_000)


def test_gpus_of_a_node_are_counted_by_kind() -> None:
    box = node("n", "A100", gpu("g", share_free=0.3), "T4")
    a100, t4 = GpuKind("A100", (8, 0), 40_000), GpuKind("T4", (7, 5), 16_000)
    assert inventory_of(box) == ((a100, 1_300, 1), (t4, 1_000, 1))


# -- cost ------------------------------------------------------------------------------------------------------------


def cost(wanted: Need, box: PlannedNode, found: Tables) -> float:
    free = box.fitting(wanted)
    assert free is not None
    return least_cost(wanted, box, free, found)[0]


def chosen(wanted: Need, box: PlannedNode, found: Tables) -> tuple[int, ...]:
    free = box.fitting(wanted)
    assert free is not None
    return least_cost(wanted, box, free, found)[1]


def test_a_share_goes_to_a_gpu_that_is_already_shared() -> None:
    box = node("n", "A100", gpu("n-1", share_free=0.5), "A100")
    assert chosen(share(250), box, Tables()) == (1,)
    assert chosen(share(250), box, tables({share(250): 5, need(gpus=1): 5}, box)) == (1,)


def test_share_goes_where_the_remainder_is_usable() -> None:
    """Taking 0.3 of 0.4 would waste 0.1, whereas taking 0.3 of 0.6 leaves enough for the next job."""
    box = node("n", gpu("g1", share_free=0.4), gpu("g2", share_free=0.6))
    assert chosen(share(300), box, Tables()) == (0,)
    assert chosen(share(300), box, tables({share(300): 1, share(400): 1}, box)) == (1,)


def test_a_share_goes_to_the_node_where_it_wastes_least() -> None:
    exact, loose = node("n1", gpu("g", share_free=0.5)), node("n2", gpu("g", share_free=0.6))
    found = tables({share(500): 1, share(600): 1}, exact, loose)
    assert cost(share(500), exact, found) < cost(share(500), loose, found)


def test_work_without_gpus_goes_where_cpu_is_in_surplus() -> None:
    lean, rich = node("n1", *["A100"] * 8, cpus=32), node("n2", *["A100"] * 8, cpus=128)
    found = tables({need(gpus=1, cpus=4): 10}, lean, rich)
    assert cost(need(cpus=8), rich, found) == pytest.approx(0, abs=0.02)
    assert cost(need(cpus=8), lean, found) > 1.9, "two GPUs are stranded without CPUs"


def test_work_without_gpus_goes_where_memory_is_in_surplus() -> None:
    lean, rich = node("n1", *["A100"] * 8, memory_mb=32_000), node("n2", *["A100"] * 8, memory_mb=128_000)
    found = tables({need(gpus=1, cpus=1, memory_mb=4_000): 10}, lean, rich)
    hungry = need(cpus=1, memory_mb=8_000)
    assert cost(hungry, rich, found) < 0.02 < 1.9 < cost(hungry, lean, found)


def test_cpu_heavy_job_avoids_nodes_with_few_cpus_per_gpu() -> None:
    lean, rich = node("n1", *["A100"] * 8, cpus=32), node("n2", *["A100"] * 8, cpus=128)
    frugal, hungry = need(gpus=1, cpus=2), need(gpus=1, cpus=16)
    found = tables({frugal: 10, hungry: 2}, lean, rich)
    assert cost(hungry, rich, found) < cost(hungry, lean, found)


def test_scarce_model_is_left_for_jobs_that_require_it() -> None:
    common, rare = node("n1", "A100", "A100"), node("n2", "H100", "H100")
    found = tables({ANY: 100, H100: 10}, common, rare)
    assert cost(ANY, common, found) < cost(ANY, rare, found)


def test_whole_nodes_are_left_for_multi_gpu_jobs() -> None:
    broken, whole = node("n1", *["A100"] * 4), node("n2", *["A100"] * 4)
    broken.take(need(gpus=1), [0])
    found = tables({ANY: 100, need(gpus=4): 10}, broken, whole)
    assert cost(ANY, broken, found) < cost(ANY, whole, found)


def test_gpus_of_a_job_that_takes_several_are_near_each_other() -> None:
    far = [gpu(f"g{n}", numa_node=n % 2) for n in range(4)]
    assert chosen(need(gpus=2), node("n", *far), Tables()) == (0, 2)


@st.composite
def clusters(draw: st.DrawFn) -> list[PlannedNode]:
    return [draw(nodes(f"n{n}")) for n in range(1, 1 + draw(st.integers(1, 4)))]


DEMANDS = st.dictionaries(needs(), st.integers(1, 1_000), max_size=8)


@given(clusters(), DEMANDS, st.lists(needs(), min_size=1, max_size=8))
def test_cost_is_finite_and_deterministic_and_uses_only_free_gpus(
    cluster: list[PlannedNode], counts: dict[Need, int], asked: Sequence[Need]
) -> None:
    found, again = tables(counts, *cluster), tables(counts, *(box.copy() for box in cluster))
    for wanted in [*asked, *counts]:
        for box in cluster:
            free = box.fitting(wanted)
            if free is None:
                continue
            before = box.copy()
            cost, taken = least_cost(wanted, box, free, found)
            assert math.isfinite(cost)
            assert len(set(taken)) == len(taken) == wanted.gpus
            assert set(taken) <= set(free)
            assert least_cost(wanted, before, free, again) == (cost, taken), "caching does not change the result"
            box.take(wanted, taken)
            assert min([box.cpu_milli, box.memory_mb, *(device.share for device in box.gpus)]) >= 0


@given(clusters(), DEMANDS)
def test_every_price_is_finite_and_positive(cluster: list[PlannedNode], counts: dict[Need, int]) -> None:
    found = tables(counts, *cluster)
    assert all(math.isfinite(gpu_class.price) and gpu_class.price > 0 for gpu_class in found.classes)
    assert all(profile.cpu_milli >= 1 and profile.memory_mb >= 0 for profile in found.profiles)


# -- demand ----------------------------------------------------------------------------------------------------------


def test_old_demand_decays() -> None:
    demand, old, new = RecentDemand(), demand_of(need(gpus=1)), demand_of(need(gpus=2))
    demand.record(old, MEMORY - 1)
    assert (demand.total, demand.counts) == (MEMORY - 1, {old: MEMORY - 1})
    for _ in range(MEMORY):
        demand.record(new)
    assert demand.counts[new] > demand.counts[old], "old ones count half"
    for _ in range(20 * MEMORY):
        demand.record(new)
    assert old not in demand.counts
    assert demand.total == sum(demand.counts.values()) < MEMORY


def test_jobs_with_other_inputs_are_the_same_demand() -> None:
    demand = RecentDemand()
    for model in ("a", "b", "c"):
        demand.record(need(gpus=1, files=[model], avoid=[f"node-{model}"]))
    assert list(demand.counts.values()) == [3]


def test_a_flood_of_arrivals_is_forgotten_like_any_others() -> None:
    demand = RecentDemand()
    demand.record(need(gpus=1), 100 * MEMORY)
    assert demand.total == sum(demand.counts.values()) < MEMORY


# -- the policy ------------------------------------------------------------------------------------------------------


def test_survey_is_due_after_the_first_arrival_and_later_every_hundred() -> None:
    scoring, box = RoomScoring(), node("n", "A100")
    assert not scoring.due()
    scoring.arrived(ANY)
    assert scoring.due()
    scoring.renew([box])
    assert not scoring.due()
    scoring.arrived(ANY, 10_000)
    scoring.renew([box])
    for _ in range(SURVEY_EVERY):
        assert not scoring.due()
        scoring.arrived(ANY)
    assert scoring.due()


def test_early_surveys_are_frequent() -> None:
    scoring, box, renewed = RoomScoring(), node("n", "A100"), []
    for n in range(1, 101):
        scoring.arrived(ANY)
        if scoring.due():
            scoring.renew([box])
            renewed.append(n)
    assert renewed[:6] == [1, 2, 3, 5, 7, 10]
    assert 10 < len(renewed) < 25


def test_renewing_invalidates_earlier_costs() -> None:
    scoring, box = RoomScoring(), node("n", gpu("g", share_free=0.4))
    free = [0]
    before = scoring.cost(share(300), box, free)[0]
    scoring.arrived(share(300), 10)
    scoring.arrived(share(400), 10)
    assert (scoring.epoch, scoring.cost(share(300), box, free)[0]) == (0, before)
    scoring.renew([box])
    assert scoring.epoch == 1
    assert scoring.cost(share(300), box, free)[0] > before + 0.04


def test_pending_jobs_count_as_demand_up_to_a_cap_per_need() -> None:
    box = node("n", "A100")
    flood, few = share(500), share(600)

    def waste(*waiting: tuple[Need, int]) -> list[float]:
        scoring = RoomScoring()
        scoring.renew([box], waiting)
        assert scoring.demand.counts == {}, "pending jobs are not recorded as arrivals"
        return scoring.tables.waste

    assert waste((few, 1))[500] == pytest.approx(0.5)
    assert waste((flood, 1))[500] == 0
    assert waste((flood, 1_000_000), (few, 10)) == waste((flood, MOST_WAITING), (few, 10))
    assert waste((flood, 100), (few, 10)) != waste((flood, MOST_WAITING), (few, 10))


def test_pending_demand_is_added_to_the_arrivals() -> None:
    both, arrived = RoomScoring(), RoomScoring()
    both.arrived(share(500), 5)
    both.renew([], [(share(500), 5), (share(300), 20)])
    arrived.arrived(share(500), 10)
    arrived.arrived(share(300), 20)
    arrived.renew([])
    assert both.tables.waste == arrived.tables.waste


def test_tie_goes_to_the_node_with_less_free_cpu() -> None:
    scoring = RoomScoring()
    small, large = node("b", cpus=4), node("a", cpus=64)
    assert scoring.cost(need(), small, []) < scoring.cost(need(), large, [])
