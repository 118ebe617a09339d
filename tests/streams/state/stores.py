"""Opens state stores in files."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from ottla.streams import App, Store
from ottla.streams.state.directory import store_files
from ottla.streams.state.storage import ChangelogBounds, Storages
from ottla.streams.state.store import StoreSpec
from ottla.streams.state.task_file import StoreCache, TaskFile

SMALL = 5_000
"""The bytes of memory for a few entries."""


@contextmanager
def opened(path: Path) -> Iterator[Storages]:
    with store_files(path, StoreCache(SMALL), lambda: 0) as storages:
        yield storages


def spec_of(value: Any) -> StoreSpec:
    return App("a").store("s", key=str, value=value).spec


def open_store(file: TaskFile, spec: StoreSpec, end: int = 0) -> Store[str, Any]:
    file.open()
    store: Store[str, Any] = Store(spec, file.layer(spec))
    file.begin(spec.changelog, ChangelogBounds("id", 0, end))
    return store
