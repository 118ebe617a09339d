"""A node whose metadata differs from the majority's is found, even if it leads, and no other node is accused."""

from hypothesis import given, strategies as st

from ottla.log.model import BrokerId
from ottla.raft.metadata.commands import AllocateProducerIds, Command, encode_command
from ottla.raft.metadata.digests import DIGEST_EVERY, KEPT, DigestVotes, ImageDigest
from ottla.raft.metadata.image import MetadataImage, Partition, Topic
from ottla.raft.metadata.state_machine import MetadataStateMachine
from tests.helpers.calls import counted_calls

A, B, C = BrokerId(1), BrokerId(2), BrokerId(3)


def test_one_of_three_differs():
    votes = DigestVotes(lambda: range(1, 4))
    for broker, digest in ((A, b"x"), (B, b"y")):
        votes.note(broker, ImageDigest(1000, digest))
    assert not any(map(votes.differs, (A, B, C))), "one against one decides nothing"
    votes.note(C, ImageDigest(1000, b"x"))
    assert [votes.differs(broker) for broker in (A, B, C)] == [False, True, False]


def test_digests_of_different_indexes_are_not_compared():
    votes = DigestVotes(lambda: range(1, 4))
    for number, broker in enumerate((A, B, C)):
        votes.note(broker, ImageDigest(1000 * number, b"%d" % number))
    assert not any(map(votes.differs, (A, B, C)))


@given(st.lists(st.tuples(st.integers(1, 5), st.integers(0, 9), st.sampled_from([b"x", b"y"])), max_size=60))
def test_only_who_stands_against_a_majority_is_accused_and_memory_is_bounded(reports):
    votes = DigestVotes(lambda: range(1, 6))
    newest: dict[tuple[int, int], bytes] = {}
    for broker, thousand, digest in reports:
        votes.note(BrokerId(broker), ImageDigest(thousand, digest))
        newest[broker, thousand] = digest
        assert len(votes._heard) <= KEPT
        for accused in filter(votes.differs, map(BrokerId, range(1, 6))):
            against = [
                sum(newest.get((other, t)) not in (None, own) for other in range(1, 6))
                for (who, t), own in newest.items()
                if who == accused
            ]
            assert max(against) >= 3


def test_equal_histories_make_equal_digests_at_the_same_index_and_a_flipped_bit_another():
    machines = [MetadataStateMachine() for _ in range(3)]
    for index in range(1, DIGEST_EVERY + 5):
        command = encode_command(Command(0, None, AllocateProducerIds(1)))
        if index % 7:  # no-ops of the quorum are indexes without a command
            for machine in machines:
                machine.apply(index, 1, command)
    first, second, _ = (machine.digester.advance() for machine in machines)
    assert first == second
    assert first.index == DIGEST_EVERY
    other = MetadataStateMachine()
    for index in range(1, DIGEST_EVERY + 5):
        if index % 7:
            count = 2 if index == 500 else 1
            other.apply(index, 1, encode_command(Command(0, None, AllocateProducerIds(count))))
    differing = other.digester.advance()
    assert (differing.index, differing.digest != first.digest) == (DIGEST_EVERY, True)


def test_a_large_image_is_hashed_after_its_command_in_several_steps():
    partitions = (Partition((A, B, C), (A, B, C), (), None, A, 0, 0),) * 1_000
    topics = {f"t{n}": Topic(f"t{n}", f"{n:022}", partitions, {}) for n in range(50)}
    machine = MetadataStateMachine(MetadataImage(index=DIGEST_EVERY - 1, topics=topics))
    with counted_calls() as calls:
        machine.apply(DIGEST_EVERY, 1, encode_command(Command(0, None, AllocateProducerIds(1))))
    due = machine.image
    machine.apply(DIGEST_EVERY + 1, 1, encode_command(Command(0, None, AllocateProducerIds(1))))
    assert not calls["_canonical"]
    found = [machine.digester.advance() for _ in range(10)]
    assert found[:2] == [None, None]
    assert found[-1] == ImageDigest(DIGEST_EVERY, due.digest())
