"""Clients that place orders, repeat them, and view them."""

import http.client
import itertools
import json
import random
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager

from .programs import TIMEOUT_S

CLIENTS = 4
PAUSE_S = 0.08
"""Between the requests of a client. It leaves CPU for the relay and the handlers."""


class Load:
    """The requests and their outcomes. A request without a response may or may not have had its effect."""

    def __init__(self, port: int, *, is_django: bool) -> None:
        self._port, self._is_django = port, is_django
        self._numbers = itertools.count(1)
        self._stopped = threading.Event()
        self.created: list[int] = []
        self.rolled_back: list[int] = []
        self.viewed: list[str] = []
        self.wrong_responses: list[str] = []

    @contextmanager
    def running(self, seed: int) -> Iterator[None]:
        with ThreadPoolExecutor(CLIENTS) as pool:
            clients = [pool.submit(self._run, random.Random(f"{seed} {client}")) for client in range(CLIENTS)]
            try:
                yield
            finally:
                self._stopped.set()
            for client in clients:
                client.result()

    def _run(self, choices: random.Random) -> None:
        while not self._stopped.wait(PAUSE_S):
            unique, share = next(self._numbers), choices.random()
            if share < 0.5 or not self.created:
                if self._post(unique, f"item {unique}", expected=201):
                    self.created.append(unique)
            elif share < 0.7 or not self._is_django:
                if self._post(number := choices.choice(self.created), "repeated", expected=409):
                    self.rolled_back.append(number)
            elif self._request("GET", path := f"/orders/{choices.choice(self.created)}?view={unique}", None, 200):
                self.viewed.append(path)

    def _post(self, number: int, item: str, *, expected: int) -> bool:
        if self._is_django:
            return self._request("POST", f"/orders/{number}", None, expected)
        return self._request("POST", "/orders", json.dumps({"number": number, "item": item}).encode(), expected)

    def _request(self, method: str, path: str, body: bytes | None, expected: int) -> bool:
        """Return whether the expected response has arrived."""
        try:
            with closing(http.client.HTTPConnection("127.0.0.1", self._port, timeout=TIMEOUT_S)) as connection:
                connection.request(method, path, body, {"Content-Type": "application/json", "Connection": "close"})
                with connection.getresponse() as response:
                    response.read()
        except ConnectionError, http.client.HTTPException:  # the server is down, or its worker was killed
            return False
        if response.status != expected:
            self.wrong_responses.append(f"{method} {path} {body}: {response.status}")
        return response.status == expected
