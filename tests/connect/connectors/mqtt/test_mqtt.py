"""The source for MQTT reads messages of a real broker."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import aclosing, asynccontextmanager, closing
from typing import Any

import pytest

from ottla.client import ConfigError
from ottla.connect import Bad, Position, Record
from ottla.connect.configuration import check_connector
from ottla.connect.settings import configured
from ottla.connect.tasks.encoding import position_value, unit_key
from ottla.connect.tasks.source.resolution import PositionStop
from ottla.connect.tasks.source.task import SourceTask
from ottla.connect.testing import MemoryOffsetStore, MemorySourceOutputs, read_source
from tests.client.time_limit import limited
from tests.connect.servers import mosquitto
from tests.helpers import polling


class FailingOffsetStore(MemoryOffsetStore):
    @asynccontextmanager
    async def begin(self) -> AsyncIterator[MemorySourceOutputs]:
        yield MemorySourceOutputs()
        raise ConnectionError("nothing was stored")


def begin(url: str, offset_store: MemoryOffsetStore) -> "asyncio.Task[None]":
    from ottla.connect.connectors.mqtt import MqttSource

    source = configured(MqttSource, {"url": url, "filters": "rooms/+/heat", "topic": "heat"})
    return asyncio.create_task(SourceTask(source, offset_store, lambda *_: None, quiet_commit_s=0).run())  # type: ignore[arg-type]


async def until(offset_store: MemoryOffsetStore, task: "asyncio.Task[None]", count: int) -> list[Any]:
    await polling.until(polling.while_running(task, lambda: len(offset_store.seen) >= count))
    return offset_store.seen


@pytest.mark.real_system
@limited
async def test_the_broker_keeps_messages_until_they_are_stored(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ottla.connect.connectors.mqtt.source.BUFFER_BYTES", 1)  # each message waits for room
    with mosquitto() as url:
        import paho.mqtt.client as paho
        from paho.mqtt.enums import CallbackAPIVersion

        publisher = paho.Client(CallbackAPIVersion.VERSION2)
        publisher.connect("127.0.0.1", int(url.rpartition(":")[2]))
        publisher.loop_start()

        def publish(text: str) -> None:
            publisher.publish("rooms/1/heat", text, qos=1).wait_for_publish()

        offset_store = MemoryOffsetStore()
        task = begin(url, offset_store)
        while not offset_store.seen:  # until it has subscribed
            publish("warm")
            await asyncio.sleep(0.01)
        task.cancel()
        await asyncio.wait([task])
        for number in range(100):
            publish(str(number))
        with pytest.raises(ConnectionError, match="nothing was stored"):
            await begin(url, FailingOffsetStore())
        before = len(offset_store.seen)
        task = begin(url, offset_store)
        # Counting is not enough, since the broker may repeat an unacknowledged "warm" first.
        await polling.until(polling.while_running(task, lambda: any(each[2] == b"99" for each in offset_store.seen)))
        found = offset_store.seen[before:]
        task.cancel()
        await asyncio.wait([task])
        assert {value for _, _, value in found} >= {b"%d" % number for number in range(100)}
        assert {(topic, key) for topic, key, _ in found} == {("heat", b"rooms/1/heat")}
        publisher.disconnect()
        publisher.loop_stop()
        publisher.reinitialise()


@pytest.mark.real_system
@limited
async def test_a_stall_loses_nothing_beyond_the_queue_of_the_broker() -> None:
    """By default, Mosquitto keeps 20 messages in flight and 1,000 in its queue. A session of 0.5.0 is continued."""
    with mosquitto() as url:
        from paho.mqtt import publish
        from paho.mqtt.enums import MQTTProtocolVersion

        async def send(numbers: range) -> None:
            messages = [("a", str(number), 1, False) for number in numbers]
            await asyncio.to_thread(publish.multiple, messages, "127.0.0.1", int(url.rpartition(":")[2]))

        def new_source() -> Any:
            return check_connector("doors", {"use": "mqtt-source", "url": url, "filters": "a", "topic": "t"}).make()

        source = new_source()
        begin_session = source._begin_session
        source._begin_session = lambda _: begin_session(MQTTProtocolVersion.MQTTv311)
        await source.open()
        async with aclosing(source.read("", None)) as items:
            await anext(items)
        await source.close()
        await send(range(10))
        source, values = new_source(), list[int]()
        await source.open()
        async with aclosing(source.read("", {"number": 0, "client": "ottla-doors", "filters": ["a"]})) as items:
            await anext(items)
            await send(range(10, 3000))
            while len(values) < 3000:  # and none is acknowledged
                if isinstance(item := await anext(items), Record):
                    values.append(int(item.value))
        await source.close()
        assert values == list(range(3000))


async def test_an_address_of_something_else_is_refused() -> None:
    pytest.importorskip("paho.mqtt")
    with pytest.raises(ConfigError, match="url is not the address of an MQTT broker"):
        await begin("http://127.0.0.1", MemoryOffsetStore())


@pytest.mark.real_system
@limited
async def test_each_source_has_its_session_and_gets_a_retained_message_once() -> None:
    with mosquitto() as url:
        from paho.mqtt import publish

        ledgers = {"doors": MemoryOffsetStore(), "meters": MemoryOffsetStore()}

        async def send(topic: str, text: str, retain: bool = False) -> None:
            port = int(url.rpartition(":")[2])
            await asyncio.to_thread(publish.single, topic, text, 1, retain, "127.0.0.1", port)

        async def read(name: str, filters: str, last: str) -> list[bytes | None]:
            """Run a source until it has a message that is sent after its start."""
            settings = {"use": "mqtt-source", "url": url, "filters": filters, "topic": "t"}
            source, offset_store = check_connector(name, settings).make(), ledgers[name]
            task = SourceTask(source, offset_store, lambda *_: None, quiet_commit_s=0)  # type: ignore[arg-type]
            running = asyncio.create_task(task.run())
            while not task.is_idle:
                assert not running.done()
                await asyncio.sleep(0.01)
            await send(last, "last")
            while not (task.is_idle and offset_store.records and offset_store.records[-1].value == b"last"):
                await asyncio.sleep(0.01)
            running.cancel()
            await asyncio.wait([running])
            found = [value for _, _, value in offset_store.seen if value != b"last"]
            offset_store.records.clear()
            return found

        await send("doors/1", "open", retain=True)
        assert await read("doors", "doors/#, locks/#", "doors/2") == [b"open"]
        assert await read("meters", "meters/#", "meters/2") == []
        for topic in ("doors/2", "locks/1", "meters/1"):
            await send(topic, topic)
        assert await read("meters", "meters/#", "meters/2") == [b"meters/1"]
        assert await read("doors", "doors/#", "doors/2") == [b"doors/2"]


@pytest.mark.real_system
@limited
async def test_removing_a_source_ends_its_session_unless_others_may_share_it() -> None:
    with mosquitto() as url:
        settings = {"use": "mqtt-source", "url": url, "filters": "a", "topic": "t"}

        async def is_lost(position: dict[str, Any]) -> bool:
            source: Any = check_connector("doors", settings).make()
            await source.open()
            async with aclosing(source.read("", position)) as items:
                first = await anext(items)
            await source.close()
            return isinstance(first, Position) and "is_lost" in first.value

        for client, is_removed in (("ottla-doors", True), ("ottla", False)):
            position = {"number": 0, "client": client, "filters": ["a"]}
            assert [await is_lost(position), await is_lost(position)] == [True, False]
            removed: Any = check_connector("doors", settings).make()
            removed.stored_positions = [position]
            assert await removed.remove() is is_removed
            assert await is_lost(position) is is_removed


@pytest.mark.real_system
@limited
async def test_messages_of_qos_0_that_were_not_stored_are_reported(caplog: pytest.LogCaptureFixture) -> None:
    with mosquitto() as url:
        from paho.mqtt import publish

        settings = {"use": "mqtt-source", "url": url, "filters": "a", "topic": "t"}
        source: Any = check_connector("doors", settings).make()
        await source.open()
        async with aclosing(source.read("", None)) as items:
            await anext(items)
            await asyncio.to_thread(publish.single, "a", "x", 0, False, "127.0.0.1", int(url.rpartition(":")[2]))
            while not isinstance(await anext(items), Record):
                pass
        await source.close()
        assert "doors may have lost 1 messages of QoS 0" in caplog.text


@limited
async def test_a_message_whose_topic_is_no_text_is_a_dead_letter_and_is_acknowledged() -> None:
    """Mosquitto refuses such a topic from its publisher, so this broker is one that does not check it.

    It also speaks only MQTT 3.1.1.
    """
    pytest.importorskip("paho.mqtt")
    acknowledged: asyncio.Queue[bytes] = asyncio.Queue()

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        async def packet() -> bytes:
            return await reader.readexactly((await reader.readexactly(2))[1])

        with closing(writer):
            if (await packet())[6] != 4:
                writer.write(b"\x20\x02\x00\x01")  # CONNACK with "unacceptable protocol version"
                return
            writer.write(b"\x20\x02\x00\x00")  # CONNACK
            writer.write(b"\x90\x03" + (await packet())[:2] + b"\x01")  # SUBACK
            for number, topic in enumerate((b"a/\xff", b"a/b"), 1):
                writer.write(b"\x32\x08\x00\x03" + topic + bytes([0, number]) + b"x")  # PUBLISH with QoS 1
            acknowledged.put_nowait(await packet() + await packet())
            await reader.read()

    async with await asyncio.start_server(serve, "127.0.0.1", 0) as server:
        url = f"mqtt://127.0.0.1:{server.sockets[0].getsockname()[1]}"
        source = check_connector("doors", {"use": "mqtt-source", "url": url, "filters": "a/#", "topic": "t"}).make()
        offset_store, dead = MemoryOffsetStore(), list[Bad]()
        task = SourceTask(source, offset_store, lambda _, bad: dead.append(bad), quiet_commit_s=0)  # type: ignore[arg-type]
        running = asyncio.create_task(task.run())
        try:
            assert await until(offset_store, running, 1) == [("t", b"a/b", b"x")]
            assert await acknowledged.get() == b"\x00\x01\x00\x02"
        finally:
            running.cancel()
            await asyncio.wait([running])
    assert [(bad.record.key, bad.record.value) for bad in dead] == [(b"a/\xff", b"x")]
    assert "is not UTF-8" in str(dead[0])


@pytest.mark.real_system
@pytest.mark.parametrize("skips", [False, True])
@limited
async def test_a_lost_session_stops_the_source_and_later_messages_wait(skips: bool) -> None:
    with mosquitto() as url:
        from paho.mqtt import publish

        settings = {"use": "mqtt-source", "url": url, "filters": "a", "topic": "t", "skip_deleted": skips}
        make: Any = check_connector("doors", settings).make
        offset_store = MemoryOffsetStore()
        offset_store.stored[unit_key("", "")] = position_value({"number": 5, "client": "doors", "filters": ["a"]})
        if skips:
            await read_source(make(), offset_store)
        for _ in range(0 if skips else 2):
            with pytest.raises(PositionStop, match="has lost the session doors"):
                await read_source(make(), offset_store)
        await asyncio.to_thread(publish.single, "a", "x", 1, False, "127.0.0.1", int(url.rpartition(":")[2]))
        await offset_store.resolve()
        while not offset_store.seen:
            await read_source(make(), offset_store)
        assert offset_store.seen == [("t", b"a", b"x")]


@pytest.mark.real_system
@limited
async def test_a_broker_that_grants_only_qos_0_stops_the_source() -> None:
    with mosquitto("max_qos 0") as url:
        source: Any = check_connector("doors", {"use": "mqtt-source", "url": url, "filters": "a", "topic": "t"}).make()
        await source.open()
        with pytest.raises(ConfigError, match="only with QoS 0"):
            async with aclosing(source.read("", None)) as items:
                await anext(items)
        await source.close()
