"""HTTP connectors: a webhook source, a polling source, and a sink."""

from .poll import HttpPollSource
from .sink import HttpSink
from .webhook import HttpSource

__all__ = ["HttpPollSource", "HttpSink", "HttpSource"]
