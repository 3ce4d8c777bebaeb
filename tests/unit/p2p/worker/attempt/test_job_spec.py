"""The worker's typed view of a job."""

from p2p.reference import stored_fields
from p2p.worker.attempt.job_spec import ClaimedSpec


def test_type_stub_of_the_stored_fields_is_up_to_date():
    assert stored_fields.FILE.read_text(encoding="utf-8") == stored_fields.stub(), "run: python -m p2p.reference"
    assert stored_fields.RECORD_FILE.read_text(encoding="utf-8") == stored_fields.record_stub()


def test_missing_and_null_keys_have_their_defaults():
    spec = ClaimedSpec({"grace_seconds": None, "inputs": None, "folder": False, "of_a_newer_leader": 1})
    assert (spec.grace_seconds, spec.inputs, spec.folder, spec.env, spec.gang) == (30.0, {}, False, {}, None)


def test_sources_are_inputs_unless_they_are_in_place():
    sent = {"inputs": {"data": {"root": "r"}}, "from": {"model": {"job": "a"}, ".": {"job": "b"}}}
    spec = ClaimedSpec(sent)
    assert (list(spec.inputs), spec.in_place_sources) == (["data", "model"], [{"job": "b"}])
    assert list(sent["inputs"]) == ["data"], "the leader shares this value between jobs"
