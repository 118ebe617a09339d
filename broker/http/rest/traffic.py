"""REST handlers for who writes and reads a topic, and for what makes a node or a partition hot."""

from .cluster import Nothing
from .context import RestContext
from .documents import Done


async def list_topic_clients(context: RestContext, query: Nothing, *, topic: str) -> Done:
    """List a topic's recent producers and readers."""
    return Done(True)


async def show_flow(context: RestContext, query: Nothing, *, topic: str) -> Done:
    """Return the flow around a topic."""
    return Done(True)


async def list_topic_traffic(context: RestContext, query: Nothing, *, topic: str) -> Done:
    """List the rates of a topic's partitions."""
    return Done(True)


async def list_node_traffic(context: RestContext, query: Nothing, *, node: str) -> Done:
    """List a node's busiest partitions."""
    return Done(True)


async def list_frequent_keys(context: RestContext, query: Nothing, *, topic: str, partition: str) -> Done:
    """Sample a partition's newest records, and list their most frequent keys."""
    return Done(True)
