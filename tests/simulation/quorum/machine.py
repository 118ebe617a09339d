"""The state machine that the simulated quorum replicates: a few registers, and each request's result. Pure."""

import hashlib
from collections.abc import Callable
from typing import Any, Literal

import msgspec

from ottla.raft.consensus.snapshot_manager import Captured

Kind = Literal["write", "swap", "poison"]
Request = tuple[int, int]
"""(client, sequence) of one request of a client, however often it is proposed."""


class Command(msgspec.Struct, frozen=True, array_like=True):
    """One attempt at one request. ``value`` is unique, and ``expected`` is that of a swap. "poison" raises an error."""

    client: int
    sequence: int
    attempt: int
    kind: Kind
    key: int
    value: int
    expected: int | None = None

    @property
    def request(self) -> Request:
        return self.client, self.sequence

    @property
    def name(self) -> tuple[int, int, int]:
        """The name of this attempt, which is unique in a run."""
        return self.client, self.sequence, self.attempt


class Result(msgspec.Struct, frozen=True, array_like=True):
    """``index`` is the place of the request's effect, and ``held`` the value of the register before it."""

    index: int
    done: bool
    held: int | None


class _State(msgspec.Struct, array_like=True):
    index: int = 0  # of the last command that was applied
    digest: bytes = b""  # of all commands up to there, chained
    registers: dict[int, int] = msgspec.field(default_factory=dict)
    results: dict[int, tuple[int, Result]] = msgspec.field(default_factory=dict)  # per client, of its last request


class Machine:
    """A state machine. It calls ``restored(index, digest)`` for each state from a snapshot."""

    def __init__(self, restored: Callable[[int, bytes], None] = lambda index, digest: None) -> None:
        self._state = _State()
        self._restored = restored

    @property
    def index(self) -> int:
        return self._state.index

    @property
    def digest(self) -> bytes:
        return self._state.digest

    @property
    def registers(self) -> dict[int, int]:
        """Return the values of all registers."""
        return self._state.registers

    def renumber(self, index: int) -> None:
        """Move the last command to this index."""
        self._state.index = index

    def get(self, key: int) -> int | None:
        """Return the value of a register."""
        return self._state.registers.get(key)

    def apply(self, index: int, data: bytes) -> tuple[bytes, bool]:
        """Return the result as bytes, and whether the request had its effect now. Raises an error for poison."""
        state = self._state
        command = msgspec.msgpack.decode(data, type=Command)
        state.index = index
        state.digest = hashlib.blake2b(state.digest + b"%d " % index + data, digest_size=16).digest()
        if command.kind == "poison":
            raise ValueError("poison")
        sequence, result = state.results.get(command.client, (-1, None))
        if result is not None and sequence >= command.sequence:
            return msgspec.msgpack.encode(result), False
        held = state.registers.get(command.key)
        done = command.kind == "write" or held == command.expected
        if done:
            state.registers[command.key] = command.value
        result = Result(index, done, held)
        state.results[command.client] = command.sequence, result
        return msgspec.msgpack.encode(result), True

    def capture(self) -> Captured:
        data = msgspec.msgpack.encode(self._state)
        return Captured(1, lambda: data)

    def restore(self, data: bytes) -> Callable[[], None]:
        try:
            state: Any = msgspec.msgpack.decode(data, type=_State)
        except msgspec.MsgspecError as error:
            raise ValueError(str(error)) from error

        def put() -> None:
            self._state = state
            self._restored(state.index, state.digest)

        return put
