"""Requests about the cluster's mode, and about tokens with which programs log in. No message has a token."""

from typing import Annotated

import msgspec

from ..admin import ChangeId
from ..message import Message
from .users import AT_ONCE, Mode, UserName

TokenDigest = Annotated[bytes, msgspec.Meta(min_length=32, max_length=32)]
"""SHA-256 of a token's 32 bytes."""


def token_id_of(digest: bytes) -> str:
    """Return the id by which people list and remove a token."""
    return digest.hex()[:12]


class SetModeRequest(Message, tag="set_security_mode"):
    """Set whether the cluster checks logins and permissions. The response is ConfigsAltered.

    In mode ``on``, clients on other machines need TLS, unless ``plain_text`` is allowed.
    """

    mode: Mode
    change_id: ChangeId = ""
    plain_text: bool = False


class AddTokenRequest(Message, tag="add_token"):
    """Let programs log in as a user with a token, until it expires. The response is ConfigsAltered."""

    digest: TokenDigest
    user: UserName
    expires_at_ms: Annotated[int, msgspec.Meta(ge=0, le=2**62)]
    change_id: ChangeId = ""


class RemoveTokensRequest(Message, tag="remove_tokens"):
    """Remove tokens. Unknown ones are no error. The response is ConfigsAltered."""

    digests: Annotated[tuple[TokenDigest, ...], msgspec.Meta(max_length=AT_ONCE)]
    change_id: ChangeId = ""


class ListTokensRequest(Message, tag="list_tokens"):
    """Ask for all tokens."""


class TokenDescription(msgspec.Struct, array_like=True, frozen=True, order=True):
    """A token, which nobody can find out from its ``digest``. ``expires_at_ms`` is in milliseconds since 1970."""

    user: str
    expires_at_ms: int
    digest: bytes

    @property
    def token_id(self) -> str:
        """The name of the token for people."""
        return token_id_of(self.digest)


class ListTokensResponse(Message, tag="list_tokens"):
    """The tokens, sorted by user and expiry."""

    tokens: tuple[TokenDescription, ...]
