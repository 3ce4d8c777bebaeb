"""What `apply` catches in a definition whose jobs feed each other."""

import pytest

from coordination.errors import InvalidInput
from coordination.jobs.kinds import Kinds
from coordination.queue.tables.definition import Applied
from tests.unit.coordination.leader.series.conftest import INFERENCE, LEARNING

PLAY = "kinds:\n  play: {command: [./play, '{seed}'], params: {seed: 1}, populate: {pending: 1, seed_param: seed}}\n"
LOOP = "loops: {main: {jobs: [{kind: play, array: 3}, {command: [./train]}]}}\n"


async def test_learning_fleet_is_applied_without_a_warning(fleet):
    assert (await fleet.define(LEARNING))["warnings"] == []


@pytest.mark.parametrize(
    ("right", "wrong", "message"),
    [
        (
            '"games-{size}@last4"',
            '"game-{size}@last4"',
            r"yaml:12: kinds.training.inputs: .* most similar name is 'games-9'",
        ),
        ('{"net-{size}": 1}', "{other: 1}", "kinds.gauntlet.populate.after: nothing publishes 'other'"),
        ("@last4", "@latest4", "has the tag 'latest4'; did you mean @latest"),
        ("@last4", "@last-4", "'games-.size.@last-4': a window is"),
        ("[9, 9, 13]", "[9]", "nothing publishes 'games-13'"),
        ('{best: "best-{size}@latest"}', '{best: "best-{size}"}', "cannot start before 'best-9' has a version"),
        ("pending: 3", 'after: {"best-{size}": 1}', "cannot start before 'best-9' has a version"),
        ("keep: 6", "keep: 3", "yaml:8: kinds.selfplay.keep: it is 3, but kinds.training.inputs needs 4 versions"),
        ('{"net-{size}": 1}', '{"net-{size}": 3}', "kinds.training.keep: it is 2, but kinds.gauntlet.populate.after"),
        ("    keep: 5\n", "", "kinds.gauntlet.populate: .* add `keep`"),
        ('{"net-{size}": 1}', '{"net-{board}": 1}', "needs it|needs the param 'board'"),
        ("[9, 9, 13]", "[9, a b]", "'best-a b' is not a valid name"),
        ("pending: 3", "pending: 3, after: {x: 1}", "cannot be combined with `after`"),
        ("keep: 6", "keep: 60000", "kinds.selfplay.keep: the kinds keep 120,014 versions .* room for 100,000"),
        ("3}, vary: {size: [9, 13]}}", "3}, vary: {size: [9, 13], lr: [1, 2]}}\n    params: {lr: 1}", "differ in lr,"),
        ("pending: 3", "total: 3", "pending: is missing"),
        ('"best-{size}@latest"}\n    outputs: [games]', '"best-{size}@new"}\n    outputs: [games]', "populate.after"),
    ],
)
async def test_mistake_is_rejected_with_its_place(fleet, right, wrong, message):
    assert LEARNING.count(right) == 1
    with pytest.raises(InvalidInput, match=message):
        await fleet.define(LEARNING.replace(right, wrong))
    assert fleet.dispatcher.definitions.applied is None


async def test_variants_must_not_overwrite_a_model_that_another_kind_reads(fleet):
    text = LEARNING.replace("best-{size}", "best").replace(', best: "best@latest"}', "}")
    with pytest.raises(InvalidInput, match=r"gauntlet\.publish: its variants differ in size, but overwrite"):
        await fleet.define(text)


@pytest.mark.parametrize("shared", ["games", "best"])
async def test_variants_may_share_a_window_and_compete_through_a_gate(fleet, shared):
    assert (await fleet.define(LEARNING.replace(f"{shared}-{{size}}", shared)))["warnings"] == []


async def test_number_that_is_gone_is_rejected(fleet):
    fleet.put("net", 1, 2, keep=1)
    with pytest.raises(InvalidInput, match="net@1 was deleted"):
        await fleet.define("kinds: {ladder: {command: [x], inputs: {first: net@1}}}")


async def test_keep_is_rejected_if_each_job_publishes_another_name(fleet):
    with pytest.raises(InvalidInput, match=r"kinds\.play\.keep: .* deletes none of 'n-\{seed}'"):
        await fleet.define(PLAY.replace("params", "publish: 'n-{seed}', keep: 1, params"))


async def test_cycle_can_start_from_an_upload_or_from_a_kind_that_users_submit(fleet):
    text = LEARNING.replace('{best: "best-{size}@latest"}', '{best: "best-{size}"}')
    await fleet.define(text + '  first: {command: [./first], publish: "best-{size}"}\n')
    fleet.put("best-9", 1)
    fleet.put("best-13", 1)
    assert (await fleet.define(text))["warnings"] == []


async def test_shell_variable_is_a_warning_only_if_a_param_replaces_it(fleet):
    text = "kinds: {play: {command: [play, '${HOME}/play ${size}'], populate: {pending: 1, vary: {size: [9]}}}}"
    (warning,) = (await fleet.define(text))["warnings"]
    assert warning.startswith("kinds.play.command: ${size} becomes")


async def test_every_varied_value_must_stay_text(fleet):
    text = "kinds: {play: {command: [sh, -c, 'play {how}'], populate: {pending: 1, vary: {how: [a, b c]}}}}"
    with pytest.raises(InvalidInput, match=r"kinds\.play\.populate\.vary\.how: the shell would split 'b c'"):
        await fleet.define(text)


async def test_name_that_users_may_yet_upload_is_only_a_warning(fleet):
    (warning,) = (await fleet.define(INFERENCE))["warnings"]
    assert "nothing publishes 'uploads'" in warning


@pytest.mark.parametrize(
    ("text", "message"),
    [
        (PLAY + LOOP, "the same seed for each iteration and array_index"),
        (PLAY.replace("params", "outputs: [g], params"), "add `keep`"),
    ],
)
async def test_mistake_is_only_a_warning_in_a_file_or_a_version_that_is_in_use(fleet, text, message):
    with pytest.raises(InvalidInput, match=message):
        await fleet.define(text)
    await fleet.elect(text)
    await fleet.populate()
    assert fleet.ids("play")
    await fleet.dispatcher.definitions.store(Applied(1, 0, None, text, {}), Kinds.parse(text))
    await fleet.define(PLAY)
    assert any(message in warning for warning in (await fleet.revert(1))["warnings"])
    assert fleet.dispatcher.definitions.applied.text == text


async def test_loop_that_varies_its_seed_is_no_mistake(fleet):
    loop = LOOP.replace("array: 3", 'array: 3, params: {seed: "{iteration}000{array_index}"}')
    assert (await fleet.define(PLAY + loop))["warnings"] == []
    await fleet.populate()
    assert {"10001", "10002", "10003"} <= {fleet.start(id)["command"][1] for id in fleet.ids("play")}


async def test_jobs_get_the_other_fields_of_their_kind_and_a_trial_stays_trusted(fleet):
    fields = "group: lab, trusted_only: true, notify: fail, metrics: {loss: 'loss (\\S+)'}, on_hang: restart"
    fields += ", publish: n, publish_if: {loss: {max: 1}}, keep: 1, populate: {pending: 1}"
    await fleet.define(f"kinds:\n  play: {{command: [x], {fields}}}")
    populated = fleet.reader.job(await fleet.next("play"))
    trial = await fleet.submit(kind="play", command=["y"], metrics={"acc": "acc (.)"})
    for record in (populated, trial):
        assert [record[name] for name in ("group", "trusted_only", "notify", "on_hang")] == [
            "lab",
            True,
            ["fail"],
            "restart",
        ]
    assert (sorted(trial["metrics"]), trial["publish"], trial["publish_if"]) == (["acc", "loss"], None, None)
