"""The source for MQTT. A message is acknowledged once its record is stored."""

import asyncio
import ssl
import threading
from collections import deque
from collections.abc import AsyncIterator
from typing import Any
from urllib.parse import unquote, urlsplit

from paho.mqtt.client import Client, MQTTMessage
from paho.mqtt.enums import CallbackAPIVersion, MQTTProtocolVersion

from ottla.client import ConfigError

from ...connector import Source
from ...model import CaughtUp, Record
from ...secrets import Secret

PORTS = {"mqtt": 1883, "mqtts": 8883}
REFUSED = {"Bad user name or password", "Not authorized", "Unsupported protocol version", "Client identifier not valid"}
"""Reasons of a broker that time does not mend."""
BUFFER_BYTES, MESSAGE_BYTES = 16 << 20, 500
"""The connection is not read while messages of so many bytes wait. Each takes some memory beside its payload."""


class MqttSource(Source):
    """The messages of an MQTT broker. The record's key is the topic of the message.

    The broker keeps messages while the source is stopped. If the source dies, a message may come twice.
    """

    url: Secret
    """Such as ``mqtt://localhost`` or ``mqtts://meter:${env:PASSWORD}@broker``."""
    filters: list[str]
    """Topics of MQTT, such as ``sensors/+/temperature`` or ``sensors/#``."""
    topic: str
    """The topic of all records."""
    client: str = "ottla"
    """The name of this client. The broker keeps messages for it, and ends an older connection of that name."""

    async def open(self) -> None:
        """See Connector.open."""
        address = urlsplit(self.url.reveal())
        if address.scheme not in PORTS or not address.hostname:
            raise ConfigError("url is not the address of an MQTT broker.", hint="It has the form mqtt://HOST:1883.")
        self._loop = asyncio.get_running_loop()
        self._waiting: asyncio.Queue[MQTTMessage | Exception | None] = asyncio.Queue()  # None: connected
        self._is_connected = self._is_closed = False
        self._room = threading.Condition()
        self._waiting_bytes = 0
        self._unconfirmed: deque[tuple[int, MQTTMessage]] = deque()

    async def _connect(self, client: str) -> None:
        """Connect. The broker keeps messages for a client with a name."""
        address = urlsplit(self.url.reveal())
        self._mqtt = Client(
            CallbackAPIVersion.VERSION2,
            client_id=client,
            clean_session=not client,
            protocol=MQTTProtocolVersion.MQTTv311,
            reconnect_on_failure=False,
            manual_ack=True,
        )
        if address.scheme == "mqtts":
            self._mqtt.tls_set_context(ssl.create_default_context())
        if address.username:
            self._mqtt.username_pw_set(unquote(address.username), unquote(address.password or ""))
        self._mqtt.on_connect = self._connected
        self._mqtt.on_disconnect = lambda *about: self._came(ConnectionError(f"the MQTT broker has gone: {about[-2]}"))
        self._mqtt.on_message = lambda _client, _data, message: self._received(message)
        await asyncio.to_thread(self._mqtt.connect, address.hostname or "", address.port or PORTS[address.scheme])
        self._mqtt.loop_start()

    async def close(self) -> None:
        """See Connector.close."""
        if hasattr(self, "_mqtt"):
            with self._room:
                self._is_closed = True
                self._room.notify()
            self._mqtt.on_disconnect = None
            self._mqtt.disconnect()
            await asyncio.to_thread(self._mqtt.loop_stop)

    def _connected(self, client: Client, _data: Any, _flags: Any, reason: Any, _properties: Any) -> None:
        """Subscribe, in the client's thread."""
        if reason.is_failure:
            kind = ConfigError if str(reason) in REFUSED else ConnectionError
            self._came(kind(f"the MQTT broker refuses the connection: {reason}."))
        else:
            client.subscribe([(name, 1) for name in self.filters])
            self._came(None)

    def _received(self, message: MQTTMessage) -> None:
        """Wait for room, in the client's thread. A broker does not limit the messages of QoS 0 that it sends."""
        with self._room:
            self._room.wait_for(lambda: self._waiting_bytes < BUFFER_BYTES or self._is_closed)
            self._waiting_bytes += len(message.payload) + MESSAGE_BYTES
        self._came(message)

    def _came(self, news: MQTTMessage | Exception | None) -> None:
        """Pass something from the client's thread to the source."""
        if not self._loop.is_closed():
            self._loop.call_soon_threadsafe(self._waiting.put_nowait, news)

    async def read(self, unit: Any, position: Any) -> AsyncIterator[Record | CaughtUp]:
        """See Source.read."""
        await self._connect(self.client)
        async for record in self._messages(position or 0):
            yield record

    async def sample(self, unit: Any) -> AsyncIterator[Record | CaughtUp]:
        """See Source.sample. It reads as another client, so that the source's messages stay with the broker."""
        await self._connect("")
        async for record in self._messages(0):
            yield record

    async def _messages(self, number: int) -> AsyncIterator[Record | CaughtUp]:
        while True:
            if self._waiting.empty() and self._is_connected:
                yield CaughtUp()
            news = await self._waiting.get()
            if news is None:
                self._is_connected = True
                continue
            if isinstance(news, Exception):
                raise news
            with self._room:
                self._waiting_bytes -= len(news.payload) + MESSAGE_BYTES
                self._room.notify()
            number += 1
            self._unconfirmed.append((number, news))
            yield Record(self.topic, bytes(news.payload), news.topic, position=number)

    async def confirm(self, unit: Any, position: Any) -> None:
        """See Source.confirm."""
        while self._unconfirmed and self._unconfirmed[0][0] <= position:
            _, message = self._unconfirmed.popleft()
            self._mqtt.ack(message.mid, message.qos)
