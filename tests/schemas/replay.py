"""Plays conversations to a schema registry, and compares its answers: ``python -m tests.schemas.replay URL``.

Each file in ``conversations/`` is one conversation: a title, the sources of its answers, and requests in their order.
Only the fields that the file names are compared. ``<name>`` stands for a value that is the same in the whole
conversation. The first answer with this value decides it. ``<run>`` is another text in each run, so that a registry can
be asked again. A schema is written as JSON, and sent as text.
"""

import json
import re
import sys
import urllib.request
from pathlib import Path
from typing import Any
from urllib.error import HTTPError
from uuid import uuid4

FILES = sorted(Path(__file__).with_name("conversations").glob("*.json"))
TYPE = "application/vnd.schemaregistry.v1+json"
TIMEOUT_S = 30.0
NAME = re.compile(r"<(\w+)>")


def differences(url: str, file: Path) -> list[str]:
    """Play one conversation, and return the differences between the answers and those in the file."""
    conversation = json.loads(file.read_text())
    known: dict[str, Any] = {"run": uuid4().hex[:8]}
    found = []
    for each in conversation["requests"]:
        method, _, path = each["send"].partition(" ")
        status, response = _ask(method, url.rstrip("/") + filled(path, known), _body(filled(each.get("body"), known)))
        if status != each.get("status", 200) or ("answer" in each and not fits(each["answer"], response, known)):
            expected = f"{each.get('status', 200)} {json.dumps(filled(each.get('answer', '...'), known))}"
            found.append(f"{method} {filled(path, known)}: expected {expected}, got {status} {json.dumps(response)}")
    return found


def filled(given: Any, known: dict[str, Any]) -> Any:
    """Return a part of a request with the values that are known by name."""
    if isinstance(given, dict):
        return {name: filled(value, known) for name, value in given.items()}
    if isinstance(given, list):
        return [filled(each, known) for each in given]
    if not isinstance(given, str):
        return given
    whole = NAME.fullmatch(given)
    if whole is not None:
        return known.get(whole[1], given)
    return NAME.sub(lambda match: str(known.get(match[1], match[0])), given)


def fits(expected: Any, response: Any, known: dict[str, Any]) -> bool:
    """Return whether an answer has the expected parts, and note the values that get their names now."""
    if isinstance(expected, dict):
        return isinstance(response, dict) and all(
            name in response and fits(value, response[name], known) for name, value in expected.items()
        )
    if isinstance(expected, list):
        return (
            isinstance(response, list)
            and len(response) == len(expected)
            and all(fits(one, other, known) for one, other in zip(expected, response, strict=True))
        )
    if isinstance(expected, str) and (name := NAME.fullmatch(expected)) is not None:
        return bool(known.setdefault(name[1], response) == response)
    return bool(filled(expected, known) == response)


def _body(given: Any) -> bytes | None:
    if given is None:
        return None
    if not isinstance(given.get("schema", ""), str):
        given = given | {"schema": json.dumps(given["schema"])}
    return json.dumps(given).encode()


def _ask(method: str, address: str, body: bytes | None) -> tuple[int, Any]:
    request = urllib.request.Request(address, body, {"Content-Type": TYPE, "Accept": TYPE}, method=method)
    try:
        with urllib.request.urlopen(request, timeout=TIMEOUT_S) as response:
            return response.status, json.load(response)
    except HTTPError as error:
        with error:
            return error.code, json.loads(error.read() or b"null")


def main() -> int:
    """Play all conversations, and print the differences."""
    if len(sys.argv) != 2:
        sys.exit("usage: python -m tests.schemas.replay URL")
    differing = 0
    for file in FILES:
        found = differences(sys.argv[1], file)
        differing += bool(found)
        print(f"{'differs' if found else 'same   '} {file.stem}", *found, sep="\n    ")
    return 1 if differing else 0


if __name__ == "__main__":
    sys.exit(main())
