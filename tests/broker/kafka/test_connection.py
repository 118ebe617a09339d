"""One connection answers in the order of the requests, begins produces as they come, has limits, and ends in order."""

import asyncio
import random
import struct
import weakref
from dataclasses import replace
from typing import Any

import pytest

import ottla.broker.kafka.connection as responses_module
from ottla.broker.kafka.connection import JOINED_BYTES_MAX, KafkaConnection
from ottla.broker.kafka.request_context import (
    ResponseBuffers,
)
from ottla.broker.kafka.versions import ApiKey
from ottla.broker.metrics.request_timing import current_timing
from ottla.broker.resources.idle_timer import PROGRESS_MIN

from .fake_server import LIMITS, FakeTransport, Story, settle
from .kio_bytes import on_the_wire


async def test_produces_start_on_arrival_and_responses_keep_their_order() -> None:
    story = Story()
    for number in (1, 2, 3):
        story.send(ApiKey.PRODUCE, number)
    assert story.server.begun == [1, 2, 3], "before anything was waited for"
    await settle()
    await story.handle(3)
    await story.handle(2)
    assert story.answered == []
    await story.handle(1)
    assert story.answered == [1, 2, 3]
    assert story.server.inflight == 0


async def test_anything_else_waits_for_what_came_before_and_is_waited_for() -> None:
    story = Story()
    story.send(ApiKey.PRODUCE, 1)
    story.send(ApiKey.HEARTBEAT, 2)
    story.send(ApiKey.PRODUCE, 3)
    await settle()
    assert story.server.begun == [1]
    await story.handle(1)
    assert story.server.begun == [1, 2], "a produce behind another request is not begun before it is over"
    await story.handle(2)
    assert story.server.begun == [1, 2, 3]
    await story.handle(3)
    assert story.answered == [1, 2, 3]


async def test_a_request_that_expects_no_response_gets_none() -> None:
    story = Story()
    story.send(ApiKey.PRODUCE, 1, b"!")
    story.send(ApiKey.PRODUCE, 2)
    await settle()
    await story.handle(2)
    assert story.answered == [2]
    assert len(story.transport.written) == 1
    assert story.server.inflight == 0


async def test_a_large_response_is_written_in_its_pieces_and_none_is_missing() -> None:
    story = Story()
    story.send(ApiKey.HEARTBEAT, 1)
    await settle()
    pieces = [b"%d" % number * JOINED_BYTES_MAX for number in range(3)]
    story.server.responses[1].set_result(pieces)
    await settle()
    whole = b"".join(pieces)
    assert b"".join(story.transport.written) == struct.pack(">i", len(whole)) + whole
    assert whole not in story.transport.written


async def test_a_failed_produce_without_response_ends_the_connection() -> None:
    story = Story()
    story.send(ApiKey.PRODUCE, 1, b"x")
    assert story.transport.aborted
    story.connection.connection_lost(None)
    assert story.server.inflight == 0


async def test_too_many_requests_pause_reading_until_some_complete() -> None:
    story = Story()
    for number in range(4):
        story.send(ApiKey.PRODUCE, number)
    assert not story.transport.reading
    await settle()
    await story.handle(0)
    assert story.transport.reading


async def test_too_many_bytes_stop_it_too() -> None:
    story = Story()
    story.send(ApiKey.PRODUCE, 1, bytes(LIMITS.request_bytes))
    assert not story.transport.reading
    await settle()
    await story.handle(1)
    assert story.transport.reading


async def test_nothing_is_read_while_the_node_has_no_capacity() -> None:
    story = Story()
    story.server.has_room = asyncio.Event()
    story.send(ApiKey.PRODUCE, 1)
    assert not story.transport.reading
    await settle()
    await story.handle(1)
    assert not story.transport.reading
    story.server.has_room.set()
    await settle()
    assert story.transport.reading


async def test_no_next_response_is_built_for_a_client_that_does_not_read() -> None:
    story = Story()
    story.send(ApiKey.HEARTBEAT, 1)
    story.send(ApiKey.HEARTBEAT, 2)
    await settle()
    story.connection.pause_writing()
    await story.handle(1)
    assert story.server.begun == [1]
    assert story.server.unsent_bytes > 0
    story.connection.resume_writing()
    await settle()
    assert story.server.begun == [1, 2]
    assert story.server.unsent_bytes == 0


async def test_a_client_may_read_a_large_response_slowly_but_must_read(monkeypatch: pytest.MonkeyPatch) -> None:
    story, looks, aborted = Story(replace(LIMITS, frame_timeout_s=0.001)), 0, asyncio.Event()

    def read_by_now(transport: asyncio.BaseTransport | None) -> int:
        nonlocal looks
        looks += 1
        return min(looks, 10) * PROGRESS_MIN

    monkeypatch.setattr(responses_module, "sent_bytes", read_by_now)
    monkeypatch.setattr(story.transport, "abort", aborted.set)
    story.send(ApiKey.HEARTBEAT, 1)
    await settle()
    story.connection.pause_writing()
    await story.handle(1)
    await asyncio.wait_for(aborted.wait(), 30)
    assert looks == 11


async def test_what_a_lost_client_did_not_take_counts_no_longer() -> None:
    story = Story()
    story.send(ApiKey.HEARTBEAT, 1)
    await settle()
    story.connection.pause_writing()
    await story.handle(1)
    assert story.server.unsent_bytes > 0
    story.connection.connection_lost(None)
    await settle()
    assert story.server.unsent_bytes == 0


async def test_no_produce_overtakes_one_that_waits_for_its_partition() -> None:
    story = Story()
    for number, tail in ((1, b""), (2, b"?"), (3, b"")):
        story.send(ApiKey.PRODUCE, number, tail)
    await settle()
    assert story.server.begun == [1, 2]
    await story.handle(1)
    assert story.server.begun == [1, 2]
    story.send(ApiKey.PRODUCE, 4)
    await settle()
    assert story.server.begun == [1, 2]
    await story.handle(2)
    assert story.server.begun == [1, 2, 3, 4]
    await story.handle(3)
    await story.handle(4)
    assert story.answered == [1, 2, 3, 4]


@pytest.mark.parametrize(
    "frame",
    [
        struct.pack(">hhih", 4711, 0, 1, 0),
        struct.pack(">hhih", ApiKey.PRODUCE, 99, 1, 0),
        struct.pack(">hhih", ApiKey.FETCH, 3, 1, 0),
        struct.pack(">hhih", ApiKey.HEARTBEAT, 3, 1, 500) + b"short",
        struct.pack(">hhih", ApiKey.HEARTBEAT, 3, 1, 2) + b"\xff\xfe",
    ],
)
async def test_a_request_that_is_none_ends_its_connection(frame: bytes) -> None:
    story = Story()
    story.receive(on_the_wire(frame))
    assert story.transport.aborted
    story.connection.connection_lost(None)
    assert story.server.inflight == 0


async def test_unknown_versions_of_api_versions_still_get_a_response() -> None:
    story = Story()
    story.receive(on_the_wire(struct.pack(">hhi", ApiKey.API_VERSIONS, 99, 5) + b"whatever"))
    await settle()
    assert story.server.begun == [5]


async def test_a_lost_connection_gives_back_all_that_it_took() -> None:
    story = Story()
    story.send(ApiKey.PRODUCE, 1)
    story.send(ApiKey.HEARTBEAT, 2)
    story.receive(struct.pack(">i", 500_000) + b"part")
    assert 0 < story.server.partial < 500_000
    await settle()
    story.connection.connection_lost(None)
    await settle()
    assert (story.server.inflight, story.server.partial) == (0, 0)
    assert all(future.cancelled() for future in story.server.responses.values())


async def test_a_connection_that_is_lost_as_soon_as_it_asked_gives_back_too() -> None:
    story = Story()
    story.send(ApiKey.HEARTBEAT, 1)
    story.connection.connection_lost(None)  # before the first step of the task that would have answered
    await settle()
    assert (story.server.inflight, story.server.begun) == (0, [])


async def test_produces_in_flight_are_limited() -> None:
    story = Story()
    one = on_the_wire(struct.pack(">hhih", ApiKey.PRODUCE, 8, 1, 0))
    story.receive(b"".join(one[:8] + struct.pack(">i", number) + one[12:] for number in range(20)))
    assert story.server.begun == list(range(LIMITS.requests))
    await settle()
    await story.handle(0)
    assert story.server.begun == list(range(LIMITS.requests + 1))


async def test_a_large_request_waits_for_its_memory_and_is_then_read() -> None:
    story = Story()
    frame = on_the_wire(struct.pack(">hhih", ApiKey.PRODUCE, 8, 1, 0) + bytes(200_000))
    with story.server.memory.reservation("incomplete_requests") as other:
        other.hold(200_000)
        story.receive(frame[:100])
        assert (story.transport.reading, story.connection.busy, story.server.partial) == (False, True, 96)
    await settle()
    assert (story.transport.reading, story.server.memory.used) == (True, len(frame) - 4)
    story.receive(frame[100:])
    assert (story.server.begun, story.server.memory.used, story.transport.aborted) == ([1], len(frame) - 4, False)
    await story.handle(1)
    assert story.server.memory.used == 0


@pytest.mark.parametrize("waits", [False, True])
async def test_a_lost_connection_gives_up_its_reservation(waits: bool) -> None:
    story = Story()
    with story.server.memory.reservation("incomplete_requests") as other:
        other.hold(200_000 * waits)
        story.receive(struct.pack(">i", 200_000) + b"part")
        story.connection.connection_lost(None)
    assert (story.server.memory.used, story.server.memory.is_tight, story.server.partial) == (0, False, 0)


async def test_one_that_may_not_stay_is_closed_at_once() -> None:
    story = Story()
    story.server.stays = False
    transport = FakeTransport()
    KafkaConnection(story.server, LIMITS, bytearray(64)).connection_made(transport)
    assert transport.aborted


async def test_deadlines_first_byte_whole_request_idle() -> None:
    story, loop = Story(), asyncio.get_running_loop()
    left = story.connection.deadline_s - loop.time()
    assert LIMITS.first_s - 1 < left <= LIMITS.first_s
    story.receive(struct.pack(">i", 500_000) + b"part")
    assert story.connection.deadline_s - loop.time() <= LIMITS.first_s, "the first must be whole by then"
    story.receive(bytes(499_996))
    story = Story()
    story.send(ApiKey.HEARTBEAT, 1)
    assert LIMITS.frame_timeout_s < story.connection.deadline_s - loop.time() <= LIMITS.idle_s
    story.receive(struct.pack(">i", 500_000) + b"part")
    assert story.connection.deadline_s - loop.time() <= LIMITS.frame_timeout_s


async def test_a_request_that_keeps_arriving_gets_more_time_but_a_trickle_does_not() -> None:
    story = Story()
    story.receive(struct.pack(">i", 500_000) + b"part")
    for _ in range(3):
        story.connection.deadline_s = 0.0
        story.receive(b"x")
        assert not story.connection.deadline_s
        story.receive(bytes(PROGRESS_MIN))
        assert story.connection.deadline_s


async def test_a_connection_is_idle_without_a_request_since_its_last_response() -> None:
    story, loop = Story(), asyncio.get_running_loop()
    story.send(ApiKey.HEARTBEAT, 1)
    await settle()
    story.connection.deadline_s = loop.time()
    await story.handle(1)
    assert story.connection.deadline_s - loop.time() > LIMITS.idle_s - 1


async def test_a_client_that_reads_no_response_in_time_is_disconnected() -> None:
    story = Story(replace(LIMITS, frame_timeout_s=0.0))
    story.send(ApiKey.HEARTBEAT, 1)
    await settle()
    story.connection.pause_writing()
    await story.handle(1)
    await settle()
    assert story.transport.aborted


async def test_requests_that_wait_are_known_as_busy() -> None:
    story = Story()
    story.send(ApiKey.HEARTBEAT, 1)
    assert story.connection.busy
    await settle()
    await story.handle(1)
    assert not story.connection.busy


async def test_an_idle_connection_ends_as_soon_as_the_server_drains() -> None:
    story = Story()
    story.connection.finish()
    story.connection.finish()
    assert story.transport.ended
    assert not story.transport.aborted


async def test_a_busy_connection_ends_after_its_last_response_and_accepts_no_more_requests() -> None:
    story = Story()
    for key, number in ((ApiKey.PRODUCE, 1), (ApiKey.HEARTBEAT, 2), (ApiKey.PRODUCE, 3)):
        story.send(key, number)
    await settle()
    story.connection.finish()
    story.send(ApiKey.PRODUCE, 4)
    for number in (1, 2, 3):
        assert not story.transport.ended
        await story.handle(number)
    assert story.transport.ended
    assert (story.server.begun, story.answered) == ([1, 2, 3], [1, 2, 3])
    assert story.server.inflight == 0


async def test_one_that_finishes_is_read_on_for_an_end_with_unread_bytes_would_be_a_reset() -> None:
    story = Story()
    for number in range(4):
        story.send(ApiKey.PRODUCE, number)
    await settle()
    assert not story.transport.reading
    story.connection.finish()
    assert story.transport.reading
    story.send(ApiKey.PRODUCE, 4)
    assert story.transport.reading
    for number in range(4):
        await story.handle(number)
    assert story.server.begun == [0, 1, 2, 3]


async def test_a_partial_request_is_dropped_when_the_server_drains() -> None:
    story = Story()
    story.receive(struct.pack(">i", 500_000) + b"part")
    story.connection.finish()
    assert story.transport.ended
    story.receive(bytes(600_000))
    assert (story.server.partial, story.server.begun, story.transport.aborted) == (0, [], False)


async def test_produces_and_fetches_are_handled_in_order_without_a_task() -> None:
    story, tasks = Story(), asyncio.all_tasks()
    story.send(ApiKey.FETCH, 1, b"u")
    story.send(ApiKey.PRODUCE, 2, b"U")
    assert story.answered == [1, 2]
    for number, tail in ((3, b"u"), (4, b"U"), (5, b"u")):
        story.send(ApiKey.PRODUCE, number, tail)
    story.server.on_done[5]()
    assert story.answered == [1, 2]
    story.server.on_done[3]()
    assert story.answered == [1, 2, 3, 4, 5]
    assert (story.server.inflight, story.connection.busy, asyncio.all_tasks()) == (0, False, tasks)


async def test_no_taskless_request_overtakes_another_request() -> None:
    story = Story()
    for key, number in ((ApiKey.PRODUCE, 1), (ApiKey.FETCH, 2), (ApiKey.PRODUCE, 3)):
        story.send(key, number, b"u")
    await settle()
    assert (story.server.begun, story.answered) == ([1], [])
    story.server.on_done[1]()
    assert story.server.begun == [1], "nothing is appended while a replica reports a commit"
    await settle()
    story.server.on_done[3]()
    assert story.answered == [1, 2, 3]


async def test_taskless_produces_in_flight_are_limited() -> None:
    story = Story()
    story.receive(b"".join(on_the_wire(struct.pack(">hhih", ApiKey.PRODUCE, 8, n, 0) + b"u") for n in range(5)))
    assert (story.server.begun, story.transport.reading) == ([0, 1, 2, 3], False)
    for number in range(4):
        story.server.on_done[number]()
    assert story.transport.reading
    assert story.server.begun == [0, 1, 2, 3], "nothing is begun inside a callback"
    await settle()
    story.server.on_done[4]()
    assert story.answered == [0, 1, 2, 3, 4]


@pytest.mark.parametrize(("key", "tail"), [(ApiKey.FETCH, b"u"), (ApiKey.PRODUCE, b"U")])
async def test_a_client_that_does_not_read_gets_no_next_taskless_response(key: ApiKey, tail: bytes) -> None:
    story = Story()
    story.connection.pause_writing()
    story.send(key, 1, tail)
    assert story.connection.busy
    story.send(key, 2, tail)
    await settle()
    assert (story.answered, story.server.unsent_bytes) == ([1], 4)
    story.connection.resume_writing()
    await settle()
    assert (story.answered, story.server.unsent_bytes, story.connection.busy) == ([1, 2], 0, False)


async def test_a_lost_connection_forgets_its_taskless_produces() -> None:
    story = Story()
    story.send(ApiKey.PRODUCE, 1, b"u")
    story.send(ApiKey.PRODUCE, 2, b"u")
    story.connection.connection_lost(None)
    assert (story.server.forgotten, story.server.inflight) == ([1, 2], 0)


async def test_a_draining_connection_ends_once_after_its_last_taskless_response() -> None:
    story = Story()
    story.send(ApiKey.PRODUCE, 1, b"u")
    story.connection.finish()
    assert not story.transport.ended
    story.connection.pause_writing()
    story.server.on_done[1]()
    assert (story.answered, story.transport.ended) == ([1], False)  # a part of it may still be in its file
    story.connection.resume_writing()
    await settle()
    assert story.transport.ended
    story.connection._resume()  # the transport refuses a second end


async def test_a_failed_write_ends_the_connection_and_spares_the_replica(monkeypatch: pytest.MonkeyPatch) -> None:
    story = Story()
    story.send(ApiKey.PRODUCE, 1, b"u")
    monkeypatch.setattr(story.transport, "write", None)
    story.server.on_done[1]()
    assert story.transport.aborted


async def test_all_kinds_of_produce_share_the_pipeline() -> None:
    story, tasks = Story(), asyncio.all_tasks()
    for number, tail in enumerate((b"u", b"!", b"U", b"u")):
        story.send(ApiKey.PRODUCE, number, tail)
    assert (story.server.begun, story.answered) == ([0, 1, 2, 3], [])
    for number in (3, 0):
        story.server.on_done[number]()
    assert (story.answered, story.server.inflight, asyncio.all_tasks()) == ([0, 2, 3], 0, tasks)


async def test_only_requests_with_acks_0_are_begun_after_a_disconnect() -> None:
    story = Story()
    story.send(ApiKey.HEARTBEAT, 0)
    for number, (acks, tail) in enumerate([(0, b"!"), (1, b"U"), (0, b"x"), (0, b"!")], 1):
        story.send(ApiKey.PRODUCE, number, struct.pack(">hhi", -1, acks, 0) + tail)
    story.connection.connection_lost(None)
    await settle()
    assert (story.server.begun, story.answered, story.server.inflight) == ([1, 4], [], 0)


async def test_a_fetch_is_read_while_the_disk_is_behind() -> None:
    story = Story()
    story.server.has_room = asyncio.Event()
    story.send(ApiKey.FETCH, 1, b"u")
    assert (story.answered, story.transport.reading) == ([1], True)


async def random_story(rng: random.Random) -> tuple[Story, list[int]]:
    """Send requests of all kinds, and answer them in any order. Returns the numbers of those that want a response."""
    story, wanted = Story(), []
    server, connection = story.server, story.connection
    kinds = [(ApiKey.PRODUCE, tail) for tail in (b"u", b"u", b"u", b"U", b"", b"!", b"?")]
    kinds += [(ApiKey.FETCH, b"u"), (ApiKey.HEARTBEAT, b"")]

    def answer_one() -> None:
        if waiting := [*server.on_done, *server.responses]:
            number = rng.choice(waiting)
            if number in server.on_done:
                server.on_done.pop(number)()
            else:
                server.responses.pop(number).set_result((struct.pack(">i", number),))

    server.on_append = lambda: rng.random() < 0.5 and answer_one()
    for number in range(30):
        if story.transport.reading:
            key, tail = rng.choice(kinds)
            wanted += [] if tail == b"!" else [number]
            story.send(key, number, tail)
        rng.choice([answer_one] * 6 + [connection.pause_writing, connection.resume_writing])()
        if rng.random() < 0.5:
            await settle()
    connection.resume_writing()
    for _ in range(2 * LIMITS.requests):
        await settle()
        answer_one()
    return story, wanted


async def test_each_request_gets_its_response_even_if_an_append_commits_an_earlier_batch(seed: int) -> None:
    """With ``flush=ack``, an append may be the first to notice that a sync has ended."""
    for each_seed in range(seed, seed + 200):
        story, wanted = await random_story(random.Random(each_seed))
        assert (story.answered, story.transport.aborted, story.server.inflight) == (wanted, False, 0), each_seed
        assert story.server.begun == sorted(story.server.begun), each_seed
        story.connection.connection_lost(None)


async def test_a_produce_is_appended_although_an_invalid_request_arrives_with_it() -> None:
    story = Story()
    story.receive(b"".join(on_the_wire(struct.pack(">hhih", key, 8, 1, 0) + b"!") for key in (ApiKey.PRODUCE, 4711)))
    assert (story.server.begun, story.transport.aborted) == ([1], True)


async def test_the_client_does_not_keep_its_last_produce() -> None:
    """A DelayedProduce refers to its client and its replicas, so that would be a reference cycle."""
    story, alive = Story(), weakref.WeakSet()

    class Subject: ...

    def name_subject() -> None:
        story.connection.caller.subject = subject = Subject()
        alive.add(subject)

    story.server.on_append = name_subject
    story.send(ApiKey.PRODUCE, 1, b"U")
    assert (story.answered, len(alive)) == ([1], 0)


async def test_tasks_that_a_handler_has_started_do_not_keep_its_request() -> None:
    """They inherit its timing in their context, and may live long after the memory was given back."""
    story, inherited = Story(), []

    async def handle(*_: Any) -> ResponseBuffers:
        inherited.append(current_timing())
        return (struct.pack(">i", 1),)

    story.server.handle = handle
    story.send(ApiKey.HEARTBEAT, 1, bytes(1000))
    await settle()
    assert (story.answered, len(inherited[0].frame)) == ([1], 0)


async def test_a_handler_whose_wait_is_cancelled_does_not_stall_the_connection() -> None:
    story = Story()
    story.send(ApiKey.HEARTBEAT, 1)
    await settle()
    story.server.responses[1].cancel()
    await settle()
    assert (story.transport.aborted, story.server.inflight) == (True, 0)


async def test_a_forgotten_request_does_not_keep_its_subject() -> None:
    """A fetch session refers to the request that waits, so that would be a reference cycle."""
    story, alive = Story(), weakref.WeakSet()

    class Session: ...

    def name_subject() -> None:
        story.connection.caller.subject = session = Session()
        alive.add(session)

    story.server.on_append = name_subject
    story.send(ApiKey.PRODUCE, 1, b"u")  # the server keeps its callback, and with it the request
    assert len(alive) == 1
    story.connection.connection_lost(None)
    assert (story.server.forgotten, len(alive)) == ([1], 0)
