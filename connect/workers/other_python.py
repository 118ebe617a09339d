"""Runs tasks in other Python environments, for connectors whose libraries exclude each other."""

import os
import socket
import subprocess

import msgspec

from .task_program import TaskSpec


class OtherPython:
    """A process of another interpreter. It has those methods of multiprocessing's processes that workers use."""

    def __init__(self, python: str, spec: TaskSpec, channel: socket.socket) -> None:
        self._python = python
        self._spec = spec
        self._channel = channel.fileno()
        self._process: subprocess.Popen[bytes] | None = None
        self.sentinel = -1

    def _started(self) -> "subprocess.Popen[bytes]":
        assert self._process is not None
        return self._process

    def start(self) -> None:
        """Start the process. Raises OSError."""
        command = [self._python, "-m", "ottla.connect.workers.task_program", str(self._channel)]
        command += self._spec.group_topics  # an earlier version ignores further arguments, but refuses further fields
        self._process = subprocess.Popen(
            command, stdin=subprocess.PIPE, pass_fds=(self._channel,), start_new_session=True
        )
        self.sentinel = os.pidfd_open(self._process.pid)  # readable once the process has ended
        assert self._process.stdin is not None
        with self._process.stdin as stdin:
            stdin.write(msgspec.json.encode(self._spec[:-1]))

    @property
    def pid(self) -> int:
        """The id of the process."""
        return self._started().pid

    @property
    def exitcode(self) -> int | None:
        """How the process has ended: a negative number is that of a signal."""
        return self._started().returncode

    def kill(self) -> None:
        """End the process at once."""
        self._started().kill()

    def join(self) -> None:
        """Wait until the process has ended."""
        self._started().wait()
        os.close(self.sentinel)
