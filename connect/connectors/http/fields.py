"""Finds a value in a JSON document by its path."""

from typing import Any

import msgspec

from ...tasks.encoding import encoded, exact_number

_JSON = msgspec.json.Decoder(float_hook=exact_number)


def decoded(body: bytes) -> Any:
    """Return a JSON document. A number whose digits a float would change is a Decimal. Raises ValueError."""
    try:
        return _JSON.decode(body.removeprefix(b"\xef\xbb\xbf"))
    except (msgspec.DecodeError, RecursionError, ArithmeticError) as error:
        raise ValueError(str(error)) from None


def find(document: Any, path: str) -> Any:
    """Return the value at a path such as ``data.items.-1.id``. Numbers count the items of a list, -1 is the last one.

    Returns None if there is none. An empty path is the document itself.
    """
    for part in path.split(".") if path else ():
        if isinstance(document, dict):
            document = document.get(part)
        elif isinstance(document, list) and part.removeprefix("-").isdecimal():
            place = int(part)
            document = document[place] if -len(document) <= place < len(document) else None
        else:
            return None
    return document


def text_at(document: Any, path: str) -> str | None:
    """Return the value at a path as text, such as a record's key or a part of a URL."""
    found = find(document, path)
    return found if found is None or isinstance(found, str) else (encoded(found) or b"").decode()
