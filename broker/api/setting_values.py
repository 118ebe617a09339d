"""Other spellings of a setting's value that Kafka accepts."""

BOOLEANS = ("true", "false")


def spelled(value: str, level: int) -> str:
    """Return a boolean in small letters: Python and Ansible write ``False``.

    Only level 2 needs this. At level 1 the quorum answers as the first release, and from level 3 on it parses values.
    """
    plain = value.strip().lower()
    return plain if level == 2 and plain in BOOLEANS else value
