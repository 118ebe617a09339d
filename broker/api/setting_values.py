"""Other spellings of a setting's value that Kafka accepts."""

from ottla.protocol.features import CONFIG_TABLES_LEVEL

BOOLEANS = ("true", "false")


def spelled(value: str, level: int) -> str:
    """Return a boolean in small letters: Python and Ansible write ``False``.

    Only level 2 needs this. At level 1 the quorum answers as the first release, and from level 3 on it parses values.
    """
    plain = value.strip().lower()
    return plain if level == CONFIG_TABLES_LEVEL and plain in BOOLEANS else value
