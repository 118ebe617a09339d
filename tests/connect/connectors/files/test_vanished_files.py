"""The readers and positions of vanished files end, and a file that returns in time is not read twice."""

import asyncio
import os
import shutil
from contextlib import asynccontextmanager

import pytest

from ottla.common.clock import SystemClock
from ottla.common.tasks import cancel_and_wait
from ottla.connect import Record, Source
from ottla.connect.connectors.files import finder, source as source_module
from ottla.connect.connectors.files.finder import FORMER_MAX
from ottla.connect.connectors.files.positions import KEEP_S, KEEP_S_MIN, SETTLE_S
from ottla.connect.tasks.encoding import position_of
from ottla.connect.tasks.source import task as source_task
from ottla.connect.testing import MemoryOffsetStore, read_source
from ottla.connect.testing.sources import _source_task
from tests.helpers.polling import until, while_running

from .sources import source

YEAR_S = 365 * 86_400


class Inbox:
    """A directory with a source, and that source's clock."""

    def __init__(self, parent):
        self.path, self.away = parent / "inbox", parent / "away"
        self.path.mkdir()
        self.store = MemoryOffsetStore()
        self.passed_s = self.wrong_s = self.scans = 0

    def monotonic(self):
        return self.passed_s

    def now_ms(self):
        return SystemClock().now_ms() + int(1000 * (self.passed_s + self.wrong_s))

    @asynccontextmanager
    async def running(self, **settings):
        made = source(self.path, "**", **settings)
        made._clock, scan = self, made.units

        def units():
            self.scans += 1
            return scan()

        made.units = units
        self.task = _source_task(made, self.store)
        self._running = asyncio.create_task(self.task.run())
        try:
            await self.settle()
            yield
            await self.settle()
        finally:
            await cancel_and_wait(self._running)

    async def settle(self):
        """Wait until all files are read, and no reader is left."""
        scans, task = self.scans + 2, self.task
        condition = while_running(self._running, lambda: self.scans >= scans and task.is_idle and not task._readers)
        await until(condition, interval_s=0.002)

    async def wait(self, seconds):
        for step_s in (0, seconds, SETTLE_S):
            self.passed_s += step_s
            await self.settle()

    def put(self, name, text=None):
        (new := self.path.with_name("new")).write_text(f"{text or name}\n")
        (self.path / name).parent.mkdir(exist_ok=True)
        new.rename(self.path / name)

    def leave(self, how):
        if how == "moved":
            self.away.mkdir(exist_ok=True)
            for each in list(self.path.iterdir()):
                each.rename(self.away / each.name)
        else:
            self.path.rename(self.away)
            if how == "empty":
                self.path.mkdir()

    def come_back(self, *, as_copies=False):
        (shutil.copytree(self.away, self.away.with_name("copy")) if as_copies else self.away).rename(self.path)

    @property
    def values(self):
        return sorted(value.decode() for _, _, value in self.store.seen)

    @property
    def stored(self):
        positions = map(position_of, self.store.stored.values())
        return sorted(os.path.basename(each["path"]) for each in positions if "path" in each)


@pytest.fixture
def inbox(tmp_path, monkeypatch):
    monkeypatch.setattr(source_module, "TIMESTAMP_S", -1.0)
    return Inbox(tmp_path)


async def test_only_the_positions_of_present_files_outlast_a_day(inbox):
    inbox.put("a")
    inbox.put("monday/b")
    async with inbox.running():
        inbox.leave("moved")
        inbox.put("c")
        await inbox.wait(KEEP_S - 2 * SETTLE_S)
        assert inbox.stored == ["a", "b", "c"]
        await inbox.wait(2 * SETTLE_S)
        assert inbox.stored == ["c"]
        assert [name for name, value in vars(inbox.task).items() if isinstance(value, dict | set) and value] == []
    assert inbox.values == ["a", "c", "monday/b"]


@pytest.mark.parametrize("as_copies", [False, True])
@pytest.mark.parametrize("wrong_s", [-YEAR_S, YEAR_S])
@pytest.mark.parametrize(("how", "absent_s"), [("moved", KEEP_S_MIN / 2), ("empty", YEAR_S), ("missing", YEAR_S)])
async def test_a_file_that_returns_is_not_read_twice(inbox, how, absent_s, wrong_s, as_copies):
    inbox.put("a")
    async with inbox.running():
        inbox.leave(how)
        inbox.wrong_s = wrong_s
        await inbox.wait(absent_s)
    async with inbox.running():
        await inbox.wait(absent_s)
        with (inbox.away / "a").open("a") as file:
            file.write("more\n")
        inbox.come_back(as_copies=as_copies)
        await inbox.wait(YEAR_S)
    assert (inbox.values, inbox.stored) == (["a", "more"], ["a"])


async def test_nothing_expires_just_after_the_process_was_suspended(inbox):
    inbox.put("a")
    async with inbox.running():
        inbox.leave("moved")
        await inbox.settle()
        inbox.passed_s += YEAR_S
    assert inbox.stored == ["a"]


async def test_positions_expire_although_the_worker_is_restarted_often(inbox):
    inbox.put("a")
    for _ in range(4):
        async with inbox.running():
            inbox.leave("moved")
            await inbox.wait(KEEP_S / 2)
    assert inbox.stored == []


async def test_an_emptied_directory_is_not_listed_until_it_changes(inbox, monkeypatch):
    monkeypatch.setattr(finder, "LARGE_DIRECTORY_BYTES", 0)
    os.utime(inbox.path, (0, 0))
    async with inbox.running():
        await inbox.wait(0)
        with monkeypatch.context() as patch:
            patch.setattr(finder, "glob", None)
            await inbox.settle()
        inbox.put("a")
    assert inbox.values == ["a"]


async def test_a_new_file_with_an_old_name_is_read(inbox):
    async with inbox.running():
        for text in "123":
            inbox.put("a", text)
            await inbox.settle()
            inbox.leave("moved")
            await inbox.settle()
    assert inbox.values == ["1", "2", "3"]


async def test_new_files_with_an_old_inode_are_read_and_its_first_file_may_return(inbox):
    names, inode = list("abcdefghij"[: FORMER_MAX + 3]), inbox.path.with_name("inode")
    async with inbox.running():
        for name in names:
            inode.write_text(f"{name}\n")
            inode.rename(inbox.path / name)
            await inbox.settle()
            (inbox.path / name).rename(inode)
            await inbox.settle()
    inbox.put("a")
    async with inbox.running():
        await inbox.wait(KEEP_S)
    assert (inbox.values, inbox.stored) == (names, ["a"])


@pytest.mark.parametrize(("first", "settings"), [("007", {}), ("7", {"infer_types": False})])
async def test_the_types_of_columns_outlast_their_files(inbox, first, settings):
    inbox.put("a.csv", f"code,name\n{first},a")
    async with inbox.running(**settings):
        inbox.leave("moved")
        await inbox.wait(KEEP_S)
    assert inbox.stored == []
    async with inbox.running():
        inbox.put("b.csv", "code,name\n8,b")
    assert inbox.values[1] == '{"code":"8","name":"b"}'


async def test_a_source_is_not_idle_while_files_wait_for_a_reader(inbox, monkeypatch):
    monkeypatch.setattr(source_task, "STARTING_MAX", 2)
    monkeypatch.setattr(source_module, "BACKLOG_FILES", 2)
    for name in "abcdefg":
        inbox.put(name)
    assert len(await read_source(source(inbox.path))) == 7


async def test_the_reader_of_any_unlisted_unit_ends_and_later_resumes():
    listed, values = ["a"], [b"1"]

    class Listing(Source):
        async def units(self):
            return listed

        async def read(self, unit, position):
            for number in range(position or 0, len(values)):
                yield Record("t", values[number], position=number + 1)

    task = _source_task(Listing(), store := MemoryOffsetStore())
    running = asyncio.create_task(task.run())
    await until(lambda: store.records)
    listed.clear()
    await until(lambda: not task._readers)
    listed.append("a")
    values.append(b"2")
    await until(lambda: len(store.records) > 1)
    await cancel_and_wait(running)
    assert [each.value for each in store.records] == values
