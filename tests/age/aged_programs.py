"""Programs that keep a position, on a node whose clock a test advances. They share that clock, except for the SDK."""

import asyncio
import os
import sys
from contextlib import AsyncExitStack, asynccontextmanager

from aiohttp import ClientConnectorError, ClientSession, web

import ottla.client as ottla
from tests.helpers.fake_clock import DAY_S, FakeClock
from tests.helpers.polling import until
from tests.helpers.ports import free_ports
from tests.processes.harness import Cluster

CHECKS = ("offsets.retention.check.interval.ms=500", "log.retention.check.interval.ms=500", "clock.jump.grace.ms=1000")
# The interval at which transactional ids are swept has no setting.
NODE = (
    "import runpy, ottla.broker.server.coordinators as it; it.TRANSACTION_SWEEP_S = 0.5; "
    "runpy.run_module('ottla.cli.main', run_name='__main__')"
)


class Site:
    """One node, a client, and the commands that run against them."""

    def __init__(self, directory, stack, settings):
        self.directory, self.stack = directory, stack
        self.clock = FakeClock(directory / "clock")
        self.cluster = Cluster(directory, 1, *(f"--set={each}" for each in (*CHECKS, *settings)), kafka=True)
        self.node = self.cluster.node(1)
        self.node.command = (sys.executable, "-c", NODE, "start")
        self.node.environment = {k: v for k, v in os.environ.items() if not k.startswith("OTTLA_")}
        self.node.environment |= self.clock.environment
        self.client = None

    def logs(self):
        return "\n".join(f"{path.name}: {path.read_text()[-2000:]}" for path in self.directory.glob("*.log"))

    async def until(self, condition, **options):
        return await until(condition, explain=self.logs, interval_s=0.3, timeout_s=120, **options)

    async def spawn(self, name, *arguments):
        environment = {**self.node.environment, "OTTLA_SERVERS": self.node.address}
        with (self.directory / f"{name}.log").open("ab") as log:
            command = (sys.executable, "-m", "ottla.cli.main", *arguments)
            process = await asyncio.create_subprocess_exec(
                *command, stdout=log, stderr=log, env=environment, cwd=self.directory
            )
        self.stack.push_async_callback(_kill, process)
        return process

    def now_ms(self):
        return self.client.cluster.clock.now_ms() + self.clock.offset_s * 1000

    async def send(self, topic, values):
        """Send in a transaction, whose id stays in use while the days pass."""
        async with self.client.transaction(f"to-{topic}", key=str, value=str) as transaction:
            for value in values:
                transaction.send_nowait(topic, value, "key", timestamp_ms=self.now_ms())

    async def values(self, topic):
        async with self.client.consumer(topic, value=str) as consumer:
            return [record.value async for record in consumer.read_to_end()]

    async def pass_days(self, days, emptied):
        """Advance the clock, and wait until groups have expired, and retention has emptied these topics."""
        admin = self.client.admin
        await admin.set_offsets("witness", "earliest", topics=emptied)
        self.clock.set(self.clock.offset_s + days * DAY_S)

        async def has_expired():
            partitions = [each for topic in emptied for each in (await admin.describe_topic(topic)).partitions]
            is_listed = any(each.group_id == "witness" for each in (await admin.list_groups()).groups)
            return not is_listed and all(each.start_offset == each.end_offset for each in partitions)

        await self.until(has_expired)


async def _kill(process):
    if process.returncode is None:
        process.kill()
    await process.wait()


@asynccontextmanager
async def site_in(directory, *settings, retention_ms=7000 * DAY_S):
    async with AsyncExitStack() as stack:
        site = Site(directory, stack, settings)
        await stack.enter_async_context(site.cluster)
        site.client = await stack.enter_async_context(ottla.connect(site.node.address))
        await site.client.admin.alter_broker_config(None, {"log.retention.ms": retention_ms})
        yield site


class Program:
    """A program that must handle each value of ``feed`` once. ``results`` returns what it has handled."""

    def __init__(self, site):
        self.site, self.name = site, type(self).__name__.lower()
        self.handled = []

    async def prepare(self):
        pass

    async def feed(self, values):
        await self.site.send(self.name, values)

    async def results(self):
        return self.handled

    async def is_settled(self):
        """Whether it has committed all of its input."""
        return (await self.site.client.admin.describe_group(self.group)).lag == 0

    @property
    def group(self):
        return self.name


class Group(Program):
    """It begins at the end, so it skips records if it is taken for a new group."""

    def open(self):
        return self.site.client.consumer(self.name, group=self.name, start="latest", value=str)

    async def start(self):
        self._opened = await self.site.stack.enter_async_context(AsyncExitStack())
        self._reader = await self._opened.enter_async_context(self.open())
        self._task = asyncio.create_task(self._read())
        self.site.stack.callback(self._task.cancel)

    async def _read(self):
        async for record in self._reader:
            self.handled.append(record.value)

    async def stop(self):
        self._task.cancel()
        await asyncio.wait([self._task])
        await self._opened.aclose()


class Queue(Group):
    def open(self):
        return self.site.client.queue(self.name, group=self.name, start="latest", value=str)


class Command(Program):
    async def start(self):
        self._process = await self.site.spawn(self.name, *self.arguments)

    async def stop(self):
        self._process.terminate()
        await self._process.wait()


class Streams(Command):
    """The values are 1, 2, 3 and so on, and so are the counts."""

    arguments = ("streams", "run", "app.py", "--data", "state", "--http", "127.0.0.1:0")

    async def prepare(self):
        await self.site.client.admin.create_topic("totals", 1, config={"retention.ms": -1})
        (self.site.directory / "app.py").write_text(
            'from ottla.streams import App\napp = App("streams")\n'
            'app.stream("streams", key=str, value=str).count("counts").map(str).to("totals")\n'
        )

    async def results(self):
        return [str(n + 1) for n in range(max(map(int, await self.site.values("totals")), default=0))]


class Connector(Command):
    def configure(self, **settings):
        lines = "".join(f"{name} = {value!r}\n" for name, value in settings.items())
        (self.site.directory / f"{self.name}.toml").write_text(f"[{self.name}]\n{lines}")
        self.arguments = ("connect", "run", f"{self.name}.toml")

    @property
    def group(self):
        return f"connect-{self.name}"


class FilesSink(Connector):
    async def prepare(self):
        self.configure(use="files-sink", topics=[self.name], directory="out")

    async def results(self):
        files = sorted(path for path in (self.site.directory / "out").rglob("[!.]*") if path.is_file())
        return [line for path in files for line in path.read_text().split()]

    async def is_settled(self):
        return True  # it is stopped directly after its write, which a transaction marker follows


class HttpSink(Connector):
    async def prepare(self):
        async def receive(request):
            self.handled.append(await request.text())
            return web.Response()

        (port,), runner = free_ports(1), web.ServerRunner(web.Server(receive))
        await runner.setup()
        self.site.stack.push_async_callback(runner.cleanup)
        await web.TCPSite(runner, "127.0.0.1", port).start()
        self.configure(use="http-sink", topics=[self.name], url=f"http://127.0.0.1:{port}/")


class FilesSource(Connector):
    async def prepare(self):
        self.configure(use="files-source", topic=self.name, files="in.txt")

    async def feed(self, values):
        with (self.site.directory / "in.txt").open("a") as file:
            file.writelines(f"{value}\n" for value in values)

    async def results(self):
        return await self.site.values(self.name)

    async def is_settled(self):
        return True


class HttpSource(FilesSource):
    """Its sender repeats a request only while the source starts."""

    async def start(self):
        self._is_starting = True
        await super().start()

    async def prepare(self):
        self._address, self._unsent = f"127.0.0.1:{free_ports(1)[0]}", []
        self.configure(use="http-source", topic=self.name, listen=self._address)

    async def feed(self, values):
        self._unsent += values

    async def results(self):
        async with ClientSession() as session:
            while self._unsent:
                try:
                    async with session.post(f"http://{self._address}/", data=self._unsent[0]) as response:
                        if self._is_starting and response.status == 503:
                            break
                        assert response.status == 204
                        self._is_starting = False
                except ClientConnectorError:
                    break
                del self._unsent[0]
        return await super().results()
