"""A fork server. Each child runs one connector as ``ottla connect run`` does, but with short intervals.

A child needs no imports, so it starts in milliseconds, and yet it can get a real SIGKILL or SIGSTOP. It appends its
state and its warnings to a file, as lines of JSON. The server also runs with the source of an earlier release.
"""

import asyncio
import gc
import importlib
import json
import logging
import os
import signal
import sys
import threading
import traceback
from contextlib import suppress
from pathlib import Path

from ottla.client import ConfigError
from ottla.client.group import classic_membership
from ottla.connect import Sink, Source, run
from ottla.connect.configuration import check_connector
from ottla.connect.connector import Connector

INTERVALS = {
    "CHECK_INTERVAL_S": 0.25,
    "MAINTAIN_S": 0.2,
    "VERIFY_S": 0.5,
    "VERIFY_SHARE": 0.1,
    "IDLE_MARGIN_S": 0.5,
    "REFRESH_S": 1.0,
    "PAUSE_MIN_S": 0.1,
    "PAUSE_MAX_S": 1.0,
    "SESSION_S": 12.0,  # a busy machine must cause no rebalance; the test removes dead members itself
    "TRANSACTION_S": 12.0,  # the open transaction of a killed source delays the start of the others
    "OFFSETS_PARTITIONS": 1,
}
"""They replace the constants of these names in all modules of Connect."""
EFFECTS = {"write", "send", "sendmsg", "fsync", "fdatasync", "replace", "rename", "link", "unlink", "truncate"}
EFFECTS |= {"execute", "executemany", "commit", "register"}
"""The built-in functions after which a fault may come. A driver in C calls ``register`` or ``send`` when it waits."""


def shorten_intervals():
    for name, module in list(sys.modules.items()):
        if name.startswith("ottla.connect."):
            vars(module).update({key: value for key, value in INTERVALS.items() if key in vars(module)})
    classic_membership.HEARTBEAT_S_MAX, classic_membership.METADATA_AGE_S = 0.3, 1.0
    Sink.batch_s = 0.02


def is_method(frame, method):
    """A name without a class is that of the connector's method, and not of an adapter's."""
    code = frame.f_code
    if code.co_name == method and "/connect/tasks/" not in code.co_filename:
        return isinstance(frame.f_locals.get("self"), Connector)
    return "." in method and code.co_qualname == method


def plant(number, method, effects):
    """Send this process a signal after so many effects, counted from the first call of a method."""
    has_begun = False

    def observe(frame, event, function):
        nonlocal has_begun, effects
        if not has_begun:
            has_begun = event == "call" and is_method(frame, method)
        elif event == "c_return" and function.__name__ in EFFECTS and not isinstance(function.__self__, str | bytes):
            effects -= 1
        if has_begun and effects == 0:
            effects = -1
            signal.raise_signal(number)

    threading.setprofile(observe)
    sys.setprofile(observe)


class Report(logging.Handler):
    def __init__(self, path):
        super().__init__(logging.WARNING)
        self._descriptor = os.open(path, os.O_WRONLY | os.O_APPEND)

    def add(self, **fields):
        os.writev(self._descriptor, [json.dumps(fields).encode(), b"\n"])

    def emit(self, record):
        self.add(warning=record.getMessage())


async def work(request, report):
    tasks, make_task = [], run.make_task

    def observed(*arguments, **options):
        tasks[:] = [task := make_task(*arguments, **options)]
        if isinstance(task._connector, Source):
            task._poll_interval_s = 0.1
        elif hasattr(task._connector, "check_every_s"):
            task._connector.check_every_s = 0.5
        shorten_intervals()
        return task

    run.make_task = observed
    running = asyncio.create_task(run.run([check_connector(request["name"], request["settings"])], request["servers"]))
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, running.cancel)
    if request["fault"]:
        plant(*request["fault"])
    last = None
    while not (await asyncio.wait([running], timeout=0.04))[0]:
        if tasks and (state := {"is_idle": tasks[0].is_idle, "held": tasks[0].progress.held}) != last:
            report.add(**(last := state))
    if not running.cancelled():
        running.result()


def child(request):
    os.setsid()
    os.chdir(request["directory"])
    os.environ.update(request["environment"])
    os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
    os.dup2(2, 1)
    report, known = Report(request["report"]), set(sys.modules)
    logging.getLogger().addHandler(report)
    try:
        asyncio.run(work(request, report))
    except ConfigError as error:
        report.add(stop=str(error))
    except BaseException:
        report.add(crash=traceback.format_exc())
    report.add(modules=[name for name in sys.modules if name not in known])


def serve():
    children = []
    for request in map(json.loads, sys.stdin):
        for name in request["modules"]:  # those that earlier children have imported
            with suppress(ImportError):
                importlib.import_module(name)
        for pid in request["ended"]:
            children.remove(pid)
            os.waitpid(pid, 0)
        Path(request["report"]).touch()
        with suppress(ConfigError):
            check_connector(request["name"], request["settings"])  # for its imports
        gc.freeze()
        if not (pid := os.fork()):
            try:
                child(request)
            finally:
                os._exit(0)
        children.append(pid)
        print(pid, flush=True)
    for pid in children:
        os.kill(pid, signal.SIGKILL)
        os.waitpid(pid, 0)


if __name__ == "__main__":
    serve()
