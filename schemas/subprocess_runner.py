"""Parses and compares large schemas in a short-lived subprocess.

Because of the GIL, a schema that takes a second to check would slow down this whole process, even in another thread.
"""

import subprocess
import sys
import time
from typing import Any

import msgspec

from .jobs import Compare, FindEquivalent, Normalize, SchemaJob, run_job
from .model import DEADLINE, CheckTimedOut, InvalidSchema

LARGE = 32 << 10
"""Jobs with at least so many characters get a subprocess. Starting it takes as long as checking that much Avro."""
JSON_SLOWER = 10
"""The factor for the size of a JSON Schema in a Normalize job, which is slow: jsonschema validates every part."""
TIMEOUT_S = 6.0


class _Response(msgspec.Struct):
    """The output of the subprocess. ``problem`` is the message of an InvalidSchema."""

    done: msgspec.Raw = msgspec.Raw(b"null")
    problem: str | None = None


def run_here_or_in_subprocess(job: SchemaJob, response: Any) -> Any:
    """Run a job inline, or in a subprocess if it is large. ``response`` is its result type. Raises InvalidSchema."""
    return _do_here(job) if _size(job) < LARGE else _run_in_subprocess(job, response)


def _do_here(job: SchemaJob) -> Any:
    deadline_s = time.monotonic() + TIMEOUT_S

    def check() -> None:
        if time.monotonic() > deadline_s:
            raise _timed_out()

    token = DEADLINE.set(check)
    try:
        return run_job(job)
    finally:
        DEADLINE.reset(token)


def _timed_out() -> CheckTimedOut:
    return CheckTimedOut(f"it could not be checked within {TIMEOUT_S:.0f} seconds")


def _size(job: SchemaJob) -> int:
    schemas = [job.new if isinstance(job, Compare) else job.schema]
    if isinstance(job, Compare | FindEquivalent):
        schemas += [known for _, known in job.versions]
    size = sum(len(text.schema) + sum(len(other.schema) for other in text.others) for _, text in schemas)
    return size * JSON_SLOWER if isinstance(job, Normalize) and job.schema.kind == "JSON" else size


def _run_in_subprocess(job: SchemaJob, response: Any) -> Any:
    command = [sys.executable, "-P", "-m", __name__]
    try:
        ran = subprocess.run(command, input=msgspec.json.encode(job), capture_output=True, timeout=TIMEOUT_S)
    except subprocess.TimeoutExpired as error:
        raise _timed_out() from error
    if ran.returncode != 0:
        last = ran.stderr.decode(errors="replace").strip().rpartition("\n")[2]
        raise InvalidSchema(f"its check ended with {ran.returncode}: {last[:200]}")
    found = msgspec.json.decode(ran.stdout, type=_Response)
    if found.problem is not None:
        raise InvalidSchema(found.problem)
    return msgspec.json.decode(found.done, type=response)


def main() -> None:
    """The subprocess's entry point: read a job from stdin, run it, and write the response to stdout."""
    job = msgspec.json.decode(sys.stdin.buffer.read(), type=SchemaJob)
    try:
        response = _Response(msgspec.Raw(msgspec.json.encode(run_job(job))))
    except InvalidSchema as error:
        response = _Response(problem=str(error))
    sys.stdout.buffer.write(msgspec.json.encode(response))


if __name__ == "__main__":
    main()
