"""The loop of the workers in Python: it reads a line, calls a method, and writes a line."""

import json
import os
import sys
from base64 import b64decode, b64encode
from typing import Any


class Unsupported(Exception):
    """The client cannot do this."""


class Failed(Exception):
    def __init__(self, code: int | None, name: str, message: str) -> None:
        super().__init__(message)
        self.sent = {"code": code, "name": name, "message": message}


def encode(data: bytes | None) -> str | None:
    return None if data is None else b64encode(data).decode()


def decode(text: str | None) -> bytes | None:
    return None if text is None else b64decode(text)


def record(
    topic: str, partition: int, offset: int, key: Any, value: Any, headers: Any, timestamp: int
) -> dict[str, Any]:
    return {
        "topic": topic,
        "partition": partition,
        "offset": offset,
        "key": encode(key),
        "value": encode(value),
        "headers": [[name, encode(data)] for name, data in headers or ()],
        "timestamp": timestamp,
    }


def settings_of(login: dict[str, str]) -> dict[str, str]:
    """Return the settings with which librdkafka logs in."""
    return {
        "security.protocol": "SASL_SSL",
        "sasl.mechanisms": "SCRAM-SHA-512",
        "sasl.username": login["user"],
        "sasl.password": login["password"],
        "ssl.ca.location": login["ca"],
    }


def serve(client: Any) -> None:
    """Answer requests until the input ends."""
    for line in sys.stdin:
        asked = json.loads(line)
        method = asked.pop("do")
        if method == "admin":
            method = "admin_" + asked.pop("call")
        try:
            call = getattr(client, method, None)
            if call is None:
                raise Unsupported(f"{method} is not offered")
            response = {"ok": call(**asked)}
        except Unsupported as reason:
            response = {"unsupported": str(reason)}
        except Failed as failed:
            response = {"error": failed.sent}
        except Exception as error:
            response = {"error": {"code": None, "name": type(error).__name__, "message": str(error)}}
        print(json.dumps(response), flush=True)
    os._exit(0)  # a client whose brokers are gone may wait for them for ever
