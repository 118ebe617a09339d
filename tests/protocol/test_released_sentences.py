"""The SDK and the commands of 0.5.0 recognize some sentences, so these must not change while that release is supported.

``protocol/legacy.py`` has what they look for. Each sentence must give there what its error states as facts.
"""

from pathlib import Path

import msgspec
import pytest

from ottla.broker.api.security import handlers
from ottla.broker.errors import missing_topic
from ottla.broker.http.authentication import NOT_LOGGED_IN, _tls_required
from ottla.broker.kafka.connection import WRONG_PORT_RESPONSE
from ottla.client.errors import error_for
from ottla.common.reasons import ErrorInfo, Reason
from ottla.log.errors import BatchTooLarge, StorageFull
from ottla.mirror import cuts, topics
from ottla.protocol import legacy
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.error_info import PROBLEM_HEADER, info_in_headers
from ottla.protocol.jobs import REASON_LOST
from ottla.protocol.mirror_state import MirrorState, Notice, decode_state, encode_state
from ottla.protocol.requests import ErrorResponse
from ottla.protocol.security.refusals import CERTIFICATE_REQUIRED, PERMISSION_REASONS, permission_refusal
from ottla.protocol.sites import NO_SITE
from ottla.protocol.transactions import TOPIC_DELETED
from ottla.protocol.trash import DELETION_DISABLED

ROOT = Path(__file__).parents[2]
SITES = [NO_SITE, msgspec.structs.replace(NO_SITE, role="deposed", term=2)]


def test_the_sentences_that_the_last_release_parses_are_unchanged() -> None:
    errors = [missing_topic("a.b"), BatchTooLarge(9, 8)]
    stated = [
        *(permission_refusal("User:a b", "read", "topic", "t", reason) for reason in PERMISSION_REASONS),
        permission_refusal("User:a", "alter", "cluster", ""),
        *((site.refusal, site.refusal_info) for site in SITES),
        *((str(error), error.info) for error in errors),
        (f"full; {StorageFull.ADVICE}", StorageFull.info),
        (f"full. {StorageFull.FILES_ADVICE}", StorageFull.info),
        (TOPIC_DELETED, ErrorInfo(Reason.TOPIC_DELETED)),
        (DELETION_DISABLED, ErrorInfo(Reason.DELETION_DISABLED)),
        (handlers.NO_SECRET, ErrorInfo(Reason.NO_SECRET)),
        (handlers.NO_TLS, ErrorInfo(Reason.TLS_UNAVAILABLE)),
        (handlers.NO_SUPER_USER, ErrorInfo(Reason.NO_SUPER_USER)),
        (NOT_LOGGED_IN, ErrorInfo(Reason.LOGIN_REQUIRED)),
        (CERTIFICATE_REQUIRED, ErrorInfo(Reason.CERTIFICATE_REQUIRED)),
    ]
    head = WRONG_PORT_RESPONSE.format(port=7080).partition("\r\n\r\n")[0].splitlines()[1:]
    for headers in (_tls_required().headers, dict(line.split(": ", 1) for line in head)):
        stated.append((headers[PROBLEM_HEADER], info_in_headers(headers)))
    assert [(text, legacy.info_of(text)) for text, _ in stated] == [tuple(each) for each in stated]
    assert {Reason.SWITCHING, Reason.NOT_PRIMARY, Reason.WRONG_PORT, Reason.TLS_REQUIRED} <= {
        it[1].reason for it in stated
    }

    for path, text in (  # these are built in place
        ("broker/replication/replica_manager.py", '} has no replica on this broker"'),
        ("broker/coordinator/transaction/shard.py", "the timeout is {request.timeout_ms} ms, not 1 to {"),
        ("log/batch/validation.py", 'f"timestamp {timestamp_ms} is too far in the future'),
        ("log/batch/validation.py", 'f"timestamp {timestamp_ms} is too far in the past'),
    ):
        assert text in (ROOT / path).read_text()
    assert REASON_LOST == "the reason was lost when the partition's leader changed"
    assert list(map(legacy.mirror_reason, (f"t {topics.DELETED}.", topics.PROMOTED_LATER, cuts.OPEN_TRANSACTION))) == [
        Reason.DELETED_IN_SOURCE,
        Reason.PROMOTED_LATER,
        Reason.OPEN_TRANSACTION,
    ]


def test_an_error_of_the_last_release_gets_its_reason_from_its_words() -> None:
    sent = msgspec.msgpack.encode(["error", ErrorCode.NOT_LEADER_OR_FOLLOWER, "t-0 has no replica on this broker", ""])
    response = msgspec.msgpack.decode(sent, type=ErrorResponse)
    assert error_for(response.error, response.message, response.info).reason is Reason.NO_REPLICA
    assert error_for(ErrorCode.NOT_LEADER_OR_FOLLOWER, "t-0 has a new leader").reason is None
    assert legacy.invalid_timestamps([(0, "it needs a key"), (2, "timestamp 5 is too old")]).facts == {"records": [2]}


@pytest.mark.parametrize(("sent", "reason"), [("no_replica", Reason.NO_REPLICA), ("of_a_later_release", None)])
def test_a_stated_reason_counts_whatever_the_words_are(sent: str, reason: Reason | None) -> None:
    stated = ErrorResponse(ErrorCode.KAFKA_STORAGE_ERROR, "free some space", info=ErrorInfo(sent, {"n": [1.5]}))
    response = msgspec.msgpack.decode(msgspec.msgpack.encode(stated), type=ErrorResponse)
    error = error_for(response.error, response.message, response.info)
    assert (error.reason, error.facts) == (reason, {"n": [1.5]})


def test_a_mirror_state_of_the_last_release_gets_its_reasons_at_loading() -> None:
    problems = ("t is not in the source any more.", "t is not in the source any more, or not selected.")
    stored = {"name": "m", "problem": "(t-0 has an open transaction)", "notices": [{"problem": it} for it in problems]}
    state = decode_state(msgspec.msgpack.encode(stored))
    assert [state.problem_reason, *(each.reason for each in state.notices)] == [
        "open_transaction",
        "deleted_in_source",
        "",
    ]
    stated = MirrorState("m", notices=(Notice("any words", reason=Reason.PROMOTED_LATER),))
    assert decode_state(encode_state(stated)) == stated
