"""The commands that `ottla secure status` suggests."""

import pytest

from ottla.client.administration.security_modes import UnauthorizedClient, lacks_text, remedy
from ottla.protocol.security.requests import LOG_IN, Refusal


def refusals(client: UnauthorizedClient, *lacks: str) -> list[Refusal]:
    found = []
    for lack in lacks:
        operation, _, resource = lack.partition(" ")
        kind, _, name = resource.partition(":")
        found.append(Refusal(*client, operation, kind, name, 1, 0))
    return found


@pytest.mark.parametrize(
    ("lacks", "commands"),
    [
        (("read topic:orders", "describe topic:orders", "read group:g"), ["a consume orders -g g"]),
        (("write topic:o", "create topic:o", "write topic:p"), ["a produce o p"]),
        (("read topic:o", "write topic:o"), ["a consume o", "a produce o"]),
        (("describe topic:o", "alter cluster"), ["a describe topic:o", "a alter cluster"]),
        (("read topic:o", "delete topic:o", "alter topic:o"), ["a consume o", "a alter,delete topic:o"]),
        (("read group:with space",), ["a consume -g 'with space'"]),
    ],
)
def test_the_commands_grant_what_is_lacking(lacks: tuple[str, ...], commands: list[str]) -> None:
    client = UnauthorizedClient("User:a", "p", "h")
    assert remedy(client, refusals(client, *lacks)) == "; ".join(f"ottla acl grant {each}" for each in commands)


@pytest.mark.parametrize(
    ("program", "name"),
    [
        ("billing-7 (librdkafka/2.16.0)", "billing"),
        ("rdkafka (librdkafka/2.16.0)", "NAME"),
        ("consumer-1", "NAME"),
        ("Ottla 0.1.0", "NAME"),
        ("Ottla 0.1.0 ottla consume", "NAME"),
        ("Ottla 0.1.0 billing.py", "billing"),
        ("", "NAME"),
        ("; rm -rf /", "NAME"),
    ],
)
def test_a_stranger_gets_a_user(program: str, name: str) -> None:
    client = UnauthorizedClient("User:ANONYMOUS", program, "h")
    assert remedy(client, refusals(client, LOG_IN)) == f"ottla user add {name}"
    assert lacks_text(refusals(client, LOG_IN)) == "a login"
    both = refusals(client, LOG_IN, "read topic:o")
    assert remedy(client, both) == f"ottla user add {name}; ottla acl grant {name} consume o"
    assert lacks_text(both) == "read topic:o"
