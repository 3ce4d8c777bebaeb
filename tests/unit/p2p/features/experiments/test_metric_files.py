"""A file of metrics is read as programs write it, or a warning says why not."""

import struct

import pytest

from p2p.features.experiments.metrics import source, tensorboard
from p2p.features.experiments.metrics.lightning import MetricsCsv
from p2p.features.experiments.metrics.own_reports import OwnReports
from p2p.worker.reports.report_file import ReportFiles


def read(reader):
    """The numbers of each sample, and the warnings."""
    found = []
    try:
        for final in (False, True):
            while (samples := reader.read(final=final)) is not None:
                found += [sample.numbers for sample in samples]
    except source.UnreadableSource as error:
        return found, str(error)
    return found, "; ".join(reader.problems)


def read_csv(folder, content):
    (folder / "metrics.csv").write_bytes(content if isinstance(content, bytes) else content.encode())
    return read(MetricsCsv(f"{folder}/metrics.csv"))


@pytest.mark.parametrize(
    ("content", "step"),
    [
        ("\ufeffepoch, loss\r\n1, 0.5\r\n\r\n2,n/a,\r\n2,0.25", "epoch"),
        ("Epoch,loss,time\n1/2,tensor(0.5),00:18\n2/2,\"tensor(0.25, device='cuda:0')\",00:17\n", "epoch"),
        ("iter\tloss\n1\tnp.float32(0.5)\n2\t0.25%\n", "iteration"),
        ("sep=;\nMy run\nloss;time/total_timesteps\n0,5;1\n0,250;2\n", "step"),
        ("step,loss\r\n1,0.5\r\n2,0.25\r\n".encode("utf-16"), "step"),
        ("\ufeffstep,loss\r\n1,0.5\r\n2,0.25\r\n".encode("utf-16-be"), "step"),
        ("step,loss\r\n1,0.5\r\n2,0.25\r\n".encode("utf-32"), "step"),
        ("# Step,loss\n1,0.5\nloss,Step\n0.25,2\n", "step"),
        (",epoch,loss\n0,1,0.5\n,epoch,loss\n0,2,0.25\n", "epoch"),
        (",loss\n1,0.5\n,loss\n2,0.25\n", "step"),
    ],
)
def test_table_is_read_in_its_usual_spellings(tmp_path, monkeypatch, content, step):
    monkeypatch.setattr(source, "BLOCK_BYTES", 32)
    found, warnings = read_csv(tmp_path, content)
    assert ([report for report in found if "loss" in report], warnings) == (
        [{step: 1, "loss": 0.5}, {step: 2, "loss": 0.25}],
        "",
    )


@pytest.mark.parametrize(
    ("content", "losses", "words"),
    [
        ("class,loss\ncat,0.5\n", [], "no column named step or epoch"),
        (",class,loss\n0,cat,0.5\n", [], "no column named step or epoch"),
        (f"step,loss,{'x' * 200}\n1,1,1\n", [], "header is longer"),
        (f"step,loss\n1,{'1' * 200},2\n2,3\n", [3], "line of more than"),
        ("step,loss\n1,0,5\n2,3\n", [3], "more cells"),
        ("step,loss,val\n1,2\n2,3,4\n", [2, 3], "fewer cells"),
        ("step,loss,val\n1,2,3\n2,0.", [2], "incomplete row"),
        ("step,loss\n1,0.5 ± 0.1\n", [], "'0.5 ± 0.1' of 'loss'"),
        ('step,loss\n1,"1,234"\n', [], "'1,234' of 'loss'"),
        ("step,loss\n1,2\nmean,2\n", [2], "'mean' of 'step'"),
        ("step,loss\n1,error\n2,3\n", [3], "'error' of 'loss'"),
        ("step,loss,größe\n1,2,3\n".encode("cp1252"), [2], "not UTF-8"),
        ("step,loss\n1,low\n", [], "no numbers"),
        ("step,split,loss\n1,train,2\n1,val,3\n", [2, 3], "a row for each 'split'"),
        ("step,loss,loss\n1,2,3\n", [3], "several columns named 'loss'"),
    ],
)
def test_skipped_part_of_a_table_gives_a_warning(tmp_path, monkeypatch, content, losses, words):
    monkeypatch.setattr(source, "BLOCK_BYTES", 32)
    monkeypatch.setattr(source, "LONGEST_LINE", 64)
    found, warnings = read_csv(tmp_path, content)
    assert [report["loss"] for report in found if "loss" in report] == losses
    assert words in warnings


@pytest.mark.parametrize(("bad", "words"), [("tensor(1)", "not JSON"), ('"0.5 ± 0.1"', "not a number")])
def test_numbers_in_json_strings_are_read_for_summaries_and_curves(tmp_path, bad, words):
    (tmp_path / "reports.jsonl").write_text(f'{{"step": "1", "val": {{"loss": "0.9"}}, "name": "a"}}\n{{"x": {bad}}}\n')
    found, warnings = read(OwnReports(str(tmp_path)))
    assert (
        found == [report.numbers for report in ReportFiles().read(tmp_path, None)[0]] == [{"step": 1, "val.loss": 0.9}]
    )
    assert words in warnings


def field(number, data):
    return bytes([number << 3 | 2, len(data)]) + data


def event(tag, body, step=0):
    data = bytes([0x10, step]) + field(5, field(1, field(1, tag.encode()) + body))
    return struct.pack("<QI", len(data), tensorboard._checksum(len(data))) + data + bytes(4)


def scalar(value, step=0, tag="loss"):
    return [event(tag, b"\x15" + struct.pack("<f", value), step)]


def hparams(declared=None):
    content = b"" if declared is None else field(2, field(2, field(5, field(1, field(2, declared.encode())))))
    body = field(9, field(1, field(1, b"hparams") + content))
    return [event(f"_hparams_/{tag}", body) for tag in ("experiment", "session_start_info", "session_end_info")]


@pytest.mark.parametrize(
    ("events", "losses"),
    [
        (scalar(0.5) + hparams("loss") + scalar(3) + scalar(2, 1), [3, 2]),
        (hparams("loss") + scalar(0.5) + scalar(2, 1), [2]),
        (hparams() + scalar(0) + scalar(3) + scalar(2, 1), [3, 2]),
        (hparams() + scalar(3) + scalar(2, 1), [3, 2]),
        (scalar(-1, tag="hp_metric") + hparams("hp_metric") + scalar(0) + scalar(2, 1), [0, 2]),
        (hparams("loss")[:2] + scalar(0) + scalar(2, 1), [0, 2]),
        (hparams("loss") + scalar(0.5), [0.5]),
        (scalar(0) + hparams("loss"), []),
    ],
    ids=["Lightning", "after", "undeclared", "real", "other metric", "TensorFlow", "result", "only a placeholder"],
)
def test_placeholder_of_hyperparameters_is_not_a_value(tmp_path, events, losses):
    (tmp_path / "tfevents").write_bytes(b"".join(events))
    found, warnings = read(tensorboard.EventFile(f"{tmp_path}/tfevents"))
    assert ([report["loss"] for report in found], "placeholder" in warnings) == (losses, not losses)
