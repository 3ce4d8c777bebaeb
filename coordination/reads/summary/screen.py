"""Shows a summary as text, for curl and for ``p2pctl``. Pure.

The short form has at most `LINES` lines of `COLUMNS` columns whatever the summary holds, and its last lines count what
it omits. Only indented lines start with a text from a user, so such a text cannot pass for a row.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from datetime import datetime, tzinfo
from typing import get_args

from coordination.alert_catalogue import Severity
from coordination.reads.history.response import DefinitionChange, DroppedVersion, Incident
from coordination.reads.summary import response as r
from coordination.reads.summary.layout import COLUMNS, GAP, Item, TextSection, share_lines, table, wrapped
from coordination.widths import MORE, both_ends, width
from coordination.wording import count, figure, span

LINES = 40
FOOTER_LINES = 3
CAUSE_LINES = 3
NAME_COLUMNS, NUMBER_COLUMNS = 32, 20
LASTED_COLUMNS = 11
NOTHING = "-"
RETIRED = " (retired)"
IDLE_CAUSES = {
    "no_jobs": "no job was waiting",
    "paused": "recurring work was paused",
    "jobs_do_not_fit": "the waiting jobs did not fit",
    "node_cordoned": "nodes were cordoned",
    "node_away": "nodes were away",
    "gpu_unavailable": "GPUs were faulty or used by other programs",
}


def render(summary: r.Summary, zone: tzinfo | None, *, whole: bool, how_to_see_all: str) -> list[str]:
    """The lines of the short form, or of the `whole` summary. The `zone` None is this machine's."""
    head = list(_head(summary, zone))
    sections = _sections(summary, zone, whole=whole, with_variants=True)
    if whole:
        notes = (line for note in summary["left_out"] for line in ("", *wrapped("Note: ", note, indent=6)))
        return [*head, *(line for section in sections.values() for line in section.lines(len(section.items))), *notes]
    room = LINES - len(head) - FOOTER_LINES
    omitted = []
    if sum(len(section.lines(len(section.items))) for section in sections.values()) > room:
        sections = _sections(summary, zone, whole=False, with_variants=False)
        omitted += ["each variant's row"] * any(kind["variants"] for kind in summary["kinds"])
    body = []
    for (noun, section), shown in zip(sections.items(), share_lines(list(sections.values()), room), strict=True):
        body += section.lines(shown)
        if shown < len(section.items):
            omitted.append(f"{len(section.items) - shown:,} of {count(len(section.items), noun)}")
    omitted += ["the ends of long lines"] * any(MORE in line for line in body)
    omitted += ["notes on the history's limits"] * bool(summary["left_out"])
    footer = f"{', '.join(omitted)}. To see all, {how_to_see_all}"
    return head + body + (["", *wrapped("Left out: ", footer, indent=2)] if omitted else [])


def _sections(summary: r.Summary, zone: tzinfo | None, *, whole: bool, with_variants: bool) -> dict[str, TextSection]:
    """By the noun for their items."""
    sections = {
        "kind": _kinds(summary, whole=whole, with_variants=with_variants),
        "name": _names(summary["names"], whole=whole),
        "lag": _lags(summary["lags"], whole=whole),
        "change": _changes(summary, zone, whole=whole),
        "incident": _incidents(summary["incidents"], zone, whole=whole),
    }
    return {noun: section for noun, section in sections.items() if section.items}


# -- the first lines ---------------------------------------------------------------------------------------------------


def _head(summary: r.Summary, zone: tzinfo | None) -> Iterator[str]:
    recorded, until = summary["recorded_since"], summary["until"]
    start = min(max(summary["since"], recorded or 0), until)
    start_text = _time(start, zone)
    if (early := summary["requested_since"] - start) >= 1:
        start_text += f", {duration(early)} earlier than requested,"
    elif start == recorded:
        start_text += ", when the records begin,"
    zone_name = datetime.fromtimestamp(until, zone).astimezone(zone).tzname()
    ongoing = sum(incident["ended_at"] is None for incident in summary["incidents"])
    incidents = count(len(summary["incidents"]), "incident") + (f", {ongoing} ongoing" if ongoing else "")
    if recorded is None:
        yield "Nothing is recorded yet. The history begins once the cluster has a leader and every voter is upgraded."
    else:
        period = f"From {start_text} to {_time(until, zone)} {zone_name} ({duration(until - start)})"
        yield from wrapped("", f"{period}: {incidents}.", indent=2)
    if summary["as_of"]["consistency"] == "stale":
        age = summary["as_of"]["age_seconds"]
        how_old = "of unknown age" if age is None else f"{span(age)} old"
        yield f"No leader confirmed this in time, so it comes from a node's copy, {how_old}."
    if use := summary["use"]:
        yield from wrapped("", _use(use), indent=2)


def _use(use: r.ResourceUse) -> str:
    unit, seconds = "GPU" if use["resource"] == "gpu" else "CPU", use["seconds"]
    busy = f"The {unit}s were {_percent(use['busy_seconds'] / seconds)} busy"
    hours = f"{_hours(use['busy_seconds'])} of {_hours(seconds)} {unit} hours"
    idle = ((part / seconds, IDLE_CAUSES.get(cause, cause)) for cause, part in use["idle_seconds"].items() if part)
    causes = ", ".join(f"{_percent(share)} because {cause}" for share, cause in idle)
    return f"{busy} ({hours})." + (f" Idle: {causes}." if causes else "")


# -- work and names ----------------------------------------------------------------------------------------------------


def _kinds(summary: r.Summary, *, whole: bool, with_variants: bool) -> TextSection:
    kinds, has_gpus = summary["kinds"], any(kind["gpu_seconds"] for kind in summary["kinds"])
    hours = "GPU HOURS" if has_gpus else "RUN HOURS"
    rows: list[tuple[str, ...]] = [("KIND", "COMPLETED", "FAILED", "RETRIED", "PER HOUR", "TREND", hours, "RESULT")]
    places = []  # of each kind's rows
    for kind in kinds:
        variants, first = kind["variants"], len(rows)
        label = kind["kind"] + (f" ({count(len(variants), 'variant')})" if variants and not with_variants else "")
        rows.append(_work_row(label + RETIRED * kind["is_retired"], kind, has_gpus))
        rows += [_work_row(f"  {_run(variant, variants)}", variant, has_gpus) for variant in variants if with_variants]
        places.append((first, len(rows)))
    lines = table(rows, numeric=range(1, 7), most_first=None if whole else NAME_COLUMNS)
    by_importance = sorted(range(len(kinds)), key=lambda at: _kind_rank(kinds[at]))
    return TextSection(lines[0], [Item(lines[slice(*places[at])], at) for at in by_importance], weight=3)


def _kind_rank(kind: r.KindSummary) -> tuple[bool, bool, float]:
    """Among current kinds, those that completed nothing come first, and then those that took the most time."""
    return kind["is_retired"], kind["completed"] > 0, -kind["run_seconds"]


def _run(run: r.VariantSummary, of_kind: Sequence[r.VariantSummary]) -> str:
    """Its params, and its name or submitter where the params do not tell it from the others."""
    if run["variant"] is None:
        return "other variants"
    words = ["=".join(pair) for pair in run["variant"].items()]
    alike = [other for other in of_kind if other["variant"] == run["variant"]]
    if run["publishes"] and (not words or len(alike) > 1):
        words.append(run["publishes"])
    if not words or sum(other["publishes"] == run["publishes"] for other in alike) > 1:
        words.append("other jobs" if run["by"] == "user" else run["by"])
    return " ".join(words) + RETIRED * run["is_retired"]


def _work_row(label: str, work: r.WorkFigures, has_gpus: bool) -> tuple[str, ...]:
    counts = (f"{jobs:,}" for jobs in (work["completed"], work["failed"], work["retried"]))
    trend = NOTHING if work["trend"] is None else f"{round(work['trend'] * 100):+,}%"
    hours = _hours(work["gpu_seconds"] if has_gpus else work["run_seconds"])
    return label, *counts, _rounded(work["per_hour"]), trend, hours, _number(work["number"])


def _names(names: list[r.NameSummary], *, whole: bool) -> TextSection:
    rows = [("NAME", "VERSION", "AGE", "NEW VERSIONS", "RESULT")]
    for row in names:
        result = _number(row["number"], row["turn"])
        label = row["name"] + RETIRED * row["is_retired"]
        rows.append((label, str(row["version"]), span(row["age_seconds"]), f"{row['published']:,}", result))
    others = max(map(width, table([("", *row[1:]) for row in rows], numeric=(1, 2, 3), most_first=None)))
    name_columns = min(max(COLUMNS - others, NAME_COLUMNS), 2 * NAME_COLUMNS)
    head, *lines = table(rows, numeric=(1, 2, 3), most_first=None if whole else name_columns)
    return TextSection(head, [Item([line], at) for at, line in enumerate(lines)], weight=4)


def _lags(lags: list[r.PlayerLag], *, whole: bool) -> TextSection:
    rows = [("PLAYERS", "VERSIONS BEHIND", "MODEL")]
    for lag in lags:
        behind = " to ".join(f"{n:,}" for n in sorted({lag["least"], lag["most"]}))
        rows.append((lag["series"], behind, f"{lag['name']}@{lag['version']}"))
    head, *lines = table(rows, numeric=(1,), most_first=None if whole else NAME_COLUMNS)
    furthest_first = sorted(range(len(lags)), key=lambda at: -lags[at]["most"])
    return TextSection(head, [Item([lines[at]], at) for at in furthest_first], weight=2)


def _number(number: r.ChosenNumber | None, turn: r.TurningPoint | None = None) -> str:
    if number is None:
        return NOTHING
    name, first, last = both_ends(number["name"], NUMBER_COLUMNS), figure(number["first"]), figure(number["last"])
    if number["per_hour"] is not None:
        return f"{_rounded(number['per_hour'])} {name} per hour"
    if turn is not None:
        return f"{name} {first} -> {figure(turn['value'])} (@{turn['version']}) -> {last}"
    return f"{name} {last}" if first == last else f"{name} {first} -> {last}"


# -- events ------------------------------------------------------------------------------------------------------------


def _changes(summary: r.Summary, zone: tzinfo | None, *, whole: bool) -> TextSection:
    changes = [(change["at"], _deploy(change), change["user"]) for change in summary["definitions"]]
    changes += [(drop["at"], _drop(drop), drop["user"]) for drop in summary["drops"]]
    items = []
    for at, (when, what, user) in enumerate(sorted(changes, key=lambda change: change[0])):
        start, text = _time(when, zone) + GAP, what + (f" by {user}" if user else "")
        items.append(Item(wrapped(start, text, indent=len(start), most_lines=None if whole else 1), at))
    return TextSection(f"{'TIME':16}{GAP}DEPLOY OR ROLL-BACK", items[::-1], weight=2)


def _deploy(change: DefinitionChange) -> str:
    if change["version"] is None:
        return "the definition was reset to the nodes' files"
    if earlier := change["reverted_to"]:
        return f"definition {change['version']}, a return to definition {earlier}, was applied"
    return f"definition {change['version']} was applied"


def _drop(drop: DroppedVersion) -> str:
    if "withdrawn" in drop:
        return f"{drop['name']} was rolled back to version {drop['version']}"
    return f"{drop['name']}@{drop['version']} was dropped" if drop["version"] else f"all of {drop['name']} was dropped"


def _incidents(incidents: list[Incident], zone: tzinfo | None, *, whole: bool) -> TextSection:
    items = []
    for at in _by_importance(incidents):
        incident = incidents[at]
        start = f"{_time(incident['started_at'], zone)}{GAP}{duration(incident['seconds']):>{LASTED_COLUMNS}}{GAP}"
        lines = wrapped(start, _incident(incident), indent=len(start), most_lines=None if whole else CAUSE_LINES)
        items.append(Item(lines, at))
    return TextSection(f"{'STARTED':16}{GAP}{'LASTED':>{LASTED_COLUMNS}}{GAP}INCIDENT AND CAUSE", items, weight=8)


def _by_importance(incidents: Sequence[Incident]) -> list[int]:
    """Their positions: ongoing, severe and long ones first. Each family gets one incident before any gets another, so
    that an alert that flaps cannot hide the others."""
    severities: Sequence[str] = get_args(Severity)

    def rank(at: int) -> tuple[bool, int, float]:
        incident = incidents[at]
        return incident["ended_at"] is not None, -severities.index(incident["severity"]), -incident["seconds"]

    seen, turns = Counter[str](), {}
    for at in sorted(range(len(incidents)), key=rank):
        type, subject = incidents[at]["type"], incidents[at]["subject"]
        family = subject.partition(":")[0] if type == "alert" else type
        turns[at] = seen[family]
        seen[family] += 1
    return sorted(turns, key=turns.__getitem__)


def _incident(incident: Incident) -> str:
    subject = incident["subject"]
    titles = {"failing": f"{subject} failing", "pause": f"{subject} paused", "alert": subject}
    title = titles.get(incident["type"]) or f"{incident['type']} {subject}".rstrip()
    title += f" on {incident['node']}" if incident["node"] else ""
    title += f", {incident['times']:,} times" if incident["times"] > 1 else ""
    return f"{'ONGOING ' if incident['ended_at'] is None else ''}[{title}] {incident['cause']}"


# -- figures -----------------------------------------------------------------------------------------------------------


def duration(seconds: float) -> str:
    """In two units, such as ``2 h 10 min``, because `span` would call both 90 and 149 minutes two hours."""
    for size, unit, part, part_unit in ((86_400, "d", 3_600, "h"), (3_600, "h", 60, "min"), (60, "min", 1, "s")):
        wholes, parts = divmod(round(seconds / part), size // part)
        if seconds >= size - 0.5:
            return f"{wholes} {unit}" + (f" {parts} {part_unit}" if parts else "")
    return f"{seconds:.0f} s"


def _time(at: float, zone: tzinfo | None) -> str:
    return datetime.fromtimestamp(at, zone).strftime("%Y-%m-%d %H:%M")


def _percent(share: float) -> str:
    return "<1%" if 0 < share < 0.005 else f"{share:.0%}"


def _hours(seconds: float) -> str:
    return _rounded(seconds / 3_600)


def _rounded(value: float) -> str:
    return f"{value:,.0f}" if value >= 9.95 else f"{value:.2g}" if value >= 0.001 or not value else "<0.001"
