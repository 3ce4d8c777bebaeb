"""Grids from flags, job files and the CSV files that spreadsheets save."""

from __future__ import annotations

from pathlib import Path

import pytest

from config.documents import Unreadable
from p2p.cli.output.terminal import say
from p2p.jobfile import grid_file, reader
from p2p.jobfile.job_flags import of_flags
from p2p.system.errors import Usage

RUNS = [{"model": "größer", "lr": "0.001", "id": "007"}, {"model": "a, b", "lr": "1.5E-04", "id": "8"}]
COMMAS = 'model,lr,id\ngrößer,0.001,007\n"a, b",1.5E-04,8\n'
SEMICOLONS = "model;lr;id\r\ngrößer;0,001;007\r\na, b;1,5E-04;8\r\n"
SAVED = {
    "plain": COMMAS.encode(),
    "bom": COMMAS.encode("utf-8-sig"),
    "carriage returns": COMMAS.replace("\n", "\r").encode(),
    "semicolons": SEMICOLONS.encode(),
    "unicode text": SEMICOLONS.replace(";", "\t").encode("utf-16"),
    "utf-16 without bom": COMMAS.encode("utf-16-le"),
    "sep line": f"sep=;\r\n{SEMICOLONS}".encode("utf-8-sig"),
    "title": f"Runs, second try;;\r\n;;\r\n{SEMICOLONS}".encode(),
    "blank rows and columns": ',,,,\n,model,,lr,id,\n\n,größer,,0.001,007,\n,"a, b",,1.5E-04,8,\n,,,,\n'.encode(),
    "quoted decimal commas": 'model,lr,id\ngrößer,"0,001","=""007"""\n"a, b","1,5E-04",8'.encode(),
    "pandas index and spaces": ', model, lr, id\n0, größer , 0.001, 007\n1, "a, b", 1.5E-04, 8\n'.encode(),
    "filtered pandas frame": ',model,lr,id\n5,größer,0.001,007\n2,"a, b",1.5E-04,8\n'.encode(),
    "comments": f"# runs, second try\n{SEMICOLONS}#old;0,1;9\n# the end".encode(),
    "header of numpy": f"# {COMMAS}".encode(),
}


def read(tmp_path: Path, raw: bytes) -> tuple[list[dict[str, str]], str]:
    (tmp_path / "runs.csv").write_bytes(raw)
    notes: list[str] = []
    return grid_file.read(tmp_path / "runs.csv", notes.append), "\n".join(notes)


@pytest.mark.parametrize("form", SAVED)
def test_every_form_of_a_sheet_gives_the_same_runs(tmp_path: Path, form: str) -> None:
    assert read(tmp_path, SAVED[form])[0] == RUNS


@pytest.mark.parametrize(
    ("text", "values", "note"),
    [
        ("a\n0,5\n1\n", ["0.5", "1"], "0,5 is passed as 0.5"),
        ('a\n"64,64"\n128\n', ["64,64", "128"], "passed with their comma"),
        ("a;b\n64,64;1\n8,8,8;2\n", ["64,64", "8,8,8"], ""),
        ("a,b\n,1\nx,2\n", ["", "x"], "a is empty in line 2"),
        ("a;b\n10.000;1\n20.000;2\n", ["10.000", "20.000"], "10.000, which programs read as 10"),
        ("a;b\n1.500;0.25\n", ["1.500"], ""),
        ("a;b\n64,64;0.01\n128,128;0.001\n", ["64,64", "128,128"], "passed with their comma"),
        ("a;python\n0,5;3.11\n1,5;3.12\n", ["0.5", "1.5"], "0,5 is passed as 0.5"),
        ("a,b\n100000,32\n#200000,64\n", ["100000"], "skipped 1 line with # at the start (3)"),
        ('a,b\nred,1\n#ff0000,2\n"#x",3\n', ["red", "#ff0000", "#x"], ""),
        ("a,b\nx,1\nTotal,1\n", ["x", "Total"], "line 3 looks like a row of totals"),
        ("a,b\n#1,1\n#2,2\n", ["#1", "#2"], "every run starts with #"),
        pytest.param(f"a,b\n{'1' * 130_000}x,1\n", ["1" * 130_000 + "x"], "", id="long cell"),
    ],
)
def test_doubtful_cells_get_a_note(tmp_path: Path, text: str, values: list[str], note: str) -> None:
    runs, notes = read(tmp_path, text.encode())
    assert [run["a"] for run in runs] == values
    assert note in notes if note else not notes


@pytest.mark.parametrize("title", ["", "Runs, second try, May\n"])
@pytest.mark.parametrize("separator", ";\t")
def test_headings_become_names(tmp_path: Path, title: str, separator: str) -> None:
    runs, notes = read(tmp_path, f"{title}Learning Rate;Durée (s)\n0,01;2\n".replace(";", separator).encode())
    assert runs == [{"Learning_Rate": "0.01", "Duree_s": "2"}]
    assert "'Learning Rate' is {Learning_Rate}" in notes


@pytest.mark.parametrize(
    ("raw", "line", "words"),
    [
        (b"PK\x03\x04\x14\x00", 0, "save the sheet as CSV"),
        (SEMICOLONS.encode("cp1252"), 2, 'save it as UTF-8 .in Excel, choose "CSV UTF-8"'),
        (b" \n,,\n", 0, "is empty"),
        (b"a,b\n", 1, "no runs"),
        (b"0.1,32\n0.2,64\n", 1, "header must name the columns"),
        (b"2nd rate;b\n1;2\n", 1, "'2nd rate' is not a name"),
        (b"a b,a_b\n1,2\n", 1, "two columns named a_b"),
        (b"a,a\n1,2\n", 1, "two columns named a"),
        (b"a,b\n1,2\n\n1,2\n", 4, "same as line 2"),
        (b"a,b\n1,2\na,b\n", 3, "repeats the header"),
        (b"a,b\n0,1,32\n", 2, "column 3, which has no name"),
        (b"a,b\n1,2\n3\n", 3, "no cell for b"),
        (b'a,b\n1,"2\n3,4\n', 2, "is not CSV"),
        (b"a;b\n0,5;1\n0.5;2\n", 3, "same decimal mark"),
        ("a;b\n1;10\u00a0000\n".encode(), 2, "thousands separator"),
        (b"a;b\n0,5;10.000\n", 2, "thousands separators"),
    ],
)
def test_invalid_sheet_is_rejected_with_its_line(tmp_path: Path, raw: bytes, line: int, words: str) -> None:
    with pytest.raises(Unreadable, match=words) as refused:
        read(tmp_path, raw)
    assert refused.value.line == line


def test_values_in_yaml_stay_text(tmp_path: Path) -> None:
    (tmp_path / "job.yaml").write_text("command: [x, '{a}']\ngrid:\n  a: [1e-3, 007, 1.10, no, 0.5, true, 12:30]\n")
    (job,) = reader.read(tmp_path / "job.yaml", note=say)
    assert job.body["grid"] == {"a": ["1e-3", "007", "1.10", "no", "0.5", "true", "12:30"]}


@pytest.mark.parametrize(("words", "message"), [(["a=1", "a=2"], "a is given twice"), (["a"], "NAME=VALUES")])
def test_invalid_flag_is_rejected(words: list[str], message: str) -> None:
    with pytest.raises(Usage, match=message):
        of_flags({"grid": words}, say)


def test_rows_that_do_not_fit_into_a_job_are_refused_without_advising_samples(tmp_path: Path) -> None:
    lines = [b"a", *(b"%01000d" % n for n in range(1_100))]
    assert len(read(tmp_path, b"\n".join(lines[:1_001]))[0]) == 1_000
    with pytest.raises(Unreadable, match="1,100 rows, which do not fit into a job of 1 MiB; submit them in several"):
        read(tmp_path, b"\n".join(lines))
