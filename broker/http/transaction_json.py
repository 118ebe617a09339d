"""The records of a transaction, in the body of a request."""

from itertools import islice
from typing import Annotated, NamedTuple

import msgspec

from ottla.client.errors import OttlaError
from ottla.protocol.group_fields import INTERNAL_TOPICS
from ottla.protocol.json_fields import plain_words
from ottla.protocol.json_text import documents
from ottla.protocol.text_files import read_text
from ottla.raft.metadata.topic_rules import why_illegal_name

from .record_json import RECORDS_MAX, Outgoing, RecordBody, outgoing


class TransactionBody(msgspec.Struct, forbid_unknown_fields=True):
    """The body of a request. Each record must have a topic."""

    records: Annotated[list[RecordBody], msgspec.Meta(min_length=1, max_length=RECORDS_MAX)]


class TopicRecord(NamedTuple):
    """A record with its topic. ``place`` is where the body has it, for messages."""

    place: str
    topic: str
    record: Outgoing


def read_transaction(body: bytes) -> list[TopicRecord]:
    """Read all records. Raises ValueError, which names the place of the first mistake."""
    found = list(islice(documents(read_text(body)), 2))
    if len(found) != 1:
        raise ValueError("it must be one object")
    try:
        records = msgspec.json.decode(found[0].text, type=TransactionBody).records
    except (msgspec.MsgspecError, RecursionError) as error:
        raise ValueError(plain_words(error)) from error
    return [_placed(f"records[{number}]", record) for number, record in enumerate(records)]


def _placed(place: str, body: RecordBody) -> TopicRecord:
    why = "topic is missing" if body.topic is None else why_illegal_name(body.topic)
    if body.topic in INTERNAL_TOPICS:
        why = f"{body.topic} is an internal topic"
    if why is not None or body.topic is None:
        raise ValueError(f"{place}: {why}")
    try:
        return TopicRecord(place, body.topic, outgoing(body, f"{place}: "))
    except OttlaError as error:  # of its timestamp
        raise ValueError(str(error.args[0])) from error
