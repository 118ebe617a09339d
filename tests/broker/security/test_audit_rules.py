"""The audit lines of rare requests, of changes whose outcome is unknown, and of very large changes."""

import asyncio
import json
from types import SimpleNamespace
from typing import Any

import pytest

from ottla.broker.api.dispatch import Api
from ottla.broker.api.handlers import Call
from ottla.broker.api.request_table import REQUESTS
from ottla.broker.api.security.audited_changes import changes_of
from ottla.broker.http.audit_writer import AuditWriter
from ottla.broker.security.audit import Audit
from ottla.protocol import admin, backups, jobs, transactions
from ottla.protocol.classic_groups import LeaveGroupRequest, LeaveGroupResponse, LeavingMember, LeftMember
from ottla.protocol.committed_offsets import CommitPartition, OffsetCommitRequest
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.requests import ErrorResponse
from ottla.raft.metadata.commands import OpenLevel
from ottla.raft.metadata.image import empty_image

DONE = SimpleNamespace(error=ErrorCode.NONE)
SEEK = OffsetCommitRequest("g", None, "", (CommitPartition("t", 0, 5),))
LEFT = LeaveGroupResponse(ErrorCode.NONE, (LeftMember("", "i", ErrorCode.NONE),))


def node(lines: list[str]) -> Any:
    audit = SimpleNamespace(
        add=lambda sender, outcome, it: lines.append(" ".join(map(str, filter(None, (outcome, *it)))))
    )
    return SimpleNamespace(
        security_log=SimpleNamespace(audit=audit),
        manager=SimpleNamespace(image=SimpleNamespace(topic_names={"id": "t"}, feature_level=5)),
        groups=SimpleNamespace(committed=lambda group: {("t", 0): SimpleNamespace(offset=2)}),
    )


@pytest.mark.parametrize(
    ("sent", "response", "line"),
    [
        (transactions.AbortHangingRequest("t", 0, 7), DONE, "done abort topic:t partition=0 producer=7"),
        (admin.SetLevelRequest(6, (3,)), DONE, "done alter cluster without=3 {'level': 5} {'level': 6}"),
        (admin.SaveMetadataRequest(), DONE, "done create metadata-snapshot"),
        (backups.PurgeRequest("note", is_forced=True), DONE, "done purge remote:note forced=True"),
        (backups.ResumeRequest("id"), DONE, "done alter topic:t remote=resumed"),
        (backups.TakeOverRequest("id"), DONE, "done alter topic:t remote=taken-over"),
        (backups.RestoreQueueRequest("g", "id", 0, b""), DONE, "done restore group:g topic=t partition=0"),
        (
            jobs.ReviveJobsRequest("g", "id", (1, 2)),
            jobs.ReviveJobsResponse((0, 1)),
            "done retry group:g topic=t jobs=1",
        ),
        (
            jobs.ResumeKeyRequest("g", "id", (0, 1), b"k"),
            jobs.ResumeKeyResponse((1, 0)),
            "done alter group:g topic=t key=resumed",
        ),
        (jobs.ResumeKeyRequest("g", "id", (0, 1), b"k"), jobs.ResumeKeyResponse((1, 1)), ""),
        (LeaveGroupRequest("g", (LeavingMember("", "i"),)), LEFT, "done alter group:g {'member': 'i'}"),
        (LeaveGroupRequest("g", (LeavingMember("m", "i"),)), LEFT, ""),
        (SEEK, ErrorResponse(ErrorCode.REQUEST_TIMED_OUT, ""), "unknown seek group:g {('t', 0): 2} {('t', 0): 5}"),
        (SEEK, ErrorResponse(ErrorCode.UNKNOWN_MEMBER_ID, ""), ""),
    ],
)
async def test_the_line_of_a_request(sent: Any, response: Any, line: str) -> None:
    finish = await REQUESTS[type(sent)].audit(Call(node(lines := []), sent, None, []))
    finish(response)
    assert "".join(lines) == line


async def test_a_client_that_disconnects_during_its_change_leaves_a_line() -> None:
    api = node(lines := [])
    (cancelled := asyncio.Future()).cancel()
    api.groups.handle = lambda request: cancelled
    with pytest.raises(asyncio.CancelledError):
        await Api._handle(api, Call(api, SEEK, None, []))
    assert lines == ["unknown seek group:g {('t', 0): 2} {('t', 0): 5}"]


def test_a_command_without_a_description_is_not_left_out() -> None:
    image = empty_image("id", 3)
    assert [each.detail for each in changes_of(OpenLevel(4), None, image, image)] == ["command=OpenLevel"]


async def test_a_large_change_continues_in_further_lines() -> None:
    audit, old = Audit(lambda: 0), {("t", number): number for number in range(2_000)}
    audit.changed("delete", "group:g", "", old, {"long": "x" * 2_000_000})
    documents = list(AuditWriter(audit, 1, bool, None, None)._documents((await audit.take(1))[0]))
    assert [value for each in documents for value in each.get("old", {}).values()] == list(range(2_000))
    assert max(len(json.dumps(each)) for each in documents) < 10_000
