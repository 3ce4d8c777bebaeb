"""Terminal output: columns fit the width, and control sequences are removed however the bytes are chunked."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from coordination import widths
from coordination.jobs import outcome
from p2p.cli.output import terminal
from p2p.cli.output.terminal import Table
from p2p.cli.sinks import TerminalFilter

CONTROLS = [chr(n) for n in (*range(0x20), *range(0x7F, 0xA0), 0x2028, 0x202E, 0x2066)]


@pytest.mark.parametrize(
    ("text", "shown"),
    [
        ("fine", "fine"),
        ("two\nlines\there", "two lines here"),
        ("\x1b[2J", "\\x1b[2J"),
        ("\x9b2J\x7f", "\\x9b2J\\x7f"),
        ("[red]text[/red] :smile:", "[red]text[/red] :smile:"),
        ("a\u202eb\u2066", "a\\u202eb\\u2066"),
        ("漢字", "漢字"),
    ],
)
def test_untrusted_text_is_escaped_to_one_line(text: str, shown: str) -> None:
    assert terminal.plain(text) == shown


@given(st.text())
def test_no_control_character_is_left(text: str) -> None:
    assert not set(terminal.plain(text)) & set(CONTROLS)


def test_columns_are_as_wide_as_they_must_be_and_cut_only_for_a_terminal() -> None:
    table = Table(
        ("ID", "STATE", "COMMAND"), [["1", "failed", "x" * 50], ["漢", "alive, draining", "y"]], wide=("COMMAND",)
    )
    lines = terminal.aligned(table)
    assert lines[0] == "ID  STATE            COMMAND"
    assert lines[1].endswith("x" * 50)
    assert lines[2] == "漢  alive, draining  y"
    narrow = terminal.aligned(table, room=45)
    assert len(narrow[1]) == 45
    assert narrow[1].endswith("…")
    assert terminal.aligned(table, room=10)[1].endswith("x" * (terminal.MIN_WIDE - 1) + "…"), (
        "a column keeps a minimum width"
    )
    coloured = terminal.aligned(table, coloured=True)
    assert "\x1b[31mfailed\x1b[0m" in coloured[1]
    assert "\x1b[32malive, draining\x1b[0m" in coloured[2]


def test_shortened_names_keep_their_distinguishing_suffix() -> None:
    names = [["resnet50-imagenet-lr0.001-seed17"], ["resnet50-imagenet-lr0.001-seed18"], ["漢" * 30 + "字"]]
    lines = terminal.aligned(Table(("NAME",), names, wide=("NAME",)), room=20)
    assert lines[1:] == ["resnet50-imag…seed17", "resnet50-imag…seed18", "漢漢漢漢…漢漢漢漢字"]


@pytest.mark.parametrize("room", [12, 14, 16, 20, 40])
def test_no_two_names_read_the_same_however_narrow(room: int) -> None:
    names = [f"gpu-box-eu-west-{n}{side}" for n in range(1, 200) for side in "ab"]
    names += [f"a100-{n}.cluster.example" for n in range(1, 200)]
    shown = widths.shorten_distinctly(names, room)
    assert len(set(shown.values())) == len(names)
    assert max(map(len, shown.values())) <= room
    if room < 20:
        assert "-17" in shown["a100-17.cluster.example"]


def test_a_narrow_terminal_has_fewer_columns_and_no_broken_lines() -> None:
    rows = [["1ma4vr6gvjk3kz7c34c4c", "command", "-", "a name", "sh -c " + "x" * 99, "exit code 3: " + "y" * 99]] * 3
    rows[1] = [*rows[0][:3], "-", *rows[0][4:]]
    table = Table(
        ("ID", "KIND", "GPUS", "NAME", "COMMAND", "WHY"),
        rows,
        wide=("NAME", "COMMAND", "WHY"),
        spare=("KIND", "GPUS", "COMMAND"),
        instead={"COMMAND": "NAME"},
    )
    assert terminal.aligned(table)[0].split() == list(table.head), "a pipe gets everything"
    for room, head in (
        (300, ["ID", "KIND", "GPUS", "NAME", "COMMAND", "WHY"]),
        (85, ["ID", "KIND", "NAME", "COMMAND", "WHY"]),
        (80, ["ID", "NAME", "COMMAND", "WHY"]),
        (60, ["ID", "NAME", "WHY"]),
    ):
        lines = terminal.aligned(table, room=room)
        assert lines[0].split() == head
        assert max(map(len, lines)) <= room
    assert lines[1].split()[1] == "a"
    assert lines[2].split()[1] == "sh", "an unnamed job is shown by its command"
    wide = terminal.aligned(Table(("A", "B"), [["漢" * 40, "x"]], wide=("A",)), room=30)
    assert terminal._width(wide[1]) <= 30


def test_one_long_cell_does_not_pad_every_other_line_of_a_pipe() -> None:
    rows = [[str(n), "x" * (100_000 if n == 7 else 5), "end"] for n in range(50)]
    lines = terminal.aligned(Table(("ID", "COMMAND", "WHY"), rows, wide=("COMMAND",)))
    assert "x" * 100_000 in lines[8]
    assert sum(map(len, lines)) < 110_000
    assert lines[1].index("end") == lines[2].index("end")


def calmed(data: bytes, cuts: list[int]) -> bytes:
    calm, told, at = TerminalFilter(), b"", 0
    for cut in [*sorted(cuts), len(data)]:
        told += calm.feed(data[at:cut])
        at = max(at, cut)
    return told


@pytest.mark.parametrize(
    ("data", "shown"),
    [
        (b"\x1b[1;31mred\x1b[0m\r\n", b"\x1b[1;31mred\x1b[0m\r\n"),
        (b"50%\r100%\b\b", b"50%\r100%\b\b"),
        (b"a\x1b]0;title\x07b\x1b]8;;http://x\x1b\\c", b"abc"),
        (b"a\x1b[2J\x1b[6n\x1b[?1049hb", b"ab"),
        (b"a\x1bPq\x1b\\b\x1bcd\x1b(0e", b"abde"),
        ("a\x9b2Jb\u202ec".encode(), b"a2Jbc"),
        (b"bad \xff\xfe utf-8", "bad \ufffd\ufffd utf-8".encode()),
        ("漢字 ✓".encode(), "漢字 ✓".encode()),
    ],
)
@given(cuts=st.lists(st.integers(0, 40), max_size=6))
def test_control_sequences_are_removed_across_chunk_boundaries(data: bytes, shown: bytes, cuts: list[int]) -> None:
    assert calmed(data, [min(cut, len(data)) for cut in cuts]) == shown


@given(st.binary(), st.lists(st.integers(0, 100), max_size=4))
def test_only_colours_are_left_of_escape_sequences(data: bytes, cuts: list[int]) -> None:
    told = calmed(data, [min(cut, len(data)) for cut in cuts]).decode()
    for part in told.split("\x1b")[1:]:
        head = part.partition("m")[0]
        assert head.startswith("[")
        assert set(head[1:]) <= set("0123456789;:")


def test_unterminated_sequence_is_not_buffered_forever() -> None:
    calm = TerminalFilter()
    calm.feed(b"\x1b]0;")
    told = b"".join(calm.feed(b"x" * 1_000) for _ in range(10))
    assert len(told) > 8_000
    assert b"\x1b" not in told


@pytest.mark.parametrize(
    ("record", "code"),
    [
        ({"state": "completed", "exit_code": 0}, 0),
        ({"state": "failed", "exit_code": 3}, 3),
        ({"state": "failed", "exit_code": -9}, 137),
        ({"state": "failed", "exit_code": None}, 120),
        ({"state": "failed", "exit_code": 0}, 120),
        ({"state": "cancelled", "exit_code": -15}, 121),
        ({"state": "failed", "counts": {}}, 120),
    ],
)
def test_every_job_outcome_has_an_exit_code(record: dict[str, object], code: int) -> None:
    assert outcome.exit_code(record) == code
