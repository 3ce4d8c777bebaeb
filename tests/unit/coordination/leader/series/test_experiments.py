"""Experiments side by side: rows in `vary`, and params in `env`, `name` and `working_dir`."""

import json
from collections import Counter
from unittest.mock import AsyncMock, Mock

import pytest

from config.credentials import SEALED
from coordination.errors import InvalidInput, Refused
from coordination.jobs import sealing
from coordination.jobs.kinds import Kinds
from coordination.leader.definitions import credentials
from coordination.leader.voters import Voters
from coordination.reads.specs import body_of
from p2p.features.interactive.commands import reopening
from tests.unit.coordination.leader.series.conftest import root_of

ROWS = "[{run: a, lr: 0.1}, {run: b, lr: 0.2}]"
TRAIN = """
kinds:
  train:
    command: [./train, "{lr}"]
    env: {WANDB_RUN_ID: "{run}"}
    inputs: {batches: batches@new, previous: "best-{run}@latest"}
    outputs: [model]
    publish: "best-{run}"
    keep: 2
    populate: {after: {batches: 1}, vary: ROWS}
""".replace("ROWS", ROWS)
TRACKED = """
kinds:
  tracked:
    command: [./train, "{lr}"]
    name: "train-{run}"
    params: {lr: 1, run: z}
    env: {RUN: "{run}", OTHER: '{"a": {word}} ${HOME}'}
"""
FOLDERS = """
kinds:
  play: {command: [./play], working_dir: "code/{run}", params: {run: z}, populate: {pending: 2, vary: {run: [a, b]}}}
  other: {command: [./other], working_dir: code/other}
"""
ROOTS = {f"code/{name}": root_of(name) for name in ("a", "b", "z", "other")}


def pending(fleet, kind):
    return [fleet.reader.job(id) for id in fleet.ids(kind)]


def spec_of(fleet, id):
    return body_of(fleet.reader.stored.find(id), fleet.dispatcher.kinds)


def seal(text):
    return f"sealed.{root_of(text)[:24]}.k.{text.encode().hex()}.sealed"


async def test_rows_pair_values_and_a_repeated_row_gets_a_larger_share(fleet):
    await fleet.define(
        "kinds: {play: {command: [x, '{run}', '{lr}'], params: {lr: 5}, "
        "populate: {pending: 6, vary: [{run: a, lr: 1}, {run: b}, {lr: 1, run: a}]}}}"
    )
    await fleet.populate()
    assert Counter(" ".join(job["command"]) for job in pending(fleet, "play")) == {"x a 1": 4, "x b 5": 2}


@pytest.mark.parametrize(
    ("vary", "message"),
    [
        ("[{run: a, lr: 1}, {run: b}]", r"yaml:10: kinds.train.populate.vary: row 2 has no lr"),
        ("[{run: a, lr: [1, 2]}]", r"vary\[0\].lr: must be"),
        ("[a, b]", r"vary\[0\]: must be a mapping"),
        ("[]", "vary: list should have at least 1"),
        ("[{run: a, lr: 1, rate: 2}]", "no such param"),
        ("[{run: a, lr: 1}, {run: a, lr: 1.0}]", "differ in lr, but overwrite"),
        ("{run: [a, b], lr: [0.1, 0.2]}", r"as in vary: \[{run: a, lr: 0.1}, {run: b, lr: 0.2}\]"),
    ],
)
async def test_mistake_in_vary_is_rejected(fleet, vary, message):
    with pytest.raises(InvalidInput, match=message):
        await fleet.define(TRAIN.replace(ROWS, vary))


async def test_sum_of_keep_counts_distinct_rows(fleet):
    text = TRAIN.replace(ROWS, ROWS.replace("[", "[{run: a, lr: 0.1}, "))
    await fleet.define(text.replace("keep: 2", "keep: 50000"), dry_run=True)
    with pytest.raises(InvalidInput, match="keep 100,002 versions"):
        await fleet.define(text.replace("keep: 2", "keep: 50001"))


@pytest.mark.parametrize("rows", [ROWS, "[{lr: 0.1, run: a}, {lr: 0.2, run: b}]"])
@pytest.mark.parametrize("has_names", [True, False])
async def test_changed_row_keeps_its_series_and_takes_over_no_other(fleet, rows, has_names):
    text = TRAIN.replace(ROWS, rows)
    if not has_names:
        text = text.replace(', previous: "best-{run}@latest"', "").replace("best-{run}", "best")
    await fleet.define(text)
    for batch in (1, 2, 3):
        fleet.put("batches", batch)
        await fleet.populate()
        for job in pending(fleet, "train"):
            fleet.run(job["id"], job["id"], ok=batch < 3 or job["params"]["run"] == "b")
    await fleet.define(text.replace("0.1", "0.2"))
    job = fleet.start(id := await fleet.next("train"))
    assert (job["command"][1], job["env"]["WANDB_RUN_ID"], job["inputs"]["batches"]["versions"]) == ("0.2", "a", "3")
    fleet.finish(id, id)
    assert fleet.reader.series.keys("train") == ["train run=a", "train run=b"]


async def test_only_params_are_replaced_in_env_and_name(fleet):
    await fleet.define(TRACKED)
    for params, run in (({}, "z"), ({"run": "{lr} $(x)"}, "{lr} $(x)")):
        job = await fleet.submit(kind="tracked", params=params)
        assert (job["name"], job["env"]) == (f"train-{run}", {"RUN": run, "OTHER": '{"a": {word}} ${HOME}'})
    job = await fleet.submit(command=["x"], params={"n": 1}, env={"N": "{n} {m}"}, name="job {n}")
    assert (job["name"], job["env"]) == ("job 1", {"N": "1 {m}"})


async def test_varied_param_of_env_is_needed_by_a_users_job(fleet):
    await fleet.define("kinds: {a: {command: [x], env: {R: '{run}'}, populate: {pending: 1, vary: {run: [a]}}}}")
    with pytest.raises(InvalidInput, match=r"params\.run: kind 'a' needs it"):
        await fleet.submit(kind="a")


@pytest.mark.parametrize("params", [{}, {"run": "a"}])
async def test_rerun_fills_env_and_name_with_its_own_params(fleet, params):
    await fleet.define(TRACKED)
    first = await fleet.submit(kind="tracked", params=params)
    changed = {"params": {"run": "b", "lr": 2}, "rerun_of": first["id"]}
    job = await fleet.submit(**spec_of(fleet, first["id"]) | changed)
    assert (job["name"], job["env"]["RUN"], job["command"][1]) == ("train-b", "b", "2")
    await fleet.define(TRACKED.replace("run: z", "run: y"))
    job = await fleet.submit(**spec_of(fleet, first["id"]), rerun_of=first["id"])
    assert (job["name"], job["env"]) == (first["name"], first["env"])


@pytest.mark.parametrize(
    ("body", "run"),
    [
        ({"grid": {"run": ["a", "b"]}}, "b"),
        ({"grid": [{"run": "a"}, {"run": "b"}]}, "b"),
        ({"grid": {"lr": [1, 2]}, "params": {"run": "c"}}, "c"),
        ({"array": "1-2", "params": {"run": "r{array_index}"}}, "r2"),
    ],
)
async def test_members_get_their_own_env(fleet, body, run):
    await fleet.define(TRACKED)
    for _ in range(2):
        made = await fleet.dispatcher.submitter.submit([{"kind": "tracked", **body}], batch=False, key="", digest="")
        member = fleet.reader.job(f"{made['ids'][0]}.2")
        assert (member["env"]["RUN"], member["name"].split()[0]) == (run, f"train-{run}")
        body = spec_of(fleet, made["ids"][0])


async def test_index_of_a_member_wins_over_the_default_of_its_kind(fleet):
    await fleet.define(TRACKED.replace("{run}", "{run}{array_index}").replace("lr: 1", "lr: 1, array_index: 0"))
    assert (await fleet.submit(kind="tracked"))["env"]["RUN"] == "z0"
    body = {"kind": "tracked", "array": "1-2"}
    for run in "zy":
        made = await fleet.dispatcher.submitter.submit([body], batch=False, key="", digest="")
        member = fleet.reader.job(f"{made['ids'][0]}.2")
        assert (member["env"]["RUN"], member["name"]) == (f"{run}2", f"train-{run}2")
        body = spec_of(fleet, made["ids"][0]) | {"params": {"run": "y"}}


async def test_param_chooses_among_the_folders_of_its_kind(fleet):
    assert Kinds.parse(FOLDERS).named_folders.keys() == ROOTS.keys()
    await fleet.define(FOLDERS, **ROOTS)
    await fleet.populate()
    assert [job["working_dir"] for job in pending(fleet, "play")] == [root_of("a"), root_of("b")]
    assert (await fleet.submit(kind="play"))["working_dir"] == root_of("z")
    for value in ("other", "../code/a", "c"):
        with pytest.raises(InvalidInput, match=r"params\.run: kind 'play' has no folder"):
            await fleet.submit(kind="play", params={"run": value})
    with pytest.raises(InvalidInput, match="all runs of a grid have the same folder"):
        await fleet.submit(kind="play", grid={"run": ["a", "b"]})
    plan = await fleet.define(FOLDERS, replace=True, **ROOTS | {"code/b": root_of("new")})
    assert ([change["path"] for change in plan["changes"]], plan["replaced"]) == (["kinds.play.working_dir"], 2)


@pytest.mark.parametrize(
    ("folder", "value"), [("code/{run}", "../.."), ("{run}", "/etc"), ("{run}", "~"), (".{run}", "."), ("{run}/x", "")]
)
def test_value_must_not_lead_out_of_the_folder(folder, value):
    with pytest.raises(InvalidInput, match="working_dir: a param must not lead out"):
        Kinds.parse(FOLDERS.replace("code/{run}", folder).replace("[a, b]", f"[a, '{value}']"))


@pytest.mark.parametrize(
    "text",
    [
        TRAIN.replace('WANDB_RUN_ID: "{run}"', ""),
        TRACKED,
        FOLDERS,
        "kinds: {}\nloops: {a: {jobs: [{command: [x], params: {n: 1}, env: {N: '{n}'}}]}}",
    ],
)
async def test_new_forms_wait_for_the_upgrade_of_all_voters(fleet, text):
    fleet.dispatcher.voters = lambda: Voters(are_upgraded=False, outdated=("n2",))
    with pytest.raises(Refused, match="can be used once every voter is upgraded"):
        await fleet.define(text, **ROOTS)
    await fleet.define(TRACKED.replace("{run}", "{word}"))


@pytest.mark.parametrize("variable", ["API_TOKEN: '{p}'", "DB: 'postgres://u:{p}@h/d'"])
@pytest.mark.parametrize(
    "values",
    [
        "params: {p: hunter2}",
        "populate: {pending: 1, vary: {p: [hunter2]}}",
        "populate: {pending: 1, vary: [{p: hunter2}]}",
    ],
)
def test_param_that_fills_a_credential_is_sealed_in_the_definition(variable, values):
    kinds = Kinds.parse(f"kinds: {{a: {{command: [x], env: {{{variable}}}, {values}}}}}")
    assert credentials.sealed(kinds, seal).text == kinds.text.replace("hunter2", seal("hunter2"))


async def test_param_that_fills_a_credential_is_sealed_in_the_job(fleet):
    env = {"API_TOKEN": "{p}", "DB_PASSWORD": "hunter3{n}"}
    job = await fleet.submit(command=["x"], params={"p": "hunter2", "n": 1}, env=env, name="as {p}")
    spec = json.loads(fleet.reader.stored.spec_of(job["id"]))
    spec |= sealing.sealed_fields(spec, seal)
    assert "hunter" not in SEALED.sub("", json.dumps(spec))
    assert (spec["name"], spec["params"]["n"]) == ("as ***", 1)


async def test_param_that_fills_a_credential_of_its_kind_is_sealed_in_a_schedule(fleet):
    await fleet.define("kinds: {a: {command: [x], env: {DB_PASSWORD: '{p}'}, params: {p: none}}}")
    fleet.dispatcher.sealer = AsyncMock(return_value=Mock(for_user=lambda user: seal))
    await fleet.scheduler.put("nightly", {"cron": "0 3 * * *", "job": {"kind": "a", "params": {"p": "hunter2"}}})
    (body,) = fleet.reader.series.schedules_of_users()
    assert json.loads(body)["job"] == {"kind": "a", "params": {"p": seal("hunter2")}}


async def test_shell_of_a_job_gets_its_credential_and_not_the_mask(fleet):
    job = await fleet.submit(command=["x"], params={"p": "hunter2"}, env={"API_TOKEN": "{p}"})
    body = reopening.shell_body(spec_of(fleet, job["id"]), job | {"params": {"p": "***"}, "outputs": []})
    assert body["env"] == {"API_TOKEN": "hunter2"}
