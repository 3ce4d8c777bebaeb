"""The queue carries out what the retry rules decide, and docs/reference/retries.md lists those rules."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Any

import pytest

from config.settings import ROOT
from coordination.causes import HUB_CACHE_MISS, RELEASED, RETRY, STARTS_AFRESH, key_of
from coordination.leader.retrying import attempt_ends
from coordination.leader.retrying.retry_decision import RULES, AttemptFailure, RetryDecision, RetryOutcome, decide
from coordination.queue import commands as c
from coordination.queue.retry import REPETITIONS
from tests.unit.coordination.leader.harness import LeaderWithWorkers
from tests.unit.coordination.leader.retrying.generated_failures import play
from tests.unit.coordination.leader.test_new_leader import leading

PAGE = ROOT / "docs/reference/retries.md"
BEGIN, END = "<!-- retries:begin -->\n", "<!-- retries:end -->"
OUTCOMES = {rule.code: rule.outcome for rule in RULES}
JOBS, COPIES = 400, 30


def test_documented_rules_match_the_code() -> None:
    rows = "".join(f"| `{rule.code}` | {rule.description} | {rule.outcome.value} |\n" for rule in RULES)
    table = f"| Rule | Condition | The job |\n|---|---|---|\n{rows}"
    table += "\n## Failures that the node may cause\n\n| Reason | What happened, and what changes |\n|---|---|\n"
    table += "".join(f"| `{known.cause}` | {known.description} |\n" for known in REPETITIONS)
    before, _, rest = PAGE.read_text(encoding="utf-8").partition(BEGIN)
    found, _, after = rest.partition(END)
    if os.environ.get("P2P_REGENERATE"):
        PAGE.write_text(f"{before}{BEGIN}{table}{END}{after}", encoding="utf-8")
    else:
        assert found == table, "regenerate it with P2P_REGENERATE=1"


@pytest.mark.system
async def test_queue_carries_out_every_decision(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    decided: list[tuple[AttemptFailure, RetryDecision]] = []

    def recording(failure: AttemptFailure) -> RetryDecision:
        decided.append((failure, decide(failure)))
        assert decide(failure._replace(done=failure.done._replace(error=None))) == decided[-1][1]
        return decided[-1][1]

    async def needed_is_down(leader: Any, job: str) -> str:
        return "first" * (len(decided) % 2)

    monkeypatch.setattr(attempt_ends, "decide", recording)
    monkeypatch.setattr(attempt_ends, "needed_is_down", needed_is_down)
    async with leading(LeaderWithWorkers(str(tmp_path / "state.db"))) as leader:
        for seed in range(JOBS + COPIES):
            async for ending, before, after in play(leader, f"j{seed}", seed, as_copy=seed >= JOBS):
                failure, decision = decided[-1]
                context = f"seed {seed}: {ending}, {decision}"
                assert (after["state"] != "failed") == decision.is_retried, context
                if OUTCOMES[decision.rule] is RetryOutcome.REPEATS:
                    check_repetition(failure, decision, context)
                if not failure.policy.is_service:  # its count and backoff depend on how long it ran
                    check_count(decision, before, after, context)
                    if decision.is_retried:
                        check_next_attempt(decision, before, after, context)
    assert {decision.rule for _, decision in decided} == OUTCOMES.keys()


def check_repetition(failure: AttemptFailure, decision: RetryDecision, context: str) -> None:
    if decision.cause == STARTS_AFRESH:  # each restore may need it, whatever the user's limits
        return
    assert failure.policy.max_attempts != 1 and not decision.ruling.switches_snapshot, context
    assert not failure.is_listed or failure.policy.is_batch, context
    earlier = [key_of(retry.cause) for retry in failure.job.retries]
    assert decision.cause not in earlier or (decision.cause == HUB_CACHE_MISS and not failure.job.failures), context
    ordinary = decide(failure._replace(signs=failure.signs._replace(suspected=())))
    assert decision.ruling.keeps_count != ordinary.ruling.renews, context


def check_count(decision: RetryDecision, before: Any, after: Any, context: str) -> None:
    failures = before["failed_attempts"]
    expected = {RetryOutcome.RENEWS: 0, RetryOutcome.IS_FREE: failures}.get(OUTCOMES[decision.rule], failures + 1)
    if OUTCOMES[decision.rule] is RetryOutcome.REPEATS:
        expected = failures if decision.ruling.keeps_count else 0
    assert after["failed_attempts"] == expected, context


def check_next_attempt(decision: RetryDecision, before: Any, after: Any, context: str) -> None:
    ruling = decision.ruling
    if OUTCOMES[decision.rule] is RetryOutcome.IS_FREE or decision.cause in c.UNSPENT:
        assert after["reason"].startswith(RELEASED) and after["state"] == "pending", context
        assert after["placement_hints"] == before["placement_hints"], context
        return
    assert after["reason"] == f"{RETRY}{decision.cause}", context
    assert (after["state"] == "pending") == ruling.at_once, context
    avoided = set() if ruling.clears else set((before["placement_hints"] or {}).get("avoid", ()))
    hints = after["placement_hints"] or {}
    assert set(hints.get("avoid", ())) == (avoided if ruling.spares else avoided | {ruling.worker}), context
    assert not ruling.lost or hints["last_resort"] == [ruling.lost], context
