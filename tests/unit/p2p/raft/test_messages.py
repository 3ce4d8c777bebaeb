"""Encoding and validation of Raft messages."""

from __future__ import annotations

from typing import Any

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from p2p.raft.messages import (
    LARGEST,
    WIRE_VERSION,
    Append,
    AppendReply,
    BadMessage,
    Message,
    PreVote,
    PreVoteReply,
    SnapshotOffer,
    TimeoutNow,
    Vote,
    VoteReply,
    decode,
    encode,
)
from p2p.system.ids import Index, Term, VoterId

numbers = st.integers(0, LARGEST)
priorities = st.integers(-LARGEST, LARGEST)
texts = st.text(max_size=8)
blobs = st.binary(max_size=20)


@st.composite
def appends(draw: st.DrawFn) -> Append:
    """Generates an Append whose entry terms rise from the previous term up to the leader's."""
    terms = sorted(draw(st.lists(st.integers(1, 50), min_size=2, max_size=7)))
    entries = tuple((term, draw(st.integers(0, 1)), draw(blobs)) for term in terms[1:-1])
    heirs = tuple(map(VoterId, draw(st.lists(texts, max_size=3))))
    index, commit, round, timeout = draw(st.tuples(numbers, numbers, numbers, numbers))
    return Append(Term(terms[-1]), Index(index), Term(terms[0]), entries, Index(commit), round, heirs, timeout)


messages: st.SearchStrategy[Message] = st.one_of(
    st.builds(PreVote, numbers, numbers, numbers, numbers, priorities),
    st.builds(PreVoteReply, numbers, numbers, st.booleans(), texts),
    st.builds(Vote, numbers, numbers, numbers, st.booleans()),
    st.builds(VoteReply, numbers, st.booleans(), texts),
    appends(),
    st.builds(
        AppendReply,
        numbers,
        st.booleans(),
        numbers,
        numbers,
        numbers,
        numbers,
        numbers,
        priorities,
        st.booleans(),
        numbers,
        numbers,
    ),
    st.builds(SnapshotOffer, numbers, numbers, numbers, blobs, blobs, texts, numbers, texts, numbers),
    st.builds(TimeoutNow, numbers, numbers),
)


@given(messages)
def test_message_round_trips(message: Message) -> None:
    arrived = decode(encode(message))
    assert arrived == message
    assert type(arrived) is type(message)


@given(st.binary(max_size=60))
def test_arbitrary_bytes_raise_only_bad_message(raw: bytes) -> None:
    try:
        decode(raw)
    except BadMessage:
        pass


@given(messages, st.data())
def test_arbitrary_field_decodes_or_raises_bad_message(message: Message, data: st.DataObject) -> None:
    nonsense = st.recursive(
        st.none() | st.booleans() | st.integers(-(1 << 63), (1 << 64) - 1) | st.floats() | texts | blobs,
        lambda inner: st.lists(inner, max_size=3) | st.dictionaries(texts, inner, max_size=2),
        max_leaves=4,
    )
    fields: list[Any] = list(message)
    fields[data.draw(st.integers(0, len(fields) - 1))] = data.draw(nonsense)
    raw = msgpack.packb((WIRE_VERSION, type(message).__name__, *fields))
    try:
        arrived = decode(raw)
    except BadMessage:
        return
    assert encode(arrived) == encode(type(message)(*arrived))


@given(messages, st.data())
def test_truncated_message_is_rejected(message: Message, data: st.DataObject) -> None:
    raw = encode(message)
    with pytest.raises(BadMessage):
        decode(raw[: data.draw(st.integers(0, len(raw) - 1))])


def packed(*parts: object) -> bytes:
    return bytes(msgpack.packb(parts))


APPEND = (3, 5, 2, [(2, 0, b"x"), (3, 0, b"")], 4, 9, ["a@1"], 2_000)


def append(**changed: object) -> bytes:
    fields = dict(zip(Append._fields, APPEND, strict=True)) | changed
    return packed(WIRE_VERSION, "Append", *fields.values())


def test_baseline_append_is_valid() -> None:
    assert isinstance(decode(append()), Append)


BAD = {
    "nothing": (b"", "0 bytes"),
    "no array": (packed(), "not a message"),
    "another version": (packed(WIRE_VERSION + 1, "TimeoutNow", 1, 1), "version 2"),
    "a version that only looks like ours": (packed(True, "TimeoutNow", 1, 1), "version True"),
    "an unknown name": (packed(WIRE_VERSION, "Coup", 1), "not a message"),
    "a name that is none": (packed(WIRE_VERSION, ["x"], 1), "not a message"),
    "a field too few": (packed(WIRE_VERSION, "TimeoutNow", 1), "not a message"),
    "a field too many": (packed(WIRE_VERSION, "TimeoutNow", 1, 2, 3), "not a message"),
    "something behind it": (packed(WIRE_VERSION, "TimeoutNow", 1, 1) + b"\x00", "not a message"),
    "a negative term": (packed(WIRE_VERSION, "TimeoutNow", -1, 1), "TimeoutNow.term is out of range"),
    "a term too large for a disk": (packed(WIRE_VERSION, "TimeoutNow", LARGEST + 1, 1), "out of range"),
    "a term that is true": (packed(WIRE_VERSION, "TimeoutNow", True, 1), "TimeoutNow.term is bool"),
    "a term with a fraction": (packed(WIRE_VERSION, "TimeoutNow", 1.0, 1), "TimeoutNow.term is float"),
    "a word for a flag": (packed(WIRE_VERSION, "VoteReply", 1, "yes", ""), "granted is str"),
    "a number for a flag": (packed(WIRE_VERSION, "VoteReply", 1, 1, ""), "granted is int"),
    "bytes for a word": (packed(WIRE_VERSION, "VoteReply", 1, True, b""), "reason is bytes"),
    "entries that are none": (append(entries=b"xx"), "entries is bytes"),
    "an entry that is none": (append(entries=[7]), "invalid entry"),
    "an entry of two": (append(entries=[(2, 0)]), "invalid entry"),
    "an entry with a word for a body": (append(entries=[(2, 0, "x")]), "invalid entry"),
    "an entry with a flag for a term": (append(prev_term=1, entries=[(True, 0, b"")]), "invalid entry"),
    "an entry with a negative kind": (append(entries=[(2, -1, b"")]), "invalid entry"),
    "an entry with a kind too large": (append(entries=[(2, LARGEST + 1, b"")]), "invalid entry"),
    "an entry of no term": (append(prev_term=0, entries=[(0, 0, b"")]), "entry of term 0"),
    "an entry of a term before the one it follows": (append(entries=[(1, 0, b"")]), "entry of term 1 behind"),
    "entries whose terms fall": (append(entries=[(3, 0, b""), (2, 0, b"")]), "entry of term 2 behind"),
    "an entry of a term after its leader's": (append(entries=[(4, 0, b"")]), "entry of term 4"),
    "a successor that is not a voter id": (append(heirs=[7]), "invalid voter"),
}


@pytest.mark.parametrize(("raw", "why"), BAD.values(), ids=BAD)
def test_invalid_message_is_rejected_with_a_reason(raw: bytes, why: str) -> None:
    with pytest.raises(BadMessage, match=why):
        decode(raw)


def test_field_order_on_the_wire_is_stable() -> None:
    """The field order is the wire format, so changing it requires a new version."""
    assert msgpack.unpackb(encode(TimeoutNow(Term(3), Index(7)))) == [1, "TimeoutNow", 3, 7]
    assert msgpack.unpackb(encode(Vote(Term(3), Index(7), Term(2), True))) == [1, "Vote", 3, 7, 2, True]
    assert msgpack.unpackb(encode(decode(append()))) == [
        1,
        "Append",
        3,
        5,
        2,
        [[2, 0, b"x"], [3, 0, b""]],
        4,
        9,
        ["a@1"],
        2_000,
    ]
