"""Changes of nodes: whether one leads partitions."""

from .answers import Done
from .clusters import NoQuery
from .door import RestContext

NODE_MAX = (1 << 31) - 1


async def drain(door: RestContext, query: NoQuery, *, node: str) -> Done:
    """Move all leaderships off a node, for example before it is stopped for long."""
    await (await door.admin()).drain_node(_number(node))
    return Done(True)


async def undrain(door: RestContext, query: NoQuery, *, node: str) -> Done:
    """Let a drained node lead again."""
    await (await door.admin()).undrain_node(_number(node))
    return Done(True)


def _number(text: str) -> int:
    digits = text.removeprefix("n")
    if not digits.isascii() or not digits.isdigit() or len(digits) > 10 or not 1 <= int(digits) <= NODE_MAX:
        raise ValueError(f"{text[:20]!r} is no number of a node")
    return int(digits)
