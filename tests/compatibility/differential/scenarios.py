"""Generators of requests. Each takes a Pair, whose random numbers decide everything but the time."""

import time

from ottla.broker.kafka.versions import ApiKey
from tests.helpers.polling import wait_until

from .batches import CODECS, CONTROL, DELETE_HORIZON, LOG_APPEND_TIME, TRANSACTIONAL, ZSTD, Batch, Record, decode
from .odd_batches import DAY_MS, ODDITIES
from .pair import CLOSED, creation, errors_in

EVERYTHING = 1 << 20
SEGMENT_MS = 10_001
"""No two records are exactly so far apart. Kafka would roll a segment a millisecond later than Ottla."""

# --- requests ---------------------------------------------------------------------------------------------------------


def produce_request(topic, data, partition=0, *, acks=-1, transactional_id=None):
    topics = [{"name": topic, "partition_data": [{"index": partition, "records": data}]}]
    return {"transactional_id": transactional_id, "acks": acks, "timeout": 30_000, "topic_data": topics}


def fetch_request(topic, *partitions, **fields):
    wanted = [{"partition": 0, "partition_max_bytes": EVERYTHING, **each} for each in partitions]
    topics = [{"topic": topic, "topic_id": topic, "partitions": wanted}]
    return {
        "max_wait": 0,
        "min_bytes": 0,
        "max_bytes": EVERYTHING,
        "topics": topics,
        "forgotten_topics_data": [],
        **fields,
    }


def offsets_request(topic, timestamp, isolation=0, **fields):
    topics = [{"name": topic, "partitions": [{"partition_index": 0, "timestamp": timestamp, **fields}]}]
    return {"replica_id": -1, "isolation_level": isolation, "topics": topics, "timeout": 30_000}


def random_batch(rng, start_ms, *, codecs=CODECS, fewest=1, keys=1000):
    def record():
        headers = tuple((rng.choice((b"h", b"", "é".encode())), rng.choice((None, b"", b"x"))) for _ in range(2))
        value = rng.choice((None, b"", rng.randbytes(rng.choice((1, 20, 200)))))
        return Record(
            start_ms + rng.randrange(0, 1000, 2), b"%d" % rng.randrange(keys), value, headers[: rng.randrange(3)]
        )

    records = [record() for _ in range(rng.choice((fewest, 3, 5, 70)))]
    return Batch(records, rng.choice(codecs), raw_snappy=rng.random() < 0.5)


# --- views of responses -----------------------------------------------------------------------------------------------


def produced(broker, response):
    return response["responses"][0]["partition_responses"][0]


def stored(broker, data, start=0):
    """Return the batches, with offsets from ``start``, names for producers, and without the broker's own times."""
    found = []
    for batch in decode(data or b""):
        is_stamped = batch.attributes & (LOG_APPEND_TIME | CONTROL)
        records = batch.records
        if not isinstance(records, str):  # a marker's value has the coordinator's epoch
            records = [
                (offset - start, None if is_stamped else time_ms, rest[:5] if batch.attributes & CONTROL else rest)
                for offset, time_ms, rest in records
            ]
        producer = broker.producer_name(batch.producer[0]), *batch.producer[1:]
        max_ms = None if is_stamped else batch.max_timestamp
        found.append(
            (batch.base_offset - start, batch.last_offset - start, batch.attributes, max_ms, producer, records)
        )
    return found


def fetched(broker, response):
    for topic in response["responses"]:
        for partition in topic["partitions"]:
            partition["records"] = stored(broker, partition["records"])
            for aborted in partition["aborted_transactions"] or ():
                aborted["producer_id"] = broker.producer_name(aborted["producer_id"])
    return response


def compare_fetch(pair, kind, version, request, log_start=0):
    """Compare the fields of a Fetch one by one, so that a known difference of one hides no other."""
    responses = [broker.ask_when_ready(ApiKey.FETCH, version, request) for broker in pair.brokers]
    context = (version, log_start, request)
    if CLOSED in responses:
        return pair.compare(kind, context, *responses)
    ours, theirs = map(fetched, pair.brokers, responses)
    pair.compare("fetch session", context, bool(ours.get("session_id")), bool(theirs.get("session_id")))
    found = [_partitions_of(response) for response in (ours, theirs)]
    pair.compare(
        kind, context, (ours.get("error_code"), sorted(found[0])), (theirs.get("error_code"), sorted(found[1]))
    )
    wanted = request["topics"][0]["partitions"]
    for number, asked in enumerate(wanted):
        our, their = (each.get(asked["partition"]) for each in found)
        if our is None or their is None:
            continue
        if min(request["max_bytes"], *(each["partition_max_bytes"] for each in wanted)) < 0:
            if their["error_code"] == -1:
                pair.compare("fetch with a negative limit", context, our["error_code"], their["error_code"])
            if their["error_code"] == -1 or number:
                continue
        if number and our["records"] != their["records"]:
            pair.compare("batches of a later partition", context, our["records"], their["records"])
            our["records"] = their["records"] = our["aborted_transactions"] = their["aborted_transactions"] = None
        for name in our:
            pair.compare(f"{kind}, {name}", context, our[name], their[name])
    return None


def _partitions_of(response):
    found = {each["partition_index"]: each for topic in response["responses"] for each in topic["partitions"]}
    for each in found.values():
        if not each["records"]:
            each["aborted_transactions"] = None  # null or empty
        elif each["aborted_transactions"]:  # Kafka also names those that begin after the response's last batch
            last = each["records"][-1][1]
            named = [tuple(one.values()) for one in each["aborted_transactions"] if one["first_offset"] <= last]
            each["aborted_transactions"] = sorted(named)
    return found


# --- scenarios --------------------------------------------------------------------------------------------------------


def odd_batches(pair):
    """Every odd batch, in topics of every kind. What is stored is read back."""
    rng = pair.rng
    topics = {
        "plain": pair.topic(),
        "compacted": pair.topic(cleanup_policy="compact", min_compaction_lag_ms=1000 * DAY_MS),
        "LogAppendTime": pair.topic(message_timestamp_type="LogAppendTime"),
        "recompressed": pair.topic(compression_type=rng.choice(("uncompressed", "gzip", "snappy", "lz4", "zstd"))),
        "no old records": pair.topic(message_timestamp_before_max_ms=DAY_MS),
    }
    for name, change in ODDITIES.items():
        for kind, topic in topics.items():
            version = pair.version(ApiKey.PRODUCE)
            batch = random_batch(rng, int(time.time() * 1000), fewest=3)
            change(rng, batch)
            version = max(version, 7) if batch.codec == ZSTD and name != "plain" else version
            request = produce_request(topic, batch.encode(), acks=rng.choice((1, -1)))
            outcomes = [_outcome(broker, version, topic, request) for broker in pair.brokers]
            pair.compare(name, {"topic": kind, "version": version, "codec": batch.codec}, *outcomes)


def _outcome(broker, version, topic, request):
    response = broker.ask_when_ready(ApiKey.PRODUCE, version, request)
    if response is CLOSED:
        return CLOSED
    result = produced(broker, response)
    if result["error_code"]:
        return result["error_code"], [each["batch_index"] for each in result.get("record_errors", ())]
    start = result["base_offset"]
    response = broker.ask(ApiKey.FETCH, 12, fetch_request(topic, {"fetch_offset": start}))
    return 0, result["log_append_time"], stored(broker, response["responses"][0]["partitions"][0]["records"], start)


def odd_produce_requests(pair):
    """Valid batches in odd requests, and the sequences and epochs of idempotent producers."""
    rng, topic = pair.rng, pair.topic(2, max_message_bytes=20_000)
    now_ms = int(time.time() * 1000)
    for _ in range(30):
        batch, version = random_batch(rng, now_ms), pair.version(ApiKey.PRODUCE)
        request = {"topic": topic, "partition": rng.randrange(2), "acks": rng.choice((-1, 1))}
        if rng.random() < 0.2:
            batch.records[0].value = rng.randbytes(25_000)
        elif batch.codec != ZSTD:  # one error at most
            odd = ("topic", "missing"), ("topic", "no spaces"), ("partition", 2), ("partition", -1), ("acks", 2)
            request.update(rng.sample(odd, rng.randrange(2)))
        pair.both("produce", ApiKey.PRODUCE, version, produce_request(data=batch.encode(), **request), produced)
    producer, epoch, sequence, sent = pair.producer(), 0, 0, []
    for _ in range(40):
        step = (
            rng.choice(("next",) * 5 + ("retry", "gap", "new epoch", "new epoch, not 0", "old epoch"))
            if sent
            else "next"
        )
        batch = random_batch(rng, now_ms, codecs=range(ZSTD))
        attempt = {
            "next": (batch, epoch, sequence),
            "retry": rng.choice(sent[-7:] or [None]),
            "gap": (batch, epoch, sequence + 1),
            "new epoch": (batch, epoch + 1, 0),
            "new epoch, not 0": (batch, epoch + 1, 3),
            "old epoch": (batch, max(0, epoch - 1), sequence),
        }[step]

        def request(broker, attempt=attempt):
            batch, epoch, sequence = attempt
            data = batch.encode(producer_id=broker.producers[producer][0], producer_epoch=epoch, base_sequence=sequence)
            return produce_request(topic, data)

        _, result = pair.both(f"produce: {step}", ApiKey.PRODUCE, pair.version(ApiKey.PRODUCE), request, produced)
        if step != "retry" and not result["error_code"]:
            epoch, sequence = attempt[1], attempt[2] + len(batch.records)
            sent.append(attempt)


class Transactions:
    """Producers that write to one topic, and commit or abort."""

    def __init__(self, pair, topic, count):
        self._pair, self._topic = pair, topic
        self._sequences = {pair.producer(transactional=True): 0 for _ in range(count)}
        self.open = set()

    def write(self, batch):
        pair = self._pair
        name = pair.rng.choice(list(self._sequences))
        if name not in self.open:
            self.open.add(name)

            def adding(broker):
                fields = self._session(broker, name) | {"topics": [{"name": self._topic, "partitions": [0]}]}
                return {f"v3_and_below_{key}": value for key, value in fields.items()}

            pair.both(
                "add partitions", ApiKey.ADD_PARTITIONS_TO_TXN, pair.version(ApiKey.ADD_PARTITIONS_TO_TXN), adding
            )
        batch.attributes |= TRANSACTIONAL

        def request(broker):
            producer_id, epoch = broker.producers[name]
            data = batch.encode(producer_id=producer_id, producer_epoch=epoch, base_sequence=self._sequences[name])
            return produce_request(self._topic, data, transactional_id=name)

        pair.both("produce in a transaction", ApiKey.PRODUCE, pair.rng.randint(7, 11), request, produced)
        self._sequences[name] += len(batch.records)

    def end_one(self):
        pair = self._pair
        name, commits = pair.rng.choice(sorted(self.open)), pair.rng.random() < 0.5
        self.open.remove(name)
        ends = [end_of(broker, self._topic) for broker in pair.brokers]
        request = lambda broker: self._session(broker, name) | {"committed": commits}  # noqa: E731
        pair.both("end transaction", ApiKey.END_TXN, pair.rng.randint(0, 4), request)
        for broker, end in zip(pair.brokers, ends, strict=True):  # the marker is written after the response
            wait_until(lambda broker=broker: end_of(broker, self._topic), accept=end.__lt__)

    def _session(self, broker, name):
        return dict(zip(("producer_id", "producer_epoch"), broker.producers[name], strict=True), transactional_id=name)


def end_of(broker, topic):
    return broker.ask(ApiKey.LIST_OFFSETS, 2, offsets_request(topic, -1))["topics"][0]["partitions"][0]["offset"]


def fill(pair, topic, start_ms, *, transactions, keys=1000):
    """Write a log of several segments, whose timestamps mostly rise. Returns its times, and its transactions."""
    rng, times = pair.rng, []
    writers = Transactions(pair, topic, 3) if transactions else None
    for number in range(40):
        batch = random_batch(rng, start_ms + 2000 * number - rng.choice((0, 0, 5000)), codecs=range(ZSTD), keys=keys)
        times += [record.timestamp for record in batch.records]
        if writers is not None and rng.random() < 0.6:
            writers.write(batch)
            if rng.random() < 0.5:
                writers.end_one()
            continue
        ODDITIES[rng.choice(("plain", "largest timestamp unset", "largest timestamp of the last record"))](rng, batch)
        pair.both(
            "produce", ApiKey.PRODUCE, pair.version(ApiKey.PRODUCE), produce_request(topic, batch.encode()), produced
        )
    return times, writers


def reads(pair, *, transactions=False):
    """Fetch and ListOffsets in a log of several segments, before and after its first records are deleted."""
    rng, topic = pair.rng, pair.topic(2, segment_ms=SEGMENT_MS)
    # The records are later than all markers, whose times differ between the brokers.
    times, _ = fill(pair, topic, int(time.time() * 1000) + 1_800_000, transactions=transactions)
    for _ in range(3):
        request = produce_request(topic, random_batch(rng, times[0], codecs=range(ZSTD)).encode(), 1)
        pair.both("produce", ApiKey.PRODUCE, 7, request, produced)
    end = end_of(pair.kafka, topic)
    start = 0
    for _ in range(2):
        for _ in range(120):
            _fetch(pair, topic, start, end)
            timestamp = rng.choice((rng.choice(times) + rng.randint(-1, 1),) * 4 + (-1, -2, -3, -4, -5, -9, 0, 2**62))
            request = offsets_request(
                rng.choice((topic,) * 30 + ("missing",)),
                timestamp,
                rng.randrange(2),
                partition_index=rng.choice((0,) * 20 + (1, 2, -1)),
                current_leader_epoch=rng.choice((-1,) * 10 + (0, 1)),
            )
            _list_offsets(pair, topic, start, request)
        start = max(start, offset := rng.randrange(end // 2))
        trim = [{"name": topic, "partitions": [{"partition_index": 0, "offset": offset}]}]
        pair.both("delete records", ApiKey.DELETE_RECORDS, 2, {"topics": trim, "timeout": 30_000})


def _list_offsets(pair, topic, start, request):
    """Compare ListOffsets. If Kafka's search finds nothing in a log that begins at ``start``, its records decide."""
    version, asked = pair.version(ApiKey.LIST_OFFSETS), request["topics"][0]["partitions"][0]
    responses = (broker.ask_when_ready(ApiKey.LIST_OFFSETS, version, request) for broker in pair.brokers)
    ours, theirs = (response["topics"][0]["partitions"][0] for response in responses)
    if start and asked["timestamp"] >= 0 and theirs["offset"] < 0 <= ours["offset"]:
        pair.compare("search by time that Kafka misses", request, ours, theirs)
        records = _records(pair.kafka, 12, topic, start, EVERYTHING)
        first = next((each[:2] for each in records if (each[1] or 0) >= asked["timestamp"]), None)
        is_marker = ours["timestamp"] < time.time() * 1000
        ours, theirs = (ours["offset"], None if is_marker else ours["timestamp"]), first
    elif 0 < theirs["timestamp"] < time.time() * 1000:
        ours["timestamp"] = theirs["timestamp"] = "a marker's time"
    pair.compare("list offsets", (version, start, request), ours, theirs)


def _fetch(pair, topic, start, end):
    rng = pair.rng
    first = {
        "partition": rng.choice((0,) * 30 + (2, -1)),
        "fetch_offset": rng.choice((rng.randrange(end),) * 10 + (0, end, end + 1, -1, -2)),
        "partition_max_bytes": rng.choice((EVERYTHING,) * 4 + (-1, 0, 1, 100, 3000)),
        "current_leader_epoch": rng.choice((-1,) * 10 + (0, 0, 1)),
        "last_fetched_epoch": rng.choice((-1,) * 10 + (0, 0, 1)),
    }
    second = {"partition": 1, "fetch_offset": 0, "partition_max_bytes": rng.choice((EVERYTHING, 0, 100))}
    session, epoch = rng.choice(((0, -1),) * 15 + ((0, 0), (-1, -1), (7, 0), (7, -1), (7, 3), (0, 3), (0, -2)))
    request = fetch_request(
        rng.choice((topic,) * 30 + ("missing",)),
        *([first, second] if rng.random() < 0.2 else [first]),
        isolation_level=rng.randrange(2),
        max_bytes=rng.choice((EVERYTHING,) * 5 + (-1, 0, 1, 3000)),
        min_bytes=rng.choice((0, 1, -1, EVERYTHING)),
        max_wait=rng.choice((0, 0, 1, -1)),
        session_id=session,
        session_epoch=epoch,
    )
    compare_fetch(pair, "fetch", pair.version(ApiKey.FETCH), request, start)


def transactional_reads(pair):
    """The same in a log with committed, aborted and open transactions."""
    reads(pair, transactions=True)


def fetches_that_need_no_wait(pair):
    """``min_bytes`` counts the bytes that are available. A broker that waits here lets the connection time out."""
    rng, topic, start_ms = pair.rng, pair.topic(segment_ms=SEGMENT_MS), int(time.time() * 1000) - 600_000
    for number in range(12):  # a closed segment with two batches, and the active one with ten
        record = Record(start_ms + (number >= 2) * 2 * SEGMENT_MS, value=rng.randbytes(1000))
        pair.both("produce", ApiKey.PRODUCE, 7, produce_request(topic, Batch([record]).encode()), produced)
    for _ in range(20):
        limit = rng.randint(1500, 5000)
        offset, min_bytes, limits = rng.choice(
            (
                (rng.randrange(2), EVERYTHING, (EVERYTHING, EVERYTHING)),
                (rng.randint(2, 6), limit, (limit, EVERYTHING)),
                (rng.randint(2, 6), limit, (EVERYTHING, limit)),
                (rng.randint(2, 6), EVERYTHING, (EVERYTHING, limit)),
            )
        )
        wanted = {"fetch_offset": offset, "partition_max_bytes": limits[0]}
        request = fetch_request(topic, wanted, max_wait=600_000, min_bytes=min_bytes, max_bytes=limits[1])
        compare_fetch(pair, "fetch", pair.version(ApiKey.FETCH), request)


def compacted_reads(pair, *, transactions=False):
    """After compaction, a Fetch at each offset begins with the same record, and the whole log has the same ones."""
    rng, topic, now_ms = pair.rng, pair.topic(segment_ms=SEGMENT_MS), int(time.time() * 1000)
    times, writers = fill(pair, topic, now_ms - 600_000, transactions=transactions, keys=rng.choice((5, 60)))
    while writers is not None and writers.open:
        writers.end_one()
    # A key twice in the last closed segment: when the first is gone, all segments are compacted.
    for time_ms in now_ms + 600_000, now_ms + 600_000, now_ms + 1_200_000:
        request = produce_request(topic, Batch([Record(time_ms, b"last")]).encode())
        pair.both("produce", ApiKey.PRODUCE, 7, request, produced)
    end = end_of(pair.kafka, topic)
    alter(pair, topic, {"cleanup.policy": "compact", "min.cleanable.dirty.ratio": "0"})
    for broker in pair.brokers:
        wait_until(
            lambda broker=broker: _first_record(broker, 12, topic, end - 3, 0), accept=lambda found: found[0] > end - 3
        )
    for offset in sorted(rng.sample(range(end), min(end, 150))):
        version, limit = pair.version(ApiKey.FETCH), rng.choice((1, EVERYTHING))
        found = [_first_record(broker, version, topic, offset, limit) for broker in pair.brokers]
        pair.compare("first record after compaction", (version, offset, limit), *found)
        pair.compare("empty batches", offset, _empty_batches(pair.ottla, version, topic, offset), [])
        if not transactions:  # markers have the time of their broker
            request = offsets_request(topic, rng.choice(times))
            pair.both("list offsets", ApiKey.LIST_OFFSETS, pair.version(ApiKey.LIST_OFFSETS), request)
    pair.compare(
        "records after compaction", topic, *[list(_records(broker, 12, topic, 0, 1000)) for broker in pair.brokers]
    )


def compacted_transactional_reads(pair):
    compacted_reads(pair, transactions=True)


def _batches(broker, version, topic, offset, limit):
    request = fetch_request(topic, {"fetch_offset": offset, "partition_max_bytes": limit})
    return stored(broker, broker.ask(ApiKey.FETCH, version, request)["responses"][0]["partitions"][0]["records"])


def _records(broker, version, topic, offset, limit):
    while batches := _batches(broker, version, topic, offset, limit):
        for _, _, attributes, _, _, records in batches:
            yield from ((*record, attributes & ~DELETE_HORIZON) for record in records if record[0] >= offset)
        offset = batches[-1][1] + 1


def _first_record(broker, version, topic, offset, limit):
    return next(_records(broker, version, topic, offset, limit))


def _empty_batches(broker, version, topic, offset):
    return [batch for batch in _batches(broker, version, topic, offset, EVERYTHING) if not batch[-1]]


def commits(pair):
    """OffsetCommit, OffsetFetch and OffsetDelete of groups without members."""
    rng, topics, groups = pair.rng, [pair.topic(3), pair.topic(1)], [pair.group() for _ in range(3)]
    for _ in range(80):
        group, topic = rng.choice(groups), rng.choice(topics * 5 + ["missing"])
        indexes = rng.sample((0, 1, 2, 3, -1), rng.randint(0, 3))
        partitions = [
            {
                "partition_index": index,
                "committed_offset": rng.choice((0, 5, 2**63 - 1, -1, -2, -1001, -(2**63))),
                "committed_leader_epoch": rng.choice((-1, -1, 0, 9)),
                "committed_metadata": rng.choice((None, "", "", "ü", "x" * 4096, "x" * 4097, "ü" * 3000)),
            }
            for index in indexes
        ]
        generation, member = rng.choice(((-1, ""),) * 10 + ((1, "m"), (-1, "m"), (0, ""), (-2, "")))
        request = {
            "group_id": group,
            "generation_id_or_member_epoch": generation,
            "member_id": member,
            "topics": [{"name": topic, "topic_id": topic, "partitions": partitions}],
        }
        kind = "commit" if _has_offsets(pair.kafka, group) else "commit to a group without offsets"
        pair.both(kind, ApiKey.OFFSET_COMMIT, pair.version(ApiKey.OFFSET_COMMIT), request, _sorted)
        version = pair.version(ApiKey.OFFSET_FETCH)
        topic = rng.choice(topics * 5 + ["missing"])
        named = [{"name": topic, "topic_id": topic, "partition_indexes": rng.sample((0, 1, 2, 3, -1), 3)}]
        asked = {"group_id": group, "topics": None if version > 1 and rng.random() < 0.4 else named}
        request = {**asked, "groups": [asked], "require_stable": rng.random() < 0.5}
        pair.both("fetch offsets", ApiKey.OFFSET_FETCH, version, request, _sorted)
        if rng.random() < 0.1:
            named = [{"name": topic, "partitions": [{"partition_index": index} for index in indexes]}]
            kind = "delete offsets" if _has_offsets(pair.kafka, group) else "delete in a group without offsets"
            pair.both(kind, ApiKey.OFFSET_DELETE, 0, {"group_id": group, "topics": named}, _sorted)


def _has_offsets(broker, group):
    response = broker.ask_when_ready(ApiKey.OFFSET_FETCH, 2, {"group_id": group, "topics": None})
    return any(topic["partitions"] for topic in response["topics"])


def _sorted(broker, value):
    """Return the response with sorted lists, and without topics that have no partitions. Clients look them up."""
    if isinstance(value, dict):
        return {name: _sorted(broker, each) for name, each in value.items()}
    if isinstance(value, list):
        return sorted((_sorted(broker, each) for each in value if each.get("partitions") != []), key=repr)
    return value


NUMBERS = ("0", "1", "-1", "-2", "6", " 1000", "1000 ", "+5", "007", "1e3", "1.0", "1_000", "", "x", "2097152")
NUMBERS += ("2147483647", "2147483648", "9223372036854775807", "9223372036854775808")
SPELLINGS = {
    1: ("true", "false", "TRUE", " False ", "yes", "1", ""),
    2: ("gzip", "producer", " zstd", "GZIP", "none", "CreateTime", "LogAppendTime ", "logappendtime", ""),
    3: NUMBERS,
    5: NUMBERS,
    6: ("0", "1", "0.5", ".01", "1e-2", "5E-1", " 0.25", "+0.5", "1.", "0.5d", "1.5", "-0.1", "0,5", ""),
    7: ("", " ", "delete", "compact, delete", "delete,compact", "compact,compact", "compact,", "Compact", "*", "0:1"),
}
"""Values by the type that DescribeConfigs gives: boolean, string, int, long, double and list."""


def alter(pair, topic, configs, operation=0):
    entries = [{"name": name, "config_operation": operation, "value": value} for name, value in configs.items()]
    request = {"resources": [{"resource_type": 2, "resource_name": topic, "configs": entries}], "validate_only": False}
    version = pair.version(ApiKey.INCREMENTAL_ALTER_CONFIGS)
    return [list(errors_in(broker.ask(ApiKey.INCREMENTAL_ALTER_CONFIGS, version, request))) for broker in pair.brokers]


def _described(broker, version, topic, names):
    request = {"resources": [{"resource_type": 2, "resource_name": topic, "configuration_keys": names}]}
    is_known = lambda response: not any(errors_in(response))  # noqa: E731
    return broker.ask_until(ApiKey.DESCRIBE_CONFIGS, version, request, is_known)["results"][0]["configs"]


def topic_settings(pair):
    """Every topic setting of Kafka, with values in many spellings. What both accept is read back."""
    rng = pair.rng
    settings = sorted((each["name"], each["config_type"]) for each in _described(pair.kafka, 4, pair.topic(), None))
    for name, kind in settings:
        for value in SPELLINGS[kind]:
            topic, version, is_real = pair.name(), pair.version(ApiKey.CREATE_TOPICS), rng.random() < 0.1
            request = creation(topic, {name: value}) | {"validate_only": not is_real}
            errors = [
                list(errors_in(broker.ask(ApiKey.CREATE_TOPICS, version, request)))[:1] for broker in pair.brokers
            ]
            pair.compare("topic setting", (name, value), *errors)
            if is_real and errors == [[0], [0]]:
                version = pair.version(ApiKey.DESCRIBE_CONFIGS)
                found = [_described(broker, version, topic, [name]) for broker in pair.brokers]
                pair.compare("described setting", (name, value), *found)
    for _ in range(30):
        (name, kind), operation = rng.choice(settings), rng.choice((0, 0, 0, 1, 2, 3))
        value = rng.choice((*SPELLINGS[kind], None))
        pair.compare("topic setting", (name, value, operation), *alter(pair, pair.topic(), {name: value}, operation))


SCENARIOS = (
    odd_batches,
    odd_produce_requests,
    reads,
    transactional_reads,
    fetches_that_need_no_wait,
    compacted_reads,
    compacted_transactional_reads,
    commits,
    topic_settings,
)
