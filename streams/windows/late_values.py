"""Brings values of an undeclared type through the repartition topic of a windowed count, in case they are late.

A count needs only keys, so that topic has no values. Each value travels in a header instead, and is decoded only for
``late()``. A value that cannot be encoded is still counted.
"""

import logging
from typing import Any

from ottla.client.spi.records import header_list

from ..rows import Headers, Rows
from ..state.codecs import ExactCodec
from ..steps.step import Step, TaskContext
from .step import VALUE, LateOutput

log = logging.getLogger("ottla.streams")


class LateValues:
    """The codec of such values for one window. ``are_wanted`` is set once the program has called ``late()``."""

    def __init__(self) -> None:
        self.are_wanted = False
        self._codec = ExactCodec(object)

    def encode(self, value: Any, /) -> bytes:
        return self._codec.encode(value)

    def decode(self, data: bytes, /) -> Any:
        return self._codec.decode(data)


class KeysOnlyStep(Step):
    """Removes the values before the repartition topic ``topic``, or with ``late`` moves them into a header."""

    is_undoable = True

    def __init__(self, name: str, context: TaskContext, topic: str, late: LateValues | None) -> None:
        super().__init__(name, context)
        self._topic = topic
        self._late = late

    def feed(self, rows: Rows) -> None:
        self._counts.records += len(rows.values)
        if self._late is not None:
            rows = rows._replace(headers=list(map(self._with_value, rows.headers, rows.values)))
        self.pass_on(rows._replace(values=[None] * len(rows.values)))

    def _with_value(self, headers: Headers, value: Any) -> Headers:
        assert self._late is not None
        try:
            data = self._late.encode(value)
            if 2 * len(data) > self._context.limits.of(self._topic).max_message_bytes:
                raise ValueError(f"its {len(data)} bytes are more than half of max.message.bytes")
            return (*header_list(headers), (VALUE, data))
        except (TypeError, ValueError) as error:  # the record must still be counted
            if self._late.are_wanted and self._counts.may_log(VALUE):
                text = "%s: late() would get None for a value: %s. Give key_by or window_all a codec with value=."
                log.warning(text, self.name, error)
            return headers


class LateValuesOutput(LateOutput):
    """The output of late records, which takes their values from the header VALUE if they have it."""

    def __init__(self, name: str, context: TaskContext, late: LateValues) -> None:
        super().__init__(name, context)
        self._late = late

    def feed(self, rows: Rows) -> None:
        values, failed = list(rows.values), list[int]()
        for index, some in enumerate(rows.headers):
            try:
                if (data := dict(some).get(VALUE)) is not None:
                    values[index] = self._late.decode(data)
            except ValueError as error:  # a version has changed its class
                self._counts.errors += 1
                self._context.failures.handle(
                    self.name, rows.origin(index), error, self._context.on_error, row=rows.row(index)
                )
                failed.append(index)
        headers = [tuple(header for header in some if header[0] != VALUE) for some in rows.headers]
        super().feed(rows._replace(values=values, headers=headers).without(failed))
