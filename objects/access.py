"""Access to an object store without importing its client library: credentials, and threads for blocking requests."""

import asyncio
import configparser
import queue
import re
import threading
from collections.abc import Awaitable, Callable, Mapping
from concurrent.futures import Future
from contextlib import suppress
from pathlib import Path
from typing import Any, TypeVar

from ottla.common.text_files import NotText, one_line_end, read_text

T = TypeVar("T")

KEYS = ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN")
"""Names of the keys in the environment, and in lower case in files. The last one may be missing."""
THREADS_MAX = 48
"""Enough for 32 downloads and a node's background jobs."""
IDLE_S = 60.0
LIKE_URL = re.compile(r".*://|[\s'\"]*[a-z][\w+.-]*:[/\\]|\s*(s3[an]?|gcs|gs|az|https?)\s*([:;\\]|//)", re.IGNORECASE)
"""A URL, or one with a typo: s3:/bucket, s3//bucket, s3:bucket."""


class BadAccess(Exception):
    """A remote store's URL, credentials or another setting is invalid. Message and hint contain no credentials."""

    def __init__(self, message: str, hint: str = "") -> None:
        super().__init__(message)
        self.message = message
        self.hint = hint


# --- URLs -------------------------------------------------------------------------------------------------------------


def is_bucket_url(text: str) -> bool:
    """Return whether ``text`` names a bucket, not a directory. Raises BadAccess for a mistyped URL."""
    if re.match(r"s3://[^/\s]+(/|$)", text):
        return True
    if not text.strip() or LIKE_URL.match(text):
        hint = f"For a directory of this name, write ./{text}" if text.strip() and "://" not in text else ""
        raise BadAccess(f"{text!r} is neither a directory nor s3://BUCKET/PREFIX.", hint)
    return False


# --- keys -------------------------------------------------------------------------------------------------------------


def read_keys(file: Path | None, environment: Mapping[str, str], hint: str) -> dict[str, str]:
    """Return the S3 credentials in ``file``, or in ``environment`` without a file, under obstore's option names.

    Raises OSError and BadAccess. The BadAccess has ``hint`` if the key id or the secret key is missing.
    """
    if file is None:
        found, where = {name: environment.get(name, "") for name in KEYS}, "the environment"
    else:
        found, where = _read(file), str(file)
    if missing := [name for name in KEYS[:2] if not found[name]]:
        raise BadAccess(f"{where} has no {' and no '.join(missing)}.", hint)
    return {name.lower().removeprefix("aws_"): value.strip() for name, value in found.items() if value}


def _read(file: Path) -> dict[str, str]:
    """Return the credentials in the section ``default`` of an AWS credentials file. Its header may be omitted."""
    parser = configparser.ConfigParser(interpolation=None)
    try:
        text = one_line_end(read_text(file.read_bytes()))
        with suppress(configparser.MissingSectionHeaderError):
            parser.read_string(text)
        if not parser.sections():
            parser.read_string(f"[default]\n{text}")
        section = parser["default"]
    except KeyError:
        raise BadAccess(f"{file} has no section [default]. Other profiles are not read.") from None
    except configparser.Error, NotText:  # the message may have a key
        raise BadAccess(f"{file} is not a file with lines such as aws_access_key_id = ...") from None
    return {name: section.get(name.lower(), "") for name in KEYS}


# --- threads ----------------------------------------------------------------------------------------------------------


class StoreThreads:
    """Runs blocking calls in daemon threads, which, unlike a ThreadPoolExecutor's, do not delay the exit.

    A request to a bucket or to a network file system may hang, and cannot be interrupted. Threads are started when they
    are needed, and end after IDLE_S without a call. A call that is cancelled before it has begun never runs.
    """

    def __init__(self, threads_max: int = THREADS_MAX) -> None:
        self._threads_max = threads_max
        self._calls: queue.SimpleQueue[tuple[Future[Any], Callable[[], Any]] | None] = queue.SimpleQueue()
        self._lock = threading.Lock()
        self._threads = 0
        self._unfinished = 0

    def __call__(self, call: Callable[[], T], /) -> Awaitable[T]:
        future: Future[T] = Future()
        with self._lock:
            if self._threads < min(self._unfinished + 1, self._threads_max):
                threading.Thread(target=self._work, name="remote-store", daemon=True).start()
                self._threads += 1
            self._unfinished += 1
            self._calls.put((future, call))
        return asyncio.wrap_future(future)

    def stop(self) -> None:
        """Tell the threads to end once the queued calls are done. Does not wait."""
        with self._lock:
            for _ in range(self._threads):
                self._calls.put(None)

    def _work(self) -> None:
        while True:
            try:
                if not self._run(self._calls.get(timeout=IDLE_S)):
                    return
            except queue.Empty:
                with self._lock:
                    if self._threads > self._unfinished:
                        self._threads -= 1
                        return

    def _run(self, work: tuple[Future[T], Callable[[], T]] | None) -> bool:
        """Run one queued call and resolve its future. Returns False if ``work`` is None, the signal to exit.

        This is a separate method so that an idle thread holds no reference to its last call's data.
        """
        if work is None:
            with self._lock:
                self._threads -= 1
            return False
        future, call = work
        if future.set_running_or_notify_cancel():
            try:
                future.set_result(call())
            except BaseException as error:  # a panic in the library is no Exception
                future.set_exception(error if isinstance(error, Exception) else RuntimeError(repr(error)))
        with self._lock:
            self._unfinished -= 1
        return True
