"""The order of a rolling restart: table tests, and property tests with failures and leader changes."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from p2p.deploy import rolling
from p2p.deploy.host_pool import HostPool
from p2p.deploy.rolling import Refusal, RestartAction, Roll, RollingFacts, next_step
from p2p.raft.quorum import majority

NAMES = [f"n{i}" for i in range(1, 8)]


def facts(voters: str, serving: str, leader: str | None, stopped: str = "") -> RollingFacts:
    return RollingFacts(
        voters=frozenset(voters.split()),
        serving=frozenset(serving.split()),
        leader=leader,
        stopped=frozenset(stopped.split()),
    )


@pytest.mark.parametrize(
    ("known", "todo", "step"),
    [
        pytest.param(facts("a b c", "a b c", "a"), "", None, id="nothing-left"),
        pytest.param(facts("a b c", "a b c", "a"), "a b c", RestartAction("b"), id="a-follower-before-the-leader"),
        pytest.param(
            facts("a b c", "a b c", "a"), "a", RestartAction("a", hand_over=True), id="the-leader-last-and-handing-over"
        ),
        pytest.param(facts("a b c", "a b c", "b"), "a", RestartAction("a"), id="who-led-before-and-does-not-now"),
        pytest.param(facts("a b c", "a b c w", "a"), "a b c w", RestartAction("w"), id="without-a-vote-first"),
        pytest.param(facts("a b c", "a b", "a"), "a b c", RestartAction("c"), id="the-dead-before-all"),
        pytest.param(facts("a b c", "a b c", "a"), "w b", RestartAction("w"), id="a-dead-worker"),
        pytest.param(facts("a b c", "a", "a", "c"), "b c", RestartAction("c"), id="the-stopped-before-the-slow"),
        pytest.param(facts("a b", "a", "a", "b"), "b", RestartAction("b"), id="one-of-two-that-is-stopped"),
        pytest.param(
            facts("a b c d e", "b c d e", "a"), "a b", RestartAction("b"), id="a-leader-that-is-slow-is-the-last-too"
        ),
        pytest.param(facts("a", "a w", "a"), "w a", RestartAction("w"), id="a-worker-of-a-lone-voter"),
        pytest.param(facts("a b c d e", "a b c d", "a"), "b c d", RestartAction("b"), id="five-of-whom-one-is-dead"),
    ],
)
def test_next_step_chooses_the_right_node(known: RollingFacts, todo: str, step: RestartAction | None) -> None:
    assert next_step(known, frozenset(todo.split())) == step


@pytest.mark.parametrize(
    ("known", "todo", "says"),
    [
        pytest.param(facts("a b c", "a b c", None), "a", "no leader", id="no-leader"),
        pytest.param(
            facts("a b c", "a b", "a"), "a b", "b cannot be spared: of 3 voters 2 must", id="one-of-three-is-dead"
        ),
        pytest.param(facts("a b c d e", "a b c", "a"), "b", "(not serving: d, e)", id="two-of-five-are-dead"),
        pytest.param(facts("a b c", "a", "a", "c"), "b", "without it 1 would", id="slow-and-needed"),
        pytest.param(facts("a b c", "a", "a"), "b c", "b cannot be spared", id="two-that-are-silent"),
        pytest.param(facts("a b", "a", "a"), "b", "with 2 voters, writes pause", id="one-of-two-that-is-slow"),
        pytest.param(facts("a b c d", "a b c", "a"), "b", "of 4 voters 3 must", id="four"),
        pytest.param(facts("a", "a", "a"), "a", "with 1 voter, writes pause", id="one-voter"),
        pytest.param(facts("a b", "a b", "a"), "b", "with 2 voters, writes pause", id="two-voters"),
    ],
)
def test_unsafe_restart_is_rejected_with_a_reason(known: RollingFacts, todo: str, says: str) -> None:
    step = next_step(known, frozenset(todo.split()))
    assert isinstance(step, Refusal) and says in step.sentence and step.hint


def test_accept_pause_applies_only_to_one_or_two_voters() -> None:
    assert next_step(facts("a", "a", "a"), frozenset("a"), accept_pause=True) == RestartAction("a")
    assert next_step(facts("a b", "a b", "a"), frozenset("ab"), accept_pause=True) == RestartAction("b")
    assert next_step(facts("a b", "a b", "a"), frozenset("a"), accept_pause=True) == RestartAction("a", hand_over=True)
    assert isinstance(next_step(facts("a b c", "a b", "a"), frozenset("ab"), accept_pause=True), Refusal)


subsets = st.sets(st.sampled_from(NAMES)).map(frozenset)


@st.composite
def any_facts(draw: st.DrawFn) -> tuple[RollingFacts, frozenset[str]]:
    nodes = draw(st.sets(st.sampled_from(NAMES), min_size=1).map(frozenset))
    voters = draw(st.sets(st.sampled_from(sorted(nodes)), min_size=1).map(frozenset))
    serving = draw(st.sets(st.sampled_from(sorted(nodes))).map(frozenset))
    leaders = sorted(voters & serving)
    leader = draw(st.sampled_from([*leaders, None]) if leaders else st.none())
    stopped = draw(subsets) - serving
    return RollingFacts(voters=voters, serving=serving, leader=leader, stopped=stopped), draw(subsets) & nodes


@given(any_facts())
def test_next_step_always_keeps_a_majority_and_restarts_the_leader_last(
    known: tuple[RollingFacts, frozenset[str]],
) -> None:
    now, todo = known
    step = next_step(now, todo)
    if not isinstance(step, RestartAction):
        assert (step is None) == (not todo)
        return
    assert step.node in todo and now.leader is not None
    if step.node in now.voters - now.stopped:  # a silent voter may still be part of the leader's quorum
        assert len(now.serving & now.voters - {step.node}) >= majority(len(now.voters))
    if step.node == now.leader:
        assert todo == {step.node} and step.hand_over
    assert not step.hand_over or step.node == now.leader


@given(st.data())
def test_rolling_restart_keeps_a_majority_and_finishes_despite_failures(data: st.DataObject) -> None:
    """Between steps, nodes fail and return and the leader changes. A node is down while it restarts."""
    nodes = frozenset(NAMES[: data.draw(st.integers(3, 7))])
    voters = frozenset(data.draw(st.sets(st.sampled_from(sorted(nodes)), min_size=3)))
    dead: frozenset[str] = frozenset()
    todo, restarted = nodes, []
    for _ in range(60):
        dead = (
            frozenset(data.draw(st.sets(st.sampled_from(sorted(nodes)), max_size=2)))
            if data.draw(st.booleans())
            else dead
        )
        up = sorted(voters - dead)
        leader = data.draw(st.sampled_from(up)) if len(up) >= majority(len(voters)) else None
        now = RollingFacts(voters=voters, serving=nodes - dead, leader=leader)
        step = next_step(now, todo)
        if step is None:
            break
        if isinstance(step, Refusal):
            assert dead & voters or leader is None  # every rejection has a cause
            dead = frozenset()  # the operator repairs the cluster
            continue
        if step.hand_over:
            others = sorted(voters - dead - {step.node})
            now = RollingFacts(voters=voters, serving=nodes - dead, leader=data.draw(st.sampled_from(others)))
            step = next_step(now, todo)
            assert isinstance(step, RestartAction | Refusal)
            if isinstance(step, Refusal) or step.hand_over:
                continue
        without = voters - dead - {step.node}
        assert step.node in dead or step.node not in voters or len(without) >= majority(len(voters))
        restarted.append(step.node)
        todo -= {step.node}
    else:
        raise AssertionError("the roll did not end")
    assert sorted(restarted) == sorted(nodes)


class Ready:
    """A host with a ready node that returns the next voter table on each request."""

    def __init__(self, name: str, tables: list[dict[str, Any]]) -> None:
        self.plan, self._tables = SimpleNamespace(node_id=name), tables

    async def order(self, op: str, **_: Any) -> dict[str, Any]:
        return {"node_pid": 1, "ready": {"ready": True, "reason": None}}

    async def ask(self, method: str, path: str, **_: Any) -> dict[str, Any]:
        return self._tables.pop(0) if len(self._tables) > 1 else self._tables[0]


def table(**match: int) -> dict[str, Any]:
    rows = [{"node": name, "state": "alive", "leads": name == "a", "match_index": n} for name, n in match.items()]
    return {"leader": "a", "last_index": 9_000, "voters": rows}


async def test_new_leader_is_polled_again_before_a_restart_is_rejected(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A new leader does not know yet which followers have caught up, and may not be ready itself."""
    monkeypatch.setattr(rolling, "POLL_SECONDS", 0)
    pool = HostPool([], SimpleNamespace(), lambda *_: None, parallel=2)  # type: ignore[arg-type]
    tables = [table(a=9_000, b=0, c=0), table(a=9_000, b=9_000, c=0), table(a=9_000, b=9_000, c=9_000)]
    pool.hosts = {name: Ready(name, tables) for name in "abc"}  # type: ignore[misc]
    roll = Roll(pool=pool, todo=frozenset("c"), wait_seconds=1.0)
    assert await roll._next_step(frozenset("c")) == RestartAction("c")
    pool.hosts = {name: Ready(name, [table(a=9_000, b=0, c=0)]) for name in "abc"}  # type: ignore[misc]
    monkeypatch.setattr(rolling, "SETTLE_SECONDS", 0.05)
    assert isinstance(await roll._next_step(frozenset("c")), Refusal)
