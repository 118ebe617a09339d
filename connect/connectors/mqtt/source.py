"""The source for MQTT. A message is acknowledged once its record is stored."""

import asyncio
import logging
import ssl
import threading
import zlib
from collections import deque
from collections.abc import AsyncIterator
from typing import Any
from urllib.parse import unquote, urlsplit

from paho.mqtt.client import Client, MQTTMessage, topic_matches_sub
from paho.mqtt.enums import CallbackAPIVersion, MQTTProtocolVersion
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties

from ottla.client import Client as OttlaClient, ConfigError

from ...connector import Source
from ...model import Bad, CaughtUp, Position, Record
from ...secrets import Secret
from ...tasks.sites import TaskSite
from ...tasks.source.resolution import PositionStop

log = logging.getLogger("ottla.connect")

MqttEvent = MQTTMessage | Exception | None
"""An event that the client's thread passes to the source. None means that the subscriptions are active."""
RETAINED = (("mqtt.retained", b"true"),)
CLIENT_MAX = 23
"""Every broker accepts a client id of this length."""
PORTS = {"mqtt": 1883, "mqtts": 8883}
UNSUPPORTED = "Unsupported protocol version"
REFUSED = {"Bad user name or password", "Not authorized", UNSUPPORTED, "Client identifier not valid"}
"""The broker's reason codes that are not retriable."""
LOST = "%s may have lost %d messages of QoS 0: it ended before they were stored, and the broker does not repeat them."
CONNECT_S = 10.0
BUFFER_BYTES, MESSAGE_BYTES = 16 << 20, 500
"""The connection is not read while BUFFER_BYTES of messages wait. Each counts as its payload plus MESSAGE_BYTES."""
IN_FLIGHT = BUFFER_BYTES // MESSAGE_BYTES
"""How many messages may be unacknowledged. MQTT 3.1.1 cannot ask for this, and Mosquitto then allows 20."""
NEVER_EXPIRES = 0xFFFF_FFFF


class _NoVersion5(Exception):
    """The broker speaks only MQTT 3.1.1."""


class MqttSource(Source):
    """Subscribes to an MQTT broker. The record's key is the topic of the message.

    The broker keeps messages of QoS 1 and 2 while the source is stopped. After a crash, a message may be duplicated.
    """

    url: Secret
    """Such as ``mqtt://localhost`` or ``mqtts://meter:${urlencode:env:PASSWORD}@broker``."""
    filters: list[str]
    """Topics of MQTT, such as ``sensors/+/temperature`` or ``sensors/#``."""
    topic: str
    """The topic of all records."""
    client: str = "ottla"
    """The client id, for which the broker keeps messages. If it is not set, a new source adds its own name."""
    skip_deleted: bool = False
    """Whether to continue if the broker has lost the session with its waiting messages, or grants only QoS 0."""

    gap_recovery, origin_settings = "none", ()
    _is_drill = False

    def attach(self, client: OttlaClient) -> None:
        self._is_drill = TaskSite(client).is_drill

    async def open(self) -> None:
        address = urlsplit(self.url.reveal())
        if address.scheme not in PORTS or not address.hostname:
            raise ConfigError("url is not the address of an MQTT broker.", hint="It has the form mqtt://HOST:1883.")
        for name in self.filters:
            levels = name.split("/")
            if not name or "#" in levels[:-1] or any(len(each) > 1 and {"#", "+"} & set(each) for each in levels):
                raise ConfigError(f"{name!r:.100} is no filter.", hint="+ is a whole level, and # the whole last one.")
        self._loop = asyncio.get_running_loop()
        self._waiting: asyncio.Queue[MqttEvent] = asyncio.Queue()
        self._is_connected = self._is_closed = False
        self._has_capacity = threading.Condition()
        self._waiting_bytes = 0
        self._unconfirmed: deque[tuple[int, MQTTMessage]] = deque()

    async def _connect(self, client: str, subscribed: list[str] | None, *, clean: bool = False) -> None:
        """Connect as ``client``. With a client id, the session is persistent, unless ``clean`` is set.

        ``subscribed`` are the filters that the stored session has, or None if no session is expected.
        """
        self._subscribed, self._requested_filters = subscribed, list[str]()
        self._is_persistent = bool(client) and not clean
        self._wanted = [] if clean else self.filters
        self._client_id, self._has_lost_session = client, False
        await self._begin_session(MQTTProtocolVersion.MQTTv5)

    async def _begin_session(self, protocol: MQTTProtocolVersion) -> None:
        address, is_clean = urlsplit(self.url.reveal()), not self._is_persistent
        self._is_version_5 = protocol == MQTTProtocolVersion.MQTTv5
        options: dict[str, Any] = {}
        if self._is_version_5:
            properties = Properties(PacketTypes.CONNECT)  # type: ignore[no-untyped-call]
            properties.ReceiveMaximum = IN_FLIGHT
            properties.SessionExpiryInterval = 0 if is_clean else NEVER_EXPIRES
            options = {"clean_start": is_clean, "properties": properties}
        self._mqtt = Client(
            CallbackAPIVersion.VERSION2,
            client_id=self._client_id,
            clean_session=None if self._is_version_5 else is_clean,
            protocol=protocol,
            reconnect_on_failure=False,
            manual_ack=True,
        )
        if address.scheme == "mqtts":
            self._mqtt.tls_set_context(ssl.create_default_context())
        if address.username:
            self._mqtt.username_pw_set(unquote(address.username), unquote(address.password or ""))
        self._mqtt.on_connect, self._mqtt.on_subscribe = self._connected, self._acknowledged
        self._mqtt.on_disconnect = lambda *about: self._enqueue(
            ConnectionError(f"the MQTT broker has disconnected: {about[-2]}")
        )
        self._mqtt.on_message = lambda _client, _data, message: self._received(message)
        port = address.port or PORTS[address.scheme]
        await asyncio.to_thread(self._mqtt.connect, address.hostname or "", port, **options)
        self._mqtt.loop_start()

    async def _end_connection(self) -> None:
        self._mqtt.on_disconnect = None
        self._mqtt.disconnect()
        await asyncio.to_thread(self._mqtt.loop_stop)
        self._mqtt.reinitialise()  # otherwise only the garbage collector closes the sockets that wake its thread

    async def _next_event(self) -> MQTTMessage | None:
        """Wait for an event, and raise it if it is an error. A broker that refuses MQTT 5 is asked for 3.1.1."""
        while isinstance(event := await self._waiting.get(), _NoVersion5):
            await self._end_connection()
            self._waiting = asyncio.Queue()  # the old one has the disconnection
            await self._begin_session(MQTTProtocolVersion.MQTTv311)
        if isinstance(event, Exception):
            raise event
        return event

    async def close(self) -> None:
        if hasattr(self, "_mqtt"):
            with self._has_capacity:
                self._is_closed = True
                self._has_capacity.notify()
            await self._end_connection()
            left: list[MqttEvent] = [message for _, message in self._unconfirmed]
            left += [self._waiting.get_nowait() for _ in range(self._waiting.qsize())]
            lost = sum(isinstance(each, MQTTMessage) and each.qos == 0 for each in left)
            self._unconfirmed.clear()
            if lost and self._is_persistent:
                log.warning(LOST, self.connector_name, lost)

    async def remove(self) -> bool:
        """End the source's MQTT session by a clean connect. Returns False if it has none, or one that may be shared."""
        if not self.stored_positions:
            return False
        position = self.stored_positions[0]
        client = position["client"] if isinstance(position, dict) else self.client
        if client == MqttSource.client:
            log.warning("%s leaves the MQTT session %s, which other sources may share.", self.connector_name, client)
            return False
        await self.open()
        try:
            await self._connect(client, None, clean=True)
            async with asyncio.timeout(CONNECT_S):
                await self._next_event()
        finally:
            await self.close()
        return True

    def _connected(self, client: Client, _data: Any, flags: Any, reason: Any, _properties: Any) -> None:
        """Handle CONNACK: unsubscribe from removed filters, and subscribe to new ones. Runs in the client's thread.

        Existing subscriptions are not renewed, because the broker would then repeat its retained messages.
        """
        if str(reason) == UNSUPPORTED and self._is_version_5:
            self._enqueue(_NoVersion5())
            return
        if reason.is_failure:
            kind = ConfigError if str(reason) in REFUSED else ConnectionError
            self._enqueue(kind(f"the MQTT broker refuses the connection: {reason}."))
            return
        self._has_lost_session = self._subscribed is not None and not flags.session_present
        present = (self._subscribed or []) if flags.session_present else []
        if removed := [name for name in present if name not in self.filters]:
            client.unsubscribe(removed)
        self._requested_filters = [name for name in self._wanted if name not in present]
        if self._requested_filters:
            client.subscribe([(name, 1) for name in self._requested_filters])
        else:
            self._enqueue(None)

    def _acknowledged(self, _client: Client, _data: Any, _number: int, reasons: Any, _properties: Any) -> None:
        """Check the broker's response to the subscriptions, in the client's thread."""
        for name, reason in zip(self._requested_filters, reasons, strict=False):
            if reason.is_failure:
                self._enqueue(ConfigError(f"the MQTT broker refuses the filter {name}: {reason}."))
                return
            if reason.value == 0 and not self.skip_deleted:
                problem = f"the MQTT broker grants {name} only with QoS 0, so messages may be lost."
                self._enqueue(ConfigError(problem, hint="Let the broker grant QoS 1, or set skip_deleted = true."))
                return
        self._enqueue(None)

    def _received(self, message: MQTTMessage) -> None:
        """Queue a message, blocking the client's thread while the buffer is full. QoS 0 has no other flow control."""
        with self._has_capacity:
            self._has_capacity.wait_for(lambda: self._waiting_bytes < BUFFER_BYTES or self._is_closed)
            self._waiting_bytes += len(message.payload) + MESSAGE_BYTES
        self._enqueue(message)

    def _enqueue(self, event: "MqttEvent") -> None:
        if not self._loop.is_closed():
            self._loop.call_soon_threadsafe(self._waiting.put_nowait, event)

    async def read(self, unit: Any, position: Any) -> AsyncIterator[Record | Bad | Position | CaughtUp]:
        """Connect, and yield messages. A position has the client id, the topic filters and the last message number.

        Connecting creates a session, so the broker reports a loss only once. The position keeps it as ``is_lost``.
        """
        if not isinstance(position, dict | None):  # a position of an earlier release, whose filters are not known
            position = {"number": position, "client": self.client, "filters": []}
        client = self.client
        # The user has not set ``client``, so only the class has it.
        if "client" not in vars(self):
            client = position["client"] if position else _own_client(self.connector_name)
        if self._is_drill:  # the session, and the messages that wait in it, are the primary's
            client, position = "", None
        resumes = position is not None and position["client"] == client
        if resumes and position.get("is_lost") and not self.skip_deleted:
            raise _session_stop(position)
        await self._connect(client, position["filters"] if resumes else None)
        async for item in self._messages(client, position["number"] if position else 0):
            yield item

    async def sample(self, unit: Any) -> AsyncIterator[Record | Bad | Position | CaughtUp]:
        """Read messages for a preview. A separate MQTT session is used, so the source loses none of its own."""
        await self._connect("", None)
        async for item in self._messages("", 0):
            yield item

    async def _messages(self, client: str, number: int) -> AsyncIterator[Record | Bad | Position | CaughtUp]:
        session = {"client": client, "filters": self._subscribed or []}
        # The prefixes of shared subscriptions are not part of a message's topic.
        filters = [name.split("/", 2)[-1] if name.startswith("$share/") else name for name in self.filters]
        is_checked = not any(name.startswith("$") and not name.startswith("$SYS/") for name in filters)
        while True:
            if self._waiting.empty() and self._is_connected:
                yield CaughtUp()
            event = await self._next_event()
            if self._has_lost_session and not self.skip_deleted:
                # The new session has its subscriptions, and collects messages during the stop. They are renewed
                # afterwards, since retained messages of QoS 0 arrive only then.
                lost = {"number": number, "client": client, "filters": [], "is_lost": True}
                yield Position(lost)
                raise _session_stop(lost)
            if event is None:
                if self._has_lost_session:
                    log.info("%s continues, although the broker has lost its session.", self.connector_name)
                self._is_connected, session = True, {"client": client, "filters": self.filters}
                yield Position({"number": number, **session})
                continue
            with self._has_capacity:
                self._waiting_bytes -= len(event.payload) + MESSAGE_BYTES
                self._has_capacity.notify()
            number += 1
            self._unconfirmed.append((number, event))
            position = {"number": number, **session}
            try:
                topic = event.topic
            except UnicodeDecodeError as error:  # MQTT forbids it, but a broker that passes it on would repeat it
                whole = Record(self.topic, bytes(event.payload), error.object, RETAINED * event.retain)
                yield Bad(whole, "the topic of the message is not UTF-8")
                yield Position(position)
                continue
            if not is_checked or topic in filters or any(topic_matches_sub(it, topic) for it in filters):
                yield Record(self.topic, bytes(event.payload), topic, RETAINED * event.retain, position=position)
                continue
            self.skipped_records += 1
            if self.skipped_records.bit_count() == 1:  # the first, the second, the fourth and so on
                log.warning(
                    "%s has skipped %d messages of filters that it no longer has, such as of %s.",
                    self.connector_name,
                    self.skipped_records,
                    topic,
                )
            yield Position(position)

    async def confirm(self, unit: Any, position: Any) -> None:
        while self._unconfirmed and self._unconfirmed[0][0] <= position["number"]:
            _, message = self._unconfirmed.popleft()
            self._mqtt.ack(message.mid, message.qos)


def _session_stop(position: dict[str, Any]) -> PositionStop:
    return PositionStop(
        f"the MQTT broker has lost the session {position['client']}, and the messages that were published for it.",
        "The source can continue without them.",
        [("", position | {"is_lost": False})],
        "Let the broker store sessions, as with Mosquitto's `persistence true`, or set skip_deleted = true.",
    )


def _own_client(connector: str) -> str:
    name = f"ottla-{connector}" if connector else "ottla"
    is_short = len(name) <= CLIENT_MAX and name.isascii()
    return name if is_short else f"ottla-{zlib.crc32(connector.encode()):08x}"
