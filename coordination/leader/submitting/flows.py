"""Lists who reads and publishes which names in a definition, for its checks, `publishers` and ``GET /flows``. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any, NamedTuple

from config.credentials import masked_text
from config.typed import Place
from coordination.jobs import kind_programs
from coordination.jobs.job import JobSpec
from coordination.jobs.kinds import Kind, Kinds
from coordination.jobs.training_loops import name_of
from coordination.jobs.values import choices, services
from coordination.jobs.values.name_params import PLACEHOLDER


class NameRead(NamedTuple):
    """A name that jobs read or wait for."""

    name: str
    field: str  # inputs, follow or populate.after
    form: str = ""  # see `choices`; empty for a plain name, a version's number or a trigger
    versions: int = 1  # how many it needs
    template: str = ""  # the name before its params were filled in
    number: int = 0  # if it names one version
    is_awaited: bool = False  # by a service

    @property
    def follows(self) -> bool:
        """Whether a job gets one version, and a later job a later one."""
        return self.field == "inputs" and not self.number and not choices.is_window(self.form)

    @property
    def is_required(self) -> bool:
        """Whether no job starts before the name has a version."""
        return not self.form or self.is_tag or self.is_awaited

    @property
    def is_tag(self) -> bool:
        return bool(self.form) and choices.is_tag(self.form)


class Flow(NamedTuple):
    """Jobs that read and publish the same names."""

    place: Place
    kind: str
    is_automatic: bool  # false for a kind as users may submit it
    readings: tuple[NameRead, ...]
    publishes: str  # or "". It has a placeholder for each param that varies freely, such as a seed

    def may_publish(self, name: str) -> bool:
        if "{" not in self.publishes:
            return name == self.publishes
        parts = PLACEHOLDER.split(self.publishes)[::2]
        return name.startswith(parts[0]) and name.endswith(parts[-1]) and all(part in name for part in parts)


def flows_of(kinds: Kinds) -> list[Flow]:
    """The definition must have passed `checks.check`."""
    return list(dict.fromkeys(_flows(kinds)))


def _flows(kinds: Kinds) -> Iterator[Flow]:
    for name, kind in kinds.by_name.items():
        if kind.populate is None:
            yield _flow(("kinds", name), name, vars(kind), {}, {})._replace(is_automatic=False)
            continue
        yield from (flow_of_series(name, kind, params) for params in kind.combinations(only=kind.params_of_names))
    for name, schedule in kinds.schedules.items():
        yield flow_of_job(("schedules", name, "job"), schedule.job, kinds)
    for name, loop in kinds.loops.items():
        yield from (flow_of_job(("loops", name, "jobs", number), job, kinds) for number, job in enumerate(loop.jobs))
        yield Flow(("loops", name), "command", True, (), name_of(name))


def flow_of_series(name: str, kind: Kind, params: Mapping[str, Any]) -> Flow:
    """Of a populated kind, with this combination of its `vary`."""
    assert kind.populate is not None
    texts = kind.param_texts(params)
    texts.pop(kind.populate.seed_param or "", None)
    return _flow(("kinds", name), name, vars(kind), kind.trigger, texts)


def flow_of_job(place: Place, job: JobSpec, kinds: Kinds) -> Flow:
    name = kinds.canonical(job.kind)
    kind: Kind = kinds.by_name[name]
    body = job.model_dump(exclude_unset=True)
    program = kinds.program_for(name, body)
    withheld, _ = kind_programs.withheld(body, program, kind_has_command=kind.command is not None)
    body = kind_programs.inherit(body, {field: value for field, value in program.items() if field not in withheld})
    return _flow(place, name, body, {}, kind.param_texts(job.params))


def _flow(
    place: Place, kind: str, job: Mapping[str, Any], trigger: Mapping[str, int], texts: Mapping[str, str]
) -> Flow:
    """A name that is read with a param that varies freely is left out. Params are masked first, because a name ends
    at an ``@``, and a password cannot be recognized without it."""

    def filled(text: str) -> str:
        return PLACEHOLDER.sub(lambda found: masked_text(texts.get(found[1], found[0])), text)

    readings = [NameRead(filled(name), "populate.after", "", least, name) for name, least in trigger.items()]
    publish = filled(job.get("publish") or "")
    inputs = [(field, text) for field in ("inputs", "follow") for text in job.get(field, {}).values()]
    for field, written in inputs:
        if "://" in written:
            continue
        text, template = filled(written), written.partition("@")[0]
        choice = None if "{" in text else choices.parse(text)
        form = choice.form if choice is not None else ""
        name, _, version = text.partition("@")
        number = int(digits) if (digits := version.removeprefix("v")).isascii() and digits.isdecimal() else 0
        is_awaited = bool(job.get("service") and services.awaited([text], publish))
        readings.append(NameRead(name, field, form, choices.window_count(form) or 1, template, number, is_awaited))
    known = tuple(reading for reading in readings if "{" not in reading.name)
    return Flow(place, kind, True, known, publish)
