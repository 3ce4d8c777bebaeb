"""The promises about the versions that an attempt gets."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from tests.simulation.learning.ledger import Input, Job, Ledger, Version, numbers_in
from tests.simulation.learning.scenario import HOUR
from tests.simulation.world import Violation


def as_submitted(ledger: Ledger, stored: Mapping[str, Any]) -> dict[str, Input]:
    """The inputs of a new job. Only a plain name, a number and a rerun have their versions already."""
    inputs = {}
    for path, given in stored.items():
        name, form = given["name"], given.get("choice", "")
        text = given.get("versions") if form else str(given["version"] or "")
        versions = None if text is None else tuple(ledger.history[name][number] for number in numbers_in(text))
        inputs[path] = Input(name, form, versions)
    return inputs


def follow_attempt(ledger: Ledger, job: Job, sent: Mapping[str, Any], now_ms: int) -> None:
    """`sent` is the job as its worker receives it. All of its files become the job's ancestors."""
    for path, wanted in job.inputs.items():
        given = sent["inputs"][path]
        trees = given["window"] if "window" in given else [(given["version"], given["root"])]
        got = tuple(ledger.history[wanted.name][number] for number, *_ in trees)
        if [version.root for version in got] != [root for _, root, *_ in trees]:
            raise Violation("inputs", f"{job} got other content than that of {got}")
        for version in got if wanted.form and not job.started else ():
            if bad := ledger.rejected_among(version.ancestry):
                raise Violation("chosen again", f"{job} got {version}, which descends from {bad}")
        expected = _meant(ledger, wanted, now_ms) if wanted.versions is None else wanted.versions
        if expected not in (None, got):
            raise Violation("inputs", f"{job} got {got} for {wanted.name}@{wanted.form}, instead of {expected}")
        job.inputs[path] = wanted._replace(versions=got)
        job.inherit(got)
    for source in sent.get("from", {}).values() if not job.started else ():
        for member in source["trees"]:
            job.ancestry |= ledger.jobs[f"{source['job']}.{member}" if member else source["job"]].ancestry


def follow_window(ledger: Ledger, job: Job, path: str, recorded: Mapping[str, Any], now_ms: int) -> None:
    """`recorded` is the followed input as the job's record shows it now."""
    wanted = job.inputs[path]
    got = tuple(ledger.history[wanted.name][number] for number in numbers_in(recorded["versions"]))
    if got != (expected := _meant(ledger, wanted, now_ms)):
        raise Violation("inputs", f"{job} follows {got} for {wanted.name}@{wanted.form}, instead of {expected}")
    job.inputs[path] = wanted._replace(versions=got)
    job.inherit(got)


def _meant(ledger: Ledger, wanted: Input, now_ms: int) -> tuple[Version, ...] | None:
    """None for ``@new``, which `batches` checks."""
    form, versions = wanted.form, tuple(ledger.live(wanted.name))
    if form == "new":
        return None
    if form == "latest":
        return versions[-1:]
    if not wanted.is_window:
        return tuple(version for version in versions if form in version.marks)[-1:]
    if form.endswith("h"):
        return tuple(version for version in versions if version.at_ms >= now_ms - int(form[4:-1]) * HOUR * 1000)
    return versions[-int(form[4:]) :]
