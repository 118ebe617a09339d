"""A client in a process of its own, which gets its commands as lines (README.md)."""

import json
import subprocess
import threading
from base64 import b64decode, b64encode
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from queue import Empty, Queue
from typing import Any, NamedTuple

RESPONSE_TIMEOUT_S = 90.0
"""Every command takes less time, unless the client hangs."""


class Sent(NamedTuple):
    """A record to produce."""

    value: bytes | None
    key: bytes | None = None
    headers: tuple[tuple[str, bytes], ...] = ()
    timestamp: int | None = None
    partition: int | None = None


class Got(NamedTuple):
    """A record as it was consumed."""

    topic: str
    partition: int
    offset: int
    key: bytes | None
    value: bytes | None
    headers: tuple[tuple[str, bytes], ...]
    timestamp: int

    @property
    def content(self) -> Sent:
        return Sent(self.value, self.key, self.headers, self.timestamp, self.partition)


class ClientFailed(Exception):
    """The client's report of a failure. ``code`` is Kafka's number, if the client names it."""

    def __init__(self, error: dict[str, Any]) -> None:
        super().__init__(f"{error.get('name')}: {error.get('message')}")
        self.code: int | None = error.get("code")
        self.name = str(error.get("name"))


class NoResponse(AssertionError):
    """The client hangs."""


class NotOffered(Exception):
    """The client cannot do this."""


class Worker:
    """One client in its process."""

    def __init__(
        self,
        name: str,
        command: Sequence[str],
        servers: str,
        log: Path,
        directory: Path,
        login: Mapping[str, str] | None = None,
    ) -> None:
        self.name = name
        self._login = {} if login is None else {"login": login}
        self._command, self._servers, self._directory = command, servers, directory
        self._log = log.open("ab")
        self._start()

    def _start(self) -> None:
        self._process = subprocess.Popen(
            self._command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=self._log, cwd=self._directory
        )
        self._responses: Queue[bytes] = Queue()
        self._reader = threading.Thread(target=self._read, args=(self._process, self._responses), daemon=True)
        self._reader.start()
        hello = self._ask("hello", servers=self._servers, **self._login)["ok"]
        self.version = str(hello["version"])
        self.lacks = frozenset(hello.get("lacks", ()))
        self.interfaces: tuple[str, ...] = tuple(hello.get("interfaces", ()))

    @staticmethod
    def _read(process: subprocess.Popen[bytes], responses: Queue[bytes]) -> None:
        assert process.stdout is not None
        with process.stdout:
            for line in process.stdout:
                responses.put(line)
        responses.put(b"")

    def do(self, what: str, **fields: Any) -> Any:
        """Run a command, and return its answer.

        Raises ClientFailed or NotOffered, or AssertionError if the client hangs or dies. The next case then has a new
        process.
        """
        if self._process.poll() is not None:
            self._end()
            self._start()
        try:
            response = self._ask(what, **fields)
        except AssertionError:
            self._process.kill()
            self._process.wait()
            raise
        if "unsupported" in response:
            raise NotOffered(response["unsupported"])
        if "error" in response:
            raise ClientFailed(response["error"])
        return response["ok"]

    def _ask(self, what: str, **fields: Any) -> Any:
        assert self._process.stdin is not None
        self._process.stdin.write(json.dumps({"do": what, **fields}).encode() + b"\n")
        self._process.stdin.flush()
        try:
            line = self._responses.get(timeout=RESPONSE_TIMEOUT_S)
        except Empty:
            raise NoResponse(f"{self.name} did not answer {what} within {RESPONSE_TIMEOUT_S:g} s") from None
        assert line, f"{self.name} ended in {what}; see {self._log.name}"
        return json.loads(line)

    def restart(self) -> None:
        """Replace the process by one without connections and cached metadata."""
        self._end()
        self._start()

    def close(self) -> None:
        self._end()
        self._log.close()

    def _end(self) -> None:
        """End the process by closing its input, or else by its id."""
        assert self._process.stdin is not None
        self._process.stdin.close()
        try:
            self._process.wait(10)
        except subprocess.TimeoutExpired:
            self._process.kill()
            self._process.wait()
        self._reader.join(10)  # a child of a killed process may still hold the pipe

    # --- the client's abilities ---------------------------------------------------------------------------------------

    def writable(self, records: Iterable[Sent]) -> list[Sent]:
        """Return the records that the client can write, without the timestamps if it cannot set them."""
        kept = [each for each in records if not ("empty key" in self.lacks and each.key == b"")]
        if "zero byte in header" in self.lacks:
            kept = [each for each in kept if not any(b"\0" in value for _, value in each.headers)]
        return [each._replace(timestamp=None) for each in kept] if "timestamp" in self.lacks else kept

    def sees(self, read: "Got", written: Sent) -> bool:
        """Return whether the client shows the written record as ``read``."""
        headers = written.headers
        if "zero byte in header" in self.lacks:
            headers = tuple((name, value.split(b"\0")[0]) for name, value in headers)
        if "reading empty bytes" in self.lacks:
            read, written = (each._replace(key=each.key or None, value=each.value or None) for each in (read, written))
        expected = (written.key, written.value, headers)
        return (read.key, read.value, read.headers) == expected and written.timestamp in (read.timestamp, None)

    # --- commands ----------------------------------------------------------------------------------------------------

    def produce(self, topic: str, records: Iterable[Sent], **options: Any) -> list[tuple[int, int]]:
        """Send records, and return the partition and offset of each once all are acknowledged."""
        encoded = [
            {
                "key": encode(record.key),
                "value": encode(record.value),
                "headers": [[name, encode(value)] for name, value in record.headers],
                "timestamp": record.timestamp,
                "partition": record.partition,
            }
            for record in records
        ]
        return [(p, o) for p, o in self.do("produce", topic=topic, records=encoded, **options)]

    def consume(self, topic: str, count: int, timeout_s: float = 30.0, **options: Any) -> list[Got]:
        """Return so many records from the start of the topic, by partition and offset."""
        found = self.do("consume", topic=topic, count=count, timeout_s=timeout_s, **options)
        return sorted(records(found), key=_place)

    def poll(self, member: str, count: int, timeout_s: float = 30.0) -> list[Got]:
        return records(self.do("poll", member=member, count=count, timeout_s=timeout_s))

    def admin(self, call: str, **fields: Any) -> Any:
        return self.do("admin", call=call, **fields)


def _place(record: Got) -> tuple[str, int, int]:
    return record.topic, record.partition, record.offset


def records(response: list[dict[str, Any]]) -> list[Got]:
    return [
        Got(
            each["topic"],
            each["partition"],
            each["offset"],
            decode(each["key"]),
            decode(each["value"]),
            tuple((name, decode(value) or b"") for name, value in each["headers"]),
            each["timestamp"],
        )
        for each in response
    ]


def encode(data: bytes | None) -> str | None:
    return None if data is None else b64encode(data).decode()


def decode(text: str | None) -> bytes | None:
    return None if text is None else b64decode(text)
