"""Three RabbitMQ nodes on loopback with a quorum queue, for comparison with Ottla's queues.

The server comes from Debian or conda-forge. ``RABBITMQ`` names the directory of its commands if they are not in PATH.
"""

import asyncio
import os
import shutil
import subprocess
from pathlib import Path

from tests.helpers.ports import free_ports

QUEUE = "jobs"


def rabbit_home() -> str | None:
    """Return the directory of the server's commands, if it is installed."""
    found = shutil.which("rabbitmq-server", path=f"{os.environ.get('RABBITMQ', '')}:{os.environ.get('PATH', '')}")
    return None if found is None else str(Path(found).parent)


class RabbitServers:
    """Use it as a context manager. ``urls`` are those of the nodes."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        *self._ports, self._daemon = free_ports(7)
        self._processes: list[asyncio.subprocess.Process] = []

    @property
    def urls(self) -> list[str]:
        return [f"amqp://guest:guest@127.0.0.1:{port}/" for port in self._ports[:3]]

    def _environment(self, number: int) -> dict[str, str]:
        home = self._directory / f"rabbit{number}"
        commands = rabbit_home()
        assert commands is not None
        return {
            "HOME": str(self._directory),
            "PATH": f"{commands}:{os.environ['PATH']}",
            "LANG": "C.UTF-8",
            "ERL_EPMD_PORT": str(self._daemon),
            "RABBITMQ_NODENAME": f"rabbit{number}@localhost",
            "RABBITMQ_NODE_IP_ADDRESS": "127.0.0.1",
            "RABBITMQ_NODE_PORT": str(self._ports[number]),
            "RABBITMQ_DIST_PORT": str(self._ports[3 + number]),
            "RABBITMQ_MNESIA_BASE": str(home),
            "RABBITMQ_LOG_BASE": str(home),
            "RABBITMQ_PID_FILE": str(home / "pid"),
            "RABBITMQ_ENABLED_PLUGINS_FILE": str(home / "plugins"),
        }

    def _control(self, number: int, *words: str) -> None:
        subprocess.run(
            ["rabbitmqctl", *words], env=self._environment(number), check=True, capture_output=True, timeout=120
        )

    async def __aenter__(self) -> "RabbitServers":
        try:
            await self._start()
        except BaseException:
            await self.__aexit__()
            raise
        return self

    async def _start(self) -> None:
        (self._directory / ".erlang.cookie").write_text("bench")
        (self._directory / ".erlang.cookie").chmod(0o400)
        for number in range(3):
            (self._directory / f"rabbit{number}").mkdir()
            log = (self._directory / f"rabbit{number}" / "output").open("wb")
            self._processes.append(
                await asyncio.create_subprocess_exec(
                    "rabbitmq-server", env=self._environment(number), stdout=log, stderr=log, start_new_session=True
                )
            )
        for number, process in enumerate(self._processes):
            await self._await_startup(number, process)
        for number in (1, 2):
            for words in (("stop_app",), ("join_cluster", "rabbit0@localhost"), ("start_app",)):
                await asyncio.to_thread(self._control, number, *words)

    async def _await_startup(self, number: int, process: asyncio.subprocess.Process) -> None:
        while True:  # the command fails at once if the node cannot be reached yet
            try:
                return await asyncio.to_thread(self._control, number, "await_startup", "--timeout", "90")
            except subprocess.CalledProcessError as error:
                if process.returncode is not None:
                    raise RuntimeError(f"RabbitMQ did not start: {error.stderr.decode()[-500:]}") from error

    async def __aexit__(self, *exception: object) -> None:
        for process in self._processes:
            if process.returncode is None:
                os.killpg(process.pid, 9)
                await process.wait()
        daemon = [f"{rabbit_home()}/epmd", "-port", str(self._daemon), "-kill"]
        for _ in range(50):  # it ends only when it has noticed that its nodes are gone
            ended = await asyncio.to_thread(subprocess.run, daemon, capture_output=True)
            if b"Killed" in ended.stdout + ended.stderr:
                break
            await asyncio.sleep(0.1)
