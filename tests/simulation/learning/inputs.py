"""The oracle's rules for the versions that an attempt gets."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from tests.simulation.learning.definitions import Series
from tests.simulation.learning.ledger import Input, Job, Ledger
from tests.simulation.learning.scenario import HOUR
from tests.simulation.world import Violation

LOOP_STATES = "loops/"  # these names have a retention of their own, and the oracle ignores them


def numbers_in(text: str) -> tuple[int, ...]:
    """Of a text such as ``3-7+9``."""
    spans = (part.split("-") for part in text.split("+") if part)
    return tuple(number for span in spans for number in range(int(span[0]), int(span[-1]) + 1))


def as_submitted(stored: Mapping[str, Any]) -> dict[str, Input]:
    """The inputs of a new job. Only a plain name and a rerun have their versions already."""
    inputs = {}
    for path, given in stored.items():
        if "choice" in given:
            numbers = numbers_in(given["versions"]) if "versions" in given else None
            inputs[path] = Input(given["name"], given["choice"], numbers)
        elif not given["name"].startswith(LOOP_STATES):
            inputs[path] = Input(given["name"], "", (given["version"],))
    return inputs


def check_attempt(ledger: Ledger, job: Job, sent: Mapping[str, Any], now_ms: int) -> None:
    """`sent` are the inputs as the worker receives them. The first attempt fixes them."""
    is_first = job.roots is None
    if is_first and job.trigger:
        _note_trigger(ledger, job)
    roots = {}
    for path, wanted in job.inputs.items():
        given = sent[path]
        trees = given["window"] if "window" in given else [(given["version"], given["root"])]
        got = {number: root for number, root, *_ in trees}
        expected = wanted.numbers if wanted.numbers is not None else _choose(ledger, job.reader, wanted, now_ms)
        if tuple(got) != expected:
            raise _wrong_versions(job, wanted, tuple(got), expected)
        versions = ledger.versions[wanted.name]
        if any(number in versions and versions[number].root != root for number, root in got.items()):
            raise Violation("inputs", f"{job} got other content than that of {wanted.name}@{expected}")
        job.inputs[path], roots[path] = wanted._replace(numbers=expected), list(got.values())
    if not is_first and roots != job.roots:
        raise Violation("inputs", f"{job} got other content than its first attempt")
    job.roots = roots


def _note_trigger(ledger: Ledger, job: Job) -> None:
    if not ledger.is_due(job.series, job.trigger):
        raise Violation("trigger", f"{job} has started, although it is not due")
    for name in (*job.trigger, *(job_input.name for job_input in job.inputs.values() if job_input.form == "new")):
        used = ledger.last_used(job.series, name)
        job.saw[name] = (used, max(used, ledger.newest_number(name)))


def _choose(ledger: Ledger, reader: Series, wanted: Input, now_ms: int) -> tuple[int, ...]:
    form, versions = wanted.form, ledger.versions[wanted.name]
    if form == "new":
        return tuple(ledger.unused(reader, wanted.name))
    if form == "latest":
        return tuple(versions)[-1:]
    if not form.startswith("last"):
        return tuple(number for number, version in versions.items() if form in version.tags)[-1:]
    if form.endswith("h"):
        since_ms = now_ms - int(form[4:-1]) * HOUR * 1000
        return tuple(number for number, version in versions.items() if version.at_ms >= since_ms)
    return tuple(versions)[-int(form[4:]) :]


def _wrong_versions(job: Job, wanted: Input, got: tuple[int, ...], expected: tuple[int, ...]) -> Violation:
    rule = "inputs"
    if wanted.form == "new" and wanted.numbers is None:
        rule = "given twice" if set(got) - set(expected) else "skipped"
    return Violation(rule, f"{job} got {got} for {wanted.name}@{wanted.form}, instead of {expected}")


def check_ended_at_claim(ledger: Ledger, job: Job, outcome: str) -> None:
    """A claim cancels a job that is no longer due, and fails one whose versions are gone."""
    if outcome == "cancelled":
        is_right = bool(job.trigger) and job.roots is None and not ledger.is_due(job.series, job.trigger)
    else:
        is_right = any(_is_gone(ledger, job_input) for job_input in job.inputs.values())
    if not is_right:
        raise Violation("inputs", f"{job} was {outcome} at its claim, although it could start")


def _is_gone(ledger: Ledger, wanted: Input) -> bool:
    versions = ledger.versions[wanted.name]
    if wanted.numbers is not None:
        return any(number not in versions for number in wanted.numbers)
    return wanted.form == "milestone" and not any(version.tags for version in versions.values())


def check_rerun(job: Job, original: Job) -> None:
    for path, had in original.inputs.items():
        if had.numbers is not None and job.inputs[path] != had:
            raise Violation("inputs", f"{job} has {job.inputs[path]}, but its original had {had}")
