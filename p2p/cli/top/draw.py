"""Renders a snapshot and a view as the lines of the `top` screen, without any I/O.

Every line is a rich `Text` built from plain strings, so data from the network is never parsed as markup. In a narrow
terminal, the columns with the highest rank are dropped first.
"""

from __future__ import annotations

import sys
import time
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

from rich.cells import cell_len
from rich.text import Text

from coordination.widths import shorten_distinctly
from coordination.wording import count, few, span
from p2p.cli.output.arrays import CELLS, MARKS, Members
from p2p.cli.output.terminal import is_terminal
from p2p.cli.owner_options import names_others
from p2p.cli.top.fetch import WHICH, TopState
from p2p.cli.top.picture import UNHEARD, JobRow, NodeRow, Picture
from p2p.cli.top.view import JOBS, NODES, TopView

BLOCKS, SPARKS = " ▏▎▍▌▋▊▉█", "▁▂▃▄▅▆▇█"
PLAIN_BLOCKS, PLAIN_SPARKS = " #", ".:-=+*#@"
OLD_SECONDS = 10.0  # an older copy of the queue is reported
TITLE, HEAD, CHOSEN, FOCUS = "reverse", "bold", "reverse", "bold cyan"
GOOD, WARNING, BAD, QUIET = "green", "yellow", "bold red", "dim"
STATE_STYLES = {
    "alive": GOOD, "suspect": WARNING, "dead": BAD, "left": QUIET, "draining": WARNING, "cordoned": WARNING,
    "running": GOOD, "completed": GOOD, "failed": BAD, "pending": WARNING, "waiting": QUIET, "claimed": "cyan",
    UNHEARD: BAD,
}  # fmt: skip
MEMBER_STYLES = {"completed": GOOD, "running": "cyan", "pending": QUIET, "cancelled": WARNING, "failed": BAD}
MOST_TROUBLES = 4  # lines for problems
SAID_NODES = 4
OF_GPUS = ("GPUS", "BUSY", "GPU MEMORY")
KEYS = "q quit  ? help  tab pane  ↑↓ row  enter details  f filter  s sort  c cancel  p pause"
HELP = (
    ("q", "quit, or close the current view"),
    ("tab", "switch between the nodes and jobs panes"),
    ("↑ ↓ k j", "move up or down; also pgup, pgdn, home, end"),
    ("enter", "show a job's history and logs, or a node's GPUs"),
    ("s", "sort the pane by the next column"),
    ("f", "filter jobs: unfinished, running, pending, waiting, failed, completed"),
    ("c", "cancel the selected job (confirm with y)"),
    ("p", "pause or resume refreshing"),
    ("r", "refresh now"),
)


class BarStyle(NamedTuple):
    """The characters for bars and graphs."""

    blocks: str = BLOCKS
    sparks: str = SPARKS
    dot: str = "·"


ASCII = BarStyle(PLAIN_BLOCKS, PLAIN_SPARKS, ".")


class TopColumn(NamedTuple):
    title: str
    width: int
    rank: int
    cell: Callable[[Any, int], Text]  # (row, width) -> the cell
    flex: int = 0  # the width up to which the column may grow
    right: bool = False
    names: bool = False  # shortened so that no two rows read the same


def bar(share: float | None, width: int, style: BarStyle, text: str = "", *, harmless: bool = False) -> Text:
    """A bar such as ``███▌···· 44%``; a dash if the share is unknown. It is red when nearly full, unless `harmless`."""
    if share is None:
        return Text("-".rjust(width), QUIET)
    share = max(0.0, min(share, 1.0))
    text = text or f"{share:.0%}"
    room = max(width - max(len(text), 4) - 1, 1)
    full = len(style.blocks) - 1
    eighths = round(share * room * full)
    shown = style.blocks[-1] * (eighths // full)
    if eighths % full:
        shown += style.blocks[eighths % full]
    colour = GOOD if harmless or share < 0.7 else WARNING if share < 0.9 else "red"
    return Text.assemble((shown, colour), (style.dot * (room - len(shown)), QUIET), text.rjust(width - room))


def spark(values: Sequence[int], width: int, style: BarStyle) -> Text:
    """A small graph of the newest values."""
    newest = list(values)[-width:]
    most = max(newest, default=0)
    steps = len(style.sparks) - 1
    shown = "".join(style.sparks[-(-n * steps // most) if most else 0] for n in newest)
    return Text(shown.rjust(width), "cyan" if most else QUIET)


def _state(text: str, mark: str = "", since: float | None = None) -> Text:
    """The state, or the drain or cordon mark of a live node. For a dead or departed node, add how long it is gone."""
    word = mark if mark and text == "alive" else text
    ago = f" {_brief(since)}" if since is not None and text in ("dead", "left") else ""
    return Text(word + ago, STATE_STYLES.get(word, ""))


def _brief(seconds: float) -> str:
    """A duration in at most four characters: ``59m``."""
    units = ((86_400, "d"), (3_600, "h"), (60, "m"))
    return next((f"{int(seconds // size)}{unit}" for size, unit in units if seconds >= size), f"{int(seconds)}s")


def _share(part: float | None, whole: float | None) -> float | None:
    return None if part is None or not whole else part / whole


def _cpu(row: NodeRow) -> float | None:
    return _share(row.sample.cpu, 100) if row.sample is not None else None


def _memory(row: NodeRow) -> float | None:
    return _share(row.sample.memory_used_mb, row.sample.memory_mb) if row.sample is not None else None


def _gb(mb: float | None) -> str:
    return "-" if mb is None else f"{mb / 1024:.0f}G" if mb >= 10_240 else f"{mb / 1024:.1f}G"


def _gpus(row: NodeRow) -> Text:
    if row.gpu_error:
        return Text("no driver", BAD)
    if not row.gpus:
        return Text("-", QUIET)
    model = row.gpus[0].model.removeprefix("NVIDIA ").removeprefix("GeForce ").split("-")[0]
    sick = sum(not gpu.healthy for gpu in row.gpus)
    text = f"{len(row.gpus)} {model}"
    return Text.assemble((f"{sick} sick ", BAD), text) if sick else Text(text)


def node_columns(style: BarStyle, *, gpus: bool = True) -> list[TopColumn]:
    """The columns from left to right. Those about GPUs are there only if the cluster has any."""
    columns = [
        TopColumn("NODE", 12, 1, lambda r, w: Text(r.node, "bold" if r.role == "leader" else ""), flex=28, names=True),
        TopColumn("ROLE", 8, 8, lambda r, w: Text(r.role, "bold" if r.role == "leader" else QUIET)),
        TopColumn("STATE", 8, 2, lambda r, w: _state(r.state, r.mark, r.last_seen)),
        TopColumn("JOBS", 4, 3, lambda r, w: Text(str(r.jobs) if r.state == "alive" else "-"), right=True),
        TopColumn("CPU", 10, 4, lambda r, w: bar(_cpu(r), w, style, harmless=True), flex=18),
        TopColumn("MEMORY", 11, 9, lambda r, w: bar(_memory(r), w, style), flex=16),
        TopColumn("GPUS", 11, 5, lambda r, w: _gpus(r), flex=18),
        TopColumn("BUSY", 10, 6, lambda r, w: bar(_share(r.gpu_utilization(), 100), w, style, harmless=True), flex=18),
        TopColumn("GPU MEMORY", 11, 7, lambda r, w: bar(_share(r.gpu_used_mb(), r.gpu_memory_mb), w, style), flex=18),
        TopColumn("!", 2, 10, lambda r, w: Text(str(r.alerts), BAD) if r.alerts else Text("")),
        TopColumn("HEARD", 6, 11, lambda r, w: Text(_short(r.last_seen), QUIET), right=True),
        TopColumn("VERSION", 8, 12, lambda r, w: Text(r.version, QUIET)),
    ]  # fmt: skip
    return columns if gpus else [column for column in columns if column.title not in OF_GPUS]


def job_columns(style: BarStyle, jobs: Sequence[JobRow] = ()) -> list[TopColumn]:
    """The column USER appears if some of `jobs` belong to other users."""
    user = TopColumn("USER", 8, 6, lambda r, w: Text(r.user or "-"), flex=16, names=True)
    job = TopColumn("JOB", 21, 6, lambda r, w: Text(r.id, QUIET), flex=26, names=True)
    if jobs and all(row.short_id for row in jobs) and is_terminal(sys.stdout):
        job = TopColumn("JOB", max(3, *(len(row.short_id) for row in jobs)), 2, lambda r, w: Text(r.short_id, QUIET))
    return [
        job,
        TopColumn("NAME", 22, 1, lambda r, w: Text(r.name), flex=48, names=True),
        *([user] if names_others(row.user for row in jobs) else []),
        TopColumn("KIND", 10, 8, lambda r, w: Text(r.kind, QUIET)),
        TopColumn("STATE", 8, 2, lambda r, w: _job_state(r)),
        TopColumn("NODE", 10, 4, lambda r, w: Text(r.node or "-"), flex=24, names=True),
        TopColumn("TRY", 4, 7, lambda r, w: Text(_attempt(r, w)), right=True),
        TopColumn("FOR", 6, 3, lambda r, w: Text(_short(r.seconds)), right=True),
        TopColumn("PROGRESS", 24, 5, lambda r, w: _progress(r, w, style), flex=60),
    ]


def _job_state(row: JobRow) -> Text:
    return Text(row.state, WARNING) if row.warning and row.state != "failed" else _state(row.state)


def _attempt(row: JobRow, width: int) -> str:
    """``1/3``, or only the attempt number if both do not fit. Empty for an array."""
    both = f"{row.attempt}/{row.attempts}" if row.attempts >= max(row.attempt, 1) else str(row.attempt)
    return "" if row.members is not None else both if len(both) <= width else str(row.attempt)


def _progress(row: JobRow, width: int, style: BarStyle) -> Text:
    why = row.why or (row.warning and f"warning: {row.warning}")
    colour = WARNING if row.state in ("pending", "waiting") or not row.why else BAD
    if row.members is not None:
        return _members(row.members, width, why)
    if row.progress is not None:
        # Omit a number rather than truncate it.
        says = (row.progress_text, row.progress_text.partition(",")[0], f"{row.progress:.0%}")
        text = next((words for words in says if len(words) <= width - 6), "")
        shown = bar(row.progress, min(width, max(len(text), 4) + 11), style, text, harmless=True)
        return Text.assemble(shown, "  ", (why, colour)) if why else shown
    return Text(why, colour) if why else Text(row.progress_text, QUIET)


def _members(members: Members, width: int, why: str) -> Text:
    """An array's bar and counts, followed by the reason if no member is running."""
    words = members.in_words(width - CELLS - 1)
    line = Text()
    if len(words) < width - CELLS and ("failed" in words or not members.counts["failed"]):
        parts = [(MARKS[state] * n, MEMBER_STYLES[state]) for state, n in members.cells(CELLS - 2)]
        line = Text.assemble("[", *parts, "] ")
    line.append(members.in_words(width - len(line)))
    return line.append(f"; {why}", WARNING) if why else line


def _short(seconds: float | None) -> str:
    """A duration in at most six characters."""
    if seconds is None:
        return "-"
    whole = int(seconds)
    if whole < 60:
        return f"{whole}s"
    if whole < 3_600:
        return f"{whole // 60}m{whole % 60:02}s"
    if whole < 86_400:
        return f"{whole // 3_600}h{whole % 3_600 // 60:02}m"
    return f"{whole // 86_400}d"


def fitting(columns: Sequence[TopColumn], width: int) -> list[tuple[TopColumn, int]]:
    """The columns that fit, and the width of each."""
    kept: list[TopColumn] = []
    for column in sorted(columns, key=lambda column: column.rank):
        if sum(c.width + 1 for c in kept) + column.width > width:
            break
        kept.append(column)
    widths = {column.title: column.width for column in kept}
    spare = width - sum(c.width + 1 for c in kept) + 1
    while spare > 0 and (growing := [column for column in kept if widths[column.title] < column.flex]):
        for column in growing[:spare]:  # one character each, so that all grow alike
            widths[column.title] += 1
            spare -= 1
    return [(column, widths[column.title]) for column in columns if column in kept]


def _fit(text: Text, width: int, *, right: bool = False) -> Text:
    """The text padded or cut to exactly this width; a cut text ends with an ellipsis."""
    text = text.copy()
    text.truncate(width, overflow="ellipsis")
    missing = width - text.cell_len
    if missing > 0 and right:
        text.pad_left(missing)
    elif missing > 0:
        text.pad_right(missing)
    return text


def table(columns: Sequence[TopColumn], rows: Sequence[Any], width: int, chosen: int | None) -> list[Text]:
    """The headings and the rows; the row number `chosen` is highlighted."""
    kept = fitting([_as_wide_as_needed(column, rows) for column in columns], width)
    lines = [_line([_fit(Text(column.title, HEAD), size, right=column.right) for column, size in kept], width)]
    drawn = [_cells(column, size, rows) for column, size in kept]
    for at in range(len(rows)):
        line = _line([cells[at] for cells in drawn], width)
        if at == chosen:
            line = _chosen(line)
        lines.append(line)
    return lines


def _as_wide_as_needed(column: TopColumn, rows: Sequence[Any]) -> TopColumn:
    """Shrink a name column to its longest value, which leaves more space for the other columns."""
    if not column.names:
        return column
    longest = max((column.cell(row, column.flex).cell_len for row in rows), default=0)
    return column._replace(flex=max(column.width, min(column.flex, longest)))


def _cells(column: TopColumn, size: int, rows: Sequence[Any]) -> list[Text]:
    """The cells of a column, each exactly `size` wide."""
    cells = [column.cell(row, size) for row in rows]
    if column.names and any(cell.cell_len > size for cell in cells):
        short = shorten_distinctly({cell.plain for cell in cells}, size)
        cells = [Text(short[cell.plain], cell.style) for cell in cells]
    return [_fit(cell, size, right=column.right) for cell in cells]


def _chosen(line: Text) -> Text:
    """Highlight the line. Errors stay red, because the first row is selected initially and often has them."""
    marked = Text(line.plain, CHOSEN)
    for styled in line.spans:
        if styled.style == BAD:
            marked.stylize(BAD, styled.start, styled.end)
    return marked


def _line(cells: Sequence[Text], width: int) -> Text:
    return _fit(Text(" ").join(cells), width)


# -- the screen --------------------------------------------------------------------------------------------------------


def frame(
    view: TopView, state: TopState, width: int, height: int, *, now: float, style: BarStyle | None = None
) -> list[Text]:
    """Exactly `height` lines, each exactly `width` wide. `now` is monotonic seconds. Also sets how many rows a page of
    the view has."""
    style = style or BarStyle()
    top = header(view, state, width, now, style, max(min(height // 10, MOST_TROUBLES), 1))
    bottom = [_bottom(view, state, width)]
    room = max(height - len(top) - len(bottom), 0)
    if view.help:
        body = [Text.assemble("  ", (key.ljust(10), "bold"), says) for key, says in HELP]
    elif view.looking is not None:
        body = _detail(view, state, room, width)
    elif state.picture is None:
        body = [Text(""), Text("  " + (state.trouble or f"asking {state.address} …"), BAD if state.trouble else QUIET)]
    else:
        body = _panes(view, state.picture, room, width, style)
    body = [_fit(line, width) for line in body[:room]]
    body += [Text(" " * width)] * (room - len(body))
    lines = [*top, *body, *bottom][:height]
    return lines if style is not ASCII else [_in_ascii(line) for line in lines]


_PLAIN = str.maketrans({"▶": ">", "─": "-", "↑": "k", "↓": "j", "…": "~", "·": "."})


def _in_ascii(line: Text) -> Text:
    """The line in ASCII characters, with the same width, for terminals that support no others."""
    line = line.copy()
    text = line.plain.translate(_PLAIN)
    if not text.isascii():
        text = "".join(c if c.isascii() else "?" * cell_len(c) for c in text)
    line.plain = text
    return line


def header(
    view: TopView, state: TopState, width: int, now: float, style: BarStyle, most: int = MOST_TROUBLES
) -> list[Text]:
    """The leader, the queue, and the problems on at most `most` lines, the worst first."""
    lines = [_title(view, state, width, now)]
    if state.picture is None:
        return lines
    found = state.picture
    lines += [_queue(found), _activity(found, width, style)]
    wrong = troubles(found, state)
    if not wrong:
        lines.append(Text(" healthy" if found.healthy else "", GOOD))
    elif len(wrong) <= most:
        lines += [Text(f" {words}", style) for words, style in wrong]
    else:
        lines += [Text(f" {words}", style) for words, style in wrong[: most - 1]]
        rest = Text("; ", QUIET).join(Text(words, style) for words, style in wrong[most - 1 :])
        lines.append(Text(" ").append_text(rest))
    return [_fit(line, width) for line in lines]


def _title(view: TopView, state: TopState, width: int, now: float) -> Text:
    found = state.picture
    left = " p2pctl"
    if found is not None:
        leads = f"{found.leader} leads term {found.term}" if found.leader else f"NO LEADER (term {found.term})"
        alive = sum(row.state == "alive" for row in found.nodes)
        left += f"  {leads}  voters {found.voters_here}/{len(found.voters)}  nodes {alive}/{found.nodes_in_all}"
        if width >= 100:
            left += f"  cluster {found.cluster[:8] or '-'}"
    age = now - found.made if found is not None else 0.0
    if view.paused:
        right = f"paused {_short(age)} "
    elif state.trouble:
        right = f"NO RESPONSE, {_short(age)} old " if found is not None else "NO RESPONSE "
    else:
        right = f"{time.strftime('%H:%M:%S')} "
    line = _fit(Text(left), max(width - len(right) - 1, 0))
    line.append(" " + right)
    line = _fit(line, width)
    line.stylize("bold white on red" if state.trouble else "black on yellow" if view.paused else TITLE)
    return line


def _queue(found: Picture) -> Text:
    line = Text.assemble((" jobs  ", HEAD))
    for state in ("running", "claimed", "pending", "waiting"):
        n = found.by_state.get(state, 0)
        if not n and state in ("claimed", "waiting"):
            continue
        line.append(f"{state} ", QUIET)
        line.append(f"{n:,}  ", STATE_STYLES.get(state, "") if n else QUIET)
    line.append("hour: ", QUIET)
    line.append(f"{found.completed_hour:,} done ", GOOD if found.completed_hour else QUIET)
    line.append(f"{found.failed_hour:,} failed", BAD if found.failed_hour else QUIET)
    if found.oldest_seconds >= 60:
        line.append(f"  oldest waits {span(found.oldest_seconds)}", QUIET)
    return line


def _activity(found: Picture, width: int, style: BarStyle) -> Text:
    line = Text.assemble((" ends  ", HEAD))
    room = max(min(60, width - 52), 10)
    line.append_text(spark(found.ends, room, style))
    done = found.ends[-2] if len(found.ends) > 1 else 0  # the last minute is still running
    line.append(f" {done}/min  ")
    gpu_nodes = [row for row in found.nodes if row.state == "alive" and row.gpus]
    gpus = sum(len(row.gpus) for row in gpu_nodes)
    if gpus:
        known = [(row.gpu_utilization(), len(row.gpus)) for row in gpu_nodes]
        measured = [(use, n) for use, n in known if use is not None]
        use = sum(use * n for use, n in measured) / sum(n for _, n in measured) / 100 if measured else None
        line.append(f"{gpus} GPUs ", HEAD)
        line.append_text(bar(use, 14, style, harmless=True))
        used, memory = sum(row.gpu_used_mb() or 0 for row in gpu_nodes), sum(row.gpu_memory_mb for row in gpu_nodes)
        line.append(f"  {_gb(used)} of {_gb(memory)}", QUIET)
    return line


def troubles(found: Picture, state: TopState) -> list[tuple[str, str]]:
    """(message, style) for each problem, the worst first. The header lists them because their rows may be off
    screen."""
    wrong: list[tuple[str, str]] = []
    if state.trouble:
        wrong.append((f"{state.trouble}; showing the last data received", BAD))
    elif found.leader is None:
        why = found.not_ready or "an election is in progress"
        if found.voters and found.voters_here <= len(found.voters) // 2:
            why = f"{found.asked} reaches {found.voters_here} of {len(found.voters)} voters"
        wrong.append((f"no leader: requests are rejected ({why})", BAD))
    if found.stale and (found.age is None or found.age > OLD_SECONDS):
        when = "at an unknown time" if found.age is None else f"{span(found.age)} ago"
        wrong.append((f"the queue is shown from a copy made {when}", WARNING))
    wrong += _alerts(found)
    for states, words, style in (
        (("dead", UNHEARD), "gone", BAD), (("suspect",), "suspected to be dead", WARNING),
    ):  # fmt: skip
        wrong += _named([row.node for row in found.nodes if row.state in states], words, style)
    voters = len(found.voters)
    if found.leader is not None and found.voters_here == voters // 2 + 1 < voters:
        wrong.append(("losing one more voter stops the queue", WARNING))
    here = [row for row in found.nodes if row.state == "alive"]
    sick = [row.node for row in here if row.gpu_error or any(not gpu.healthy for gpu in row.gpus)]
    wrong += _named(sick, "with GPUs that are not offered", BAD)
    if found.healthy is False and found.leader is not None:
        wrong.append((f"unhealthy: {found.message}", BAD))
    if found.not_ready and found.leader is not None:
        wrong.append((f"{found.asked} is not ready: {found.not_ready}", WARNING))
    return sorted(wrong, key=lambda trouble: trouble[1] != BAD)


def _named(nodes: Sequence[str], words: str, style: str) -> list[tuple[str, str]]:
    """``2 nodes gone: a, b``."""
    if not nodes:
        return []
    return [(f"{count(len(nodes), 'node')} {words}: {few(nodes, SAID_NODES)}", style)]


def _alerts(found: Picture) -> list[tuple[str, str]]:
    """The worst alert, and how many more there are."""
    if not found.alerts:
        return []
    first = found.alerts[0]
    more = f" (+{len(found.alerts) - 1})" if len(found.alerts) > 1 else ""
    where = f"{first.node}: " if first.node else ""
    return [(f"{where}{first.name}: {first.message}{more}", BAD if first.severity == "critical" else WARNING)]


def _panes(view: TopView, found: Picture, room: int, width: int, style: BarStyle) -> list[Text]:
    """Both panes if a few rows of each fit, otherwise the pane that has the focus."""
    nodes, jobs = view.nodes(found), view.jobs(found)
    node_room, job_room = _shares(len(nodes), len(jobs), room, view.focus)
    lines: list[Text] = []
    if node_room:
        more = "" if found.nodes_in_all <= len(nodes) else f" of {found.nodes_in_all}"
        title = f"nodes ({len(nodes)}{more}, by {view.orders[NODES]})"
        columns = node_columns(style, gpus=_has_gpus(found))
        lines += _pane(view, NODES, title, columns, nodes, node_room, width, found)
    if job_room:
        title = f"{found.jobs_state} jobs ({len(jobs)}{_of_all(found)}, by {view.orders[JOBS]})"
        if found.jobs_trouble:
            title += f": {found.jobs_trouble}"
        lines += _pane(view, JOBS, title, job_columns(style, jobs), jobs, job_room, width, found)
    return lines


def _has_gpus(found: Picture) -> bool:
    return any(row.gpus or row.gpu_error for row in found.nodes)


def _of_all(found: Picture) -> str:
    """`` of 1,204``, if there are more jobs than were fetched."""
    states = WHICH[found.jobs_state]
    total = sum(found.by_state.get(state, 0) for state in states)
    here = sum(1 if row.members is None else sum(row.members.counts.get(s, 0) for s in states) for row in found.jobs)
    return f" of {total:,}" if total > here else "+" if found.more_jobs else ""


def _shares(nodes: int, jobs: int, room: int, focus: str) -> tuple[int, int]:
    """The number of lines for each pane: a title, the headings, and rows."""
    if room < 10:
        return (room, 0) if focus == NODES else (0, room)
    half = room // 2
    node_room = min(nodes + 2, max(half, room - jobs - 2))
    return node_room, room - node_room


def _pane(
    view: TopView,
    pane: str,
    title: str,
    columns: Sequence[TopColumn],
    rows: Sequence[Any],
    room: int,
    width: int,
    found: Picture,
) -> list[Text]:
    shown = max(room - 2, 0)
    chosen = view.row(pane, found)
    first = max(0, min(chosen - shown // 2, len(rows) - shown))
    if view.focus == pane:
        view.page = max(shown - 1, 1)
    marked = chosen - first if view.focus == pane and rows else None
    line = Text(f"{'▶' if view.focus == pane else ' '}{title} ", FOCUS if view.focus == pane else HEAD)
    line.append("─" * max(width - line.cell_len, 0), QUIET)
    return [line, *table(columns, rows[first : first + shown], width, marked)][:room]


def visible_nodes(view: TopView, found: Picture, height: int) -> list[str]:
    """The nodes that are on the screen, approximately. Their current usage is fetched."""
    ids = view.ids(NODES, found)
    first = max(0, min(view.row(NODES, found) - height // 2, len(ids) - height))
    return ids[first : first + height]


def _detail(view: TopView, state: TopState, room: int, width: int) -> list[Text]:
    assert view.looking is not None
    kind, id = view.looking
    detail = state.detail
    lines = list(detail.lines) if detail is not None and (detail.kind, detail.id) == view.looking else ["loading …"]
    view.scrolled = max(0, min(view.scrolled, len(lines) - (room - 1)))
    title = Text(f"▶{kind} {id} ", FOCUS)
    title.append("─" * max(width - title.cell_len, 0), QUIET)
    return [title, *(Text(line) for line in lines[view.scrolled : view.scrolled + room - 1])]


def _bottom(view: TopView, state: TopState, width: int) -> Text:
    if view.confirming:
        rows = state.picture.jobs if state.picture is not None else ()
        sizes = [row.members.size for row in rows if row.id == view.confirming and row.members is not None]
        all_ = f" with all its {sizes[0]} runs" if sizes else ""
        return _fit(Text(f" cancel {view.confirming}{all_}? y: yes, any other key: no", "bold white on red"), width)
    if state.message:
        return _fit(Text(f" {state.message}", "bold"), width)
    if view.looking is not None:
        return _fit(Text(" q back  ↑↓ scroll  c cancel", QUIET), width)
    return _fit(Text(f" {KEYS}", QUIET), width)


def page(view: TopView, state: TopState, width: int, style: BarStyle | None = None) -> list[Text]:
    """The whole picture as lines, as many as it needs, for a pipe."""
    style = style or BarStyle()
    found = state.picture
    if found is None:
        return []
    nodes, jobs = view.nodes(found), view.jobs(found)
    lines = header(view, state, width, found.made, style)
    columns = node_columns(style, gpus=_has_gpus(found))
    lines += [Text(""), *table(columns, nodes, width, None)]
    lines += [Text(""), *table(job_columns(style, jobs), jobs, width, None)] if jobs else []
    for line in lines:
        line.rstrip()
    lines[0].stylize("not reverse")
    return lines
