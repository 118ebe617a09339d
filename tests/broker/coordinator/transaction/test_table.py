"""The decisions about a transactional id, cell by cell of the table in Kafka's protocol."""

from collections.abc import Callable

import pytest

from ottla.broker.coordinator.transaction import shard
from ottla.broker.coordinator.transaction.records import EPOCH_MAX, TransactionMetadata, TransactionState
from ottla.broker.coordinator.transaction.shard import ProducerIdentity, Transition
from ottla.broker.errors import ApiError
from ottla.log.model import ProducerId, TopicPartition
from ottla.protocol.error_codes import ErrorCode

P, N, OTHER = ProducerId(7), ProducerId(8), ProducerId(9)
A, B = TopicPartition("t", 0), TopicPartition("t", 1)
NOW = 5_000
EMPTY, ONGOING, PREPARE_COMMIT, PREPARE_ABORT, COMMITTED, ABORTED = TransactionState
CT, PF, PM = ErrorCode.CONCURRENT_TRANSACTIONS, ErrorCode.PRODUCER_FENCED, ErrorCode.INVALID_PRODUCER_ID_MAPPING
IT, TA = ErrorCode.INVALID_TXN_STATE, ErrorCode.TRANSACTION_ABORTABLE


def at(state: TransactionState, epoch: int = 3, **fields: object) -> TransactionMetadata:
    partitions = frozenset({A}) if state in (ONGOING, PREPARE_COMMIT, PREPARE_ABORT) else frozenset()
    return TransactionMetadata(P, epoch, 60_000, state, partitions, 1_000, 900)._replace(**fields)


def outcome(decide: Callable[[], Transition]) -> object:
    """Return the error, or the next state with its epoch and the identity in the answer."""
    try:
        step = decide()
    except ApiError as declined:
        return declined.error
    changed = None if step.transaction is None else (step.transaction.state, step.transaction.epoch)
    return changed, None if step.identity is None else tuple(step.identity)


def init(state: TransactionState | None, epoch: int | None = None) -> object:
    known = None if state is None else at(state)
    return outcome(lambda: shard.init(known, None if epoch is None else ProducerIdentity(P, epoch), 60_000, N, NOW))


@pytest.mark.parametrize(
    ("state", "taken_over", "by_the_present", "by_one_before"),
    [
        (None, ((EMPTY, 0), (N, 0)), ((EMPTY, 0), (N, 0)), ((EMPTY, 0), (N, 0))),
        (EMPTY, ((EMPTY, 4), (P, 4)), ((EMPTY, 4), (P, 4)), PF),
        (ONGOING, ((PREPARE_ABORT, 4), None), ((PREPARE_ABORT, 4), None), PF),
        (PREPARE_COMMIT, CT, CT, CT),
        (PREPARE_ABORT, CT, CT, CT),
        (COMMITTED, ((EMPTY, 4), (P, 4)), ((EMPTY, 4), (P, 4)), PF),
        (ABORTED, ((EMPTY, 4), (P, 4)), ((EMPTY, 4), (P, 4)), PF),
    ],
)
def test_init(
    state: TransactionState | None, taken_over: object, by_the_present: object, by_one_before: object
) -> None:
    assert init(state) == taken_over
    assert init(state, 3) == by_the_present
    assert init(state, 2) == by_one_before


def test_a_lost_response_is_repeated() -> None:
    raised = shard.init(at(EMPTY), ProducerIdentity(P, 3), 60_000, N, NOW).transaction
    assert outcome(lambda: shard.init(raised, ProducerIdentity(P, 3), 60_000, N, NOW)) == (None, (P, 4))
    aborting = shard.init(at(ONGOING), ProducerIdentity(P, 3), 60_000, N, NOW).transaction
    assert aborting is not None
    done = shard.completed(aborting, NOW)
    assert outcome(lambda: shard.init(done, ProducerIdentity(P, 3), 60_000, N, NOW)) == (None, (P, 4))


@pytest.mark.parametrize(
    ("state", "wanted"),
    [
        (None, PM),
        (EMPTY, ((ONGOING, 3), (P, 3))),
        (ONGOING, ((ONGOING, 3), (P, 3))),
        (PREPARE_COMMIT, CT),
        (PREPARE_ABORT, CT),
        (COMMITTED, ((ONGOING, 3), (P, 3))),
        (ABORTED, ((ONGOING, 3), (P, 3))),
    ],
)
@pytest.mark.parametrize("version", [0, 2])
def test_add(state: TransactionState | None, wanted: object, version: int) -> None:
    known = None if state is None else at(state)
    assert outcome(lambda: shard.add(known, ProducerIdentity(P, 3), [B], version, NOW)) == wanted


def test_what_add_keeps() -> None:
    begun = shard.add(at(COMMITTED), ProducerIdentity(P, 3), [B], 2, NOW).transaction
    assert begun is not None
    assert (begun.partitions, begun.started_ms, begun.version) == ({B}, NOW, 2)
    more = shard.add(begun, ProducerIdentity(P, 3), [A], 2, NOW + 9).transaction
    assert more is not None
    assert (more.partitions, more.started_ms) == ({A, B}, NOW)
    assert shard.add(more, ProducerIdentity(P, 3), [A, B], 2, NOW).transaction == more


def test_identities_of_others() -> None:
    for asker, error in ((ProducerIdentity(P, 2), PF), (ProducerIdentity(P, 4), PF), (ProducerIdentity(OTHER, 3), PM)):
        assert outcome(lambda asker=asker: shard.add(at(ONGOING), asker, [B], 0, NOW)) == error
        assert (
            outcome(lambda asker=asker: shard.end(at(ONGOING), asker, commits=True, version=0, new_id=N, now_ms=NOW))
            == error
        )


def test_missing() -> None:
    assert shard.missing_partitions(at(ONGOING), ProducerIdentity(P, 3), [A, B]) == [B]
    assert shard.missing_partitions(at(EMPTY), ProducerIdentity(P, 3), [A]) == [A]
    for state in (PREPARE_COMMIT, PREPARE_ABORT):
        with pytest.raises(ApiError, match="has not ended"):
            shard.missing_partitions(at(state), ProducerIdentity(P, 3), [A])


OK = (None, (P, 3))


def written_again(state: TransactionState) -> object:
    """Return the answer that a coordinator gives only if it can still commit a record."""
    return ((state, 3), (P, 3))


ENDS = {
    # state: commit and abort of old clients; of new ones; of new ones that ask again
    None: (PM, PM, PM, PM, PM, PM),
    EMPTY: (IT, written_again(EMPTY), IT, ((PREPARE_ABORT, 4), (P, 4)), PF, PF),
    ONGOING: (
        ((PREPARE_COMMIT, 3), (P, 3)),
        ((PREPARE_ABORT, 3), (P, 3)),
        ((PREPARE_COMMIT, 4), (P, 4)),
        ((PREPARE_ABORT, 4), (P, 4)),
        PF,
        PF,
    ),
    PREPARE_COMMIT: (CT, CT, CT, CT, OK, IT),
    PREPARE_ABORT: (CT, CT, CT, CT, TA, OK),
    COMMITTED: (written_again(COMMITTED), IT, IT, ((PREPARE_ABORT, 4), (P, 4)), OK, IT),
    ABORTED: (IT, written_again(ABORTED), IT, ((PREPARE_ABORT, 4), (P, 4)), TA, OK),
}


@pytest.mark.parametrize("state", ENDS)
def test_end(state: TransactionState | None) -> None:
    known = None if state is None else at(state, version=2)
    asked = [(3, version, commits) for version in (0, 2) for commits in (True, False)] + [(2, 2, True), (2, 2, False)]
    for wanted, (epoch, version, commits) in zip(ENDS[state], asked, strict=True):
        found = outcome(
            lambda epoch=epoch, version=version, commits=commits: shard.end(
                known, ProducerIdentity(P, epoch), commits=commits, version=version, new_id=N, now_ms=NOW
            )
        )
        assert found == wanted, (epoch, version, commits)


@pytest.mark.parametrize("state", TransactionState)
@pytest.mark.parametrize("commits", [True, False])
def test_a_producer_that_an_old_client_has_replaced_is_fenced(state: TransactionState, commits: bool) -> None:
    """The end of an old client's transaction does not raise the epoch.

    So the one before belongs to another producer.
    """
    before = ProducerIdentity(P, 2)
    ended = outcome(lambda: shard.end(at(state), before, commits=commits, version=2, new_id=N, now_ms=NOW))
    assert ended == PF


@pytest.mark.parametrize("commits", [True, False])
def test_a_producer_whose_epochs_are_used_up_continues_with_a_new_id(commits: bool) -> None:
    last = ProducerIdentity(P, EPOCH_MAX)
    step = shard.end(at(ONGOING, EPOCH_MAX), last, commits=commits, version=2, new_id=N, now_ms=NOW)
    assert step.identity == (N, 0)
    assert step.transaction is not None
    assert (step.transaction.producer_id, step.transaction.epoch) == (P, EPOCH_MAX + 1)
    assert outcome(lambda: shard.add(step.transaction, ProducerIdentity(N, 0), [A], 2, NOW)) == CT
    done = shard.completed(step.transaction, NOW)
    for known in (step.transaction, done):
        again = shard.end(known, last, commits=commits, version=2, new_id=OTHER, now_ms=NOW)
        assert again == Transition(None, ProducerIdentity(N, 0))
    assert shard.identity_of(done) == (N, 0)
    assert shard.init(at(EMPTY, EPOCH_MAX), last, 60_000, N, NOW).identity == (N, 0)


def test_a_producer_that_timed_out_gets_an_error_and_continues() -> None:
    done = shard.completed(shard.aborted(at(ONGOING), N, NOW), NOW)
    old = ProducerIdentity(P, 3)
    assert outcome(lambda: shard.end(done, old, commits=True, version=2, new_id=N, now_ms=NOW)) == TA
    assert outcome(lambda: shard.end(done, old, commits=False, version=2, new_id=N, now_ms=NOW)) == (None, (P, 4))
    assert outcome(lambda: shard.end(done, old, commits=True, version=0, new_id=N, now_ms=NOW)) == PF
