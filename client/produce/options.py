"""The producer's options, and the header for delayed delivery."""

import math
from dataclasses import dataclass
from datetime import datetime
from typing import Any, Literal

from ottla.common.clock import Clock
from ottla.common.durations import Duration, convert_durations, seconds_from_zero
from ottla.log.batch.compression import Compression, require_codec
from ottla.protocol.jobs import DELIVER_AT
from ottla.protocol.produce import ACKS_ALL, ACKS_LEADER, ACKS_NONE

from ..cluster.limits import SECONDS_MAX
from ..consume.arguments import check_timeout
from ..errors import ConfigError
from .accumulator import BatchLimits
from .appender import HeadersLike, header_list
from .partitioner import Partitioner, partition_for_key

NUMBERS = ("batch_size", "buffer_bytes", "max_in_flight", "delivery_timeout_s", "request_timeout_s", "linger_ms")
BATCH_SIZE = 64 << 10


@dataclass(frozen=True, slots=True)
class ProducerOptions:
    """The options of a producer.

    * ``acks``: "all" (in-sync replicas), 1 (leader) or 0 (no acknowledgement: no offsets, and losses go unnoticed).
    * ``idempotent``: store each record once despite retries. None means True if acks is "all".
    * ``linger_ms``: the longest time that a batch waits for more records. If a caller waits for the batch, as ``send``
      does, it lingers only behind other requests.
    * ``batch_size``, ``buffer_bytes``: limits in bytes, for a batch and for all unacknowledged records. With the
      default ``batch_size``, 64 KiB, batches grow to 1 MiB while they wait for others, which costs the brokers less.
    * ``max_in_flight``: requests per broker, 1 to 5. To keep order without idempotence, a partition has only one batch
      in flight, unless acks is 0.
    * ``delivery_timeout_s``: the time after which a record's future fails with DeliveryTimeout.
    * ``partitioner``: the function that chooses the partition of records with a key.
    * ``wait_for_space``: retry while the leader's disk is full. With False, such records fail at once.
    * ``on_error``: records of ``send_nowait`` that fail are logged. With "raise", ``flush`` or the end of the
      block also raises DeliveryFailed. "log" is for a program that checks the futures, or that may lose records.
    """

    acks: str | int = "all"
    idempotent: bool | None = None
    linger_ms: float = 5
    batch_size: int = BATCH_SIZE
    compression: str = "none"
    buffer_bytes: int = 64 << 20
    delivery_timeout_s: float = 120
    request_timeout_s: float = 30
    max_in_flight: int = 5
    partitioner: Partitioner = partition_for_key
    wait_for_space: bool = True
    on_error: Literal["log", "raise"] = "raise"

    @property
    def acks_number(self) -> int:
        """``acks`` as the protocol's number: -1, 0 or 1. Raises ConfigError."""
        try:
            return {"all": ACKS_ALL, "-1": ACKS_ALL, "1": ACKS_LEADER, "0": ACKS_NONE}[str(self.acks)]
        except KeyError:
            raise ConfigError(f"acks is {self.acks!r}.", hint='Give "all", 1 or 0.') from None

    @property
    def is_idempotent(self) -> bool:
        """Whether the producer is idempotent, with the default applied."""
        return self.acks_number == ACKS_ALL if self.idempotent is None else self.idempotent

    def __post_init__(self) -> None:
        convert_durations(self, "linger_ms", "delivery_timeout_s", "request_timeout_s")

    def check(self) -> None:
        """Check the options. Raises ConfigError."""
        if self.is_idempotent and self.acks_number != ACKS_ALL:
            raise ConfigError('idempotent needs acks="all".', hint="Leave idempotent out, or set it to False.")
        if not isinstance(self.compression, str) or self.compression.upper() not in Compression.__members__:
            names = ", ".join(name.lower() for name in Compression.__members__)
            raise ConfigError(f"compression is {self.compression!r}.", hint=f"Give one of {names}.")
        require_codec(Compression[self.compression.upper()])
        if self.idempotent not in (None, True, False):
            raise ConfigError(f"idempotent is {self.idempotent!r}.", hint="Set it to True or False, or leave it out.")
        if self.on_error not in ("log", "raise"):
            raise ConfigError(f"on_error is {self.on_error!r:.100}.", hint='Give "log" or "raise".')
        if not callable(self.partitioner):
            raise ConfigError(f"partitioner is {self.partitioner!r}.", hint="Give a function of a key and a count.")
        for name in NUMBERS:
            self._check_number(name, getattr(self, name))
        if self.max_in_flight > 5:
            raise ConfigError(f"max_in_flight is {self.max_in_flight}.", hint="Give a number from 1 to 5.")
        check_timeout("request_timeout_s", self.request_timeout_s)

    @staticmethod
    def _check_number(name: str, value: Any) -> None:
        is_time = name.endswith(("_s", "_ms"))
        is_number = isinstance(value, int | float) and not isinstance(value, bool) and not math.isnan(value)
        if not is_number or not (is_time or isinstance(value, int)):
            raise ConfigError(f"{name} is {value!r}.", hint=f"Give a {'number' if is_time else 'whole number'}.")
        if value < 0 or (value == 0 and name != "linger_ms"):
            limit = "not be negative" if name == "linger_ms" else "be above 0"
            raise ConfigError(f"{name} is {value}.", hint=f"It must {limit}.")

    def limits(self) -> BatchLimits:
        in_flight_max = self.max_in_flight if self.is_idempotent or self.acks_number == ACKS_NONE else 1
        return BatchLimits(
            batch_bytes=self.batch_size,
            buffer_bytes=self.buffer_bytes,
            linger_s=self.linger_ms / 1000,
            delivery_timeout_s=self.delivery_timeout_s,
            in_flight_max=in_flight_max,
            idempotent=self.is_idempotent,
            compression=Compression[self.compression.upper()],
            grows=self.batch_size == BATCH_SIZE,
        )


# --- delayed delivery -------------------------------------------------------------------------------------------------


def with_delivery(
    headers: HeadersLike, delay_s: Duration | None, deliver_at: datetime | None, clock: Clock
) -> HeadersLike:
    """Return ``headers`` plus the header that delays a record's delivery to a queue's workers. Raises ConfigError."""
    if delay_s is not None and deliver_at is not None:
        raise ConfigError("a record has either a delay_s or a deliver_at.", hint="Leave one of them out.")
    if deliver_at is not None:
        if not isinstance(deliver_at, datetime):
            raise ConfigError(f"deliver_at is {deliver_at!r:.100}.", hint="Give a datetime.")
        time_ms = int(deliver_at.timestamp() * 1000)
    else:
        if delay_s is None or (seconds := seconds_from_zero("delay_s", delay_s)) > 1000 * SECONDS_MAX:
            raise ConfigError(f"delay_s is {delay_s!r:.100}.", hint="The maximum is 68 years.")
        time_ms = clock.now_ms() + int(seconds * 1000)
    return (*header_list(headers), (DELIVER_AT, b"%d" % max(0, time_ms)))
