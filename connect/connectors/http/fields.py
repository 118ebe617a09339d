"""Finds a value in a JSON document by its path."""

from typing import Any

import msgspec

from ...tasks.encoding import encoded, exact_number

_JSON = msgspec.json.Decoder(float_hook=exact_number)
_MISSING = object()


def decoded(body: bytes) -> Any:
    """Return a JSON document. A number whose digits a float would change is a Decimal. Raises ValueError."""
    try:
        return _JSON.decode(body.removeprefix(b"\xef\xbb\xbf"))
    except (msgspec.DecodeError, RecursionError, ArithmeticError) as error:
        raise ValueError(str(error)) from None


def find(document: Any, path: str) -> Any:
    """Return the value at a path such as ``data.items.-1.id``. Numbers count the items of a list, -1 is the last one.

    Returns None if there is none. An empty path is the document itself. A name may have dots, as ``@odata.nextLink``.
    """
    found = _lookup(document, path.split(".") if path else [])
    return None if found is _MISSING else found


def is_missing(document: Any, path: str) -> bool:
    """Whether a path names a field that does not exist. One that is null does exist, as does the item of a list."""
    return _lookup(document, path.split(".") if path else []) is _MISSING


def _lookup(document: Any, parts: list[str]) -> Any:
    if not parts or document is None:
        return document
    if isinstance(document, dict):
        for count in range(1, len(parts) + 1):
            name = ".".join(parts[:count])
            if name in document and (found := _lookup(document[name], parts[count:])) is not _MISSING:
                return found
    elif isinstance(document, list) and parts[0].removeprefix("-").isdecimal():
        place = int(parts[0])
        return _lookup(document[place], parts[1:]) if -len(document) <= place < len(document) else None
    return _MISSING


def text_at(document: Any, path: str) -> str | None:
    """Return the value at a path as text, such as a record's key or a part of a URL."""
    found = find(document, path)
    return found if found is None or isinstance(found, str) else (encoded(found) or b"").decode()
