"""The intended differences from Apache Kafka. Each has a sentence in kafka.md of the reference or the internals."""

from .pair import errors_in

ILLEGAL_GENERATION, UNKNOWN_MEMBER_ID, GROUP_ID_NOT_FOUND = 22, 25, 69
UNKNOWN_SERVER_ERROR, INVALID_CONFIG, UNSUPPORTED_COMPRESSION_TYPE, INVALID_RECORD = -1, 40, 76, 87
MALFORMED = {
    "a key length of -2",
    "a record length too small",
    "a record length too large",
    "equal offset deltas",
    "falling offset deltas",
    "offset deltas from 1",
    "a producer id without an epoch",
    "bytes after the batch",
    "two members of gzip",
}


def _malformed(kind, request, ottla, kafka):
    return kind in MALFORMED and ottla == (INVALID_RECORD, [])


def _named_cause(kind, request, ottla, kafka):
    return kafka == (UNKNOWN_SERVER_ERROR, []) and ottla in ((INVALID_RECORD, []), (UNSUPPORTED_COMPRESSION_TYPE, []))


def _before_1970(kind, request, ottla, kafka):
    return kind == "timestamps before 1970" and request["topic"] == "recompressed" and (ottla[0], kafka[0]) == (0, -1)


def _attributes(kind, request, ottla, kafka):
    def without_attributes(outcome):
        return outcome[:2], [(*batch[:2], batch[2] & 63, *batch[3:]) for batch in outcome[2]]

    is_stored = kind in ("a reserved bit", "the bit of the delete horizon") and ottla[0] == kafka[0] == 0
    return is_stored and without_attributes(ottla) == without_attributes(kafka)


def _header_name(kind, request, ottla, kafka):
    return kind == "a header name that is not UTF-8" and request["topic"] == "recompressed" and ottla[0] == kafka[0]


def _append_time_bit(kind, request, ottla, kafka):
    return kind == "the bit of log append time" and request["topic"] == "recompressed" and ottla[0] == kafka[0] == 0


def _duplicate(kind, request, ottla, kafka):
    return kind == "produce: retry" and ottla == kafka | {"log_append_time": None}


def _negative_limit(kind, request, ottla, kafka):
    return kind == "fetch with a negative limit" and ottla != UNKNOWN_SERVER_ERROR == kafka


def _search_after_deletion(kind, request, ottla, kafka):
    return kind == "search by time that Kafka misses"


def _stable_below_start(kind, request, ottla, kafka):
    if kind == "list offsets" and ottla | {"offset": None} == kafka | {"offset": None}:
        is_stable = request[2]["isolation_level"] == 1 and request[2]["topics"][0]["partitions"][0]["timestamp"] == -1
        return is_stable and 0 <= kafka["offset"] < ottla["offset"] == request[1]
    return kind == "fetch, last_stable_offset" and 0 <= kafka < ottla == request[1]


def _later_partition(kind, request, ottla, kafka):
    return kind == "batches of a later partition" and ottla[: len(kafka)] == kafka


def _missing_feature(kind, request, ottla, kafka):
    is_missing = kind == "topic setting" and request[0] in ("unclean.leader.election.enable", "remote.storage.enable")
    return is_missing and (ottla, kafka) == ([INVALID_CONFIG], [0]) and request[1].strip().lower() == "true"


def _small_segments(kind, request, ottla, kafka):
    is_accepted = (
        kind == "topic setting" and request[0] == "segment.bytes" and (ottla, kafka) == ([0], [INVALID_CONFIG])
    )
    return is_accepted and int(request[1]) < 1 << 20


def _group_without_offsets(kind, request, ottla, kafka):
    if kind == "delete in a group without offsets":
        return ottla == {"error_code": GROUP_ID_NOT_FOUND, "topics": []} and kafka["error_code"] == 0
    if kind != "commit to a group without offsets":
        return False
    no_group = GROUP_ID_NOT_FOUND if request[1] >= 9 else ILLEGAL_GENERATION
    errors = zip(errors_in(ottla), errors_in(kafka), strict=True)
    return {(ours, theirs) for ours, theirs in errors if ours != theirs} == {(no_group, UNKNOWN_MEMBER_ID)}


KNOWN = {
    "A group that never had members exists only while it has offsets.": _group_without_offsets,
    "`segment.bytes` may be below 1 MiB.": _small_segments,
    "`unclean.leader.election.enable` can only be `false`, and so can `remote.storage.enable`": _missing_feature,
    "A batch with wrong offset deltas or lengths, or with a producer id but no epoch, is refused": _malformed,
    "Where Kafka answers a bad batch with `UNKNOWN_SERVER_ERROR`, Ottla's error names the cause.": _named_cause,
    "It also recompresses records from before 1970, which Kafka refuses.": _before_1970,
    "Ottla keeps reserved attribute bits and the delete horizon bit, which Kafka clears": _attributes,
    "keeps the records' own timestamps if a producer has set the bit for log append time": _append_time_bit,
    "It leaves header names that are not UTF-8 as they are": _header_name,
    "After DeleteRecords, a search by time also finds records in later segments": _search_after_deletion,
    "The last stable offset is never below the log start offset.": _stable_below_start,
    "The response to a duplicate batch has a log append time only in topics with `LogAppendTime`.": _duplicate,
    "A negative byte limit counts as 0.": _negative_limit,
    "Every partition of a Fetch may return one batch above its own limit": _later_partition,
}


def is_known(difference):
    return any(explains(*difference) for explains in KNOWN.values())
