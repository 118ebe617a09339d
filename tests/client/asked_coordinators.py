"""Notes the requests to coordinators, and loses some of them."""

from dataclasses import replace
from typing import Any

import pytest

import ottla.client as ottla
from ottla.client.cluster.coordinator import CoordinatorConnection


class Asked:
    """The requests to coordinators.

    While ``is_cut`` none arrives, and while ``is_deaf`` their answers are lost. ``loses`` is a type of request whose
    answers are lost.
    """

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.requests: list[Any] = []
        self.is_cut = self.is_deaf = False
        self.loses: type | None = None
        ask = CoordinatorConnection.ask

        async def noted(
            coordinator: CoordinatorConnection, request: Any, response_type: Any, *, timeout_s: float
        ) -> Any:
            if not any(request is earlier for earlier in self.requests):  # a retry is the same object
                self.requests.append(request)
            if self.is_cut:
                raise ottla.ConnectionLost("the request was lost.")
            response = await ask(coordinator, request, response_type, timeout_s=timeout_s)
            if self.is_deaf or type(request) is self.loses:
                raise ottla.ConnectionLost("the answer was lost.")
            return response

        monkeypatch.setattr(CoordinatorConnection, "ask", noted)

    def take(self) -> list[type]:
        """Return the types of the requests since the last call."""
        taken, self.requests = self.requests, []
        return [type(request) for request in taken]


def give_up_commit_soon(transaction: ottla.Transaction[Any, Any]) -> None:
    """Shorten the delivery timeout for the commit only. The requests before it must succeed on a busy machine, too."""
    commit = transaction._commit

    async def impatient(*arguments: Any) -> None:
        transaction._options = replace(transaction._options, delivery_timeout_s=0.2)
        await commit(*arguments)

    transaction._commit = impatient  # type: ignore[method-assign,assignment]
