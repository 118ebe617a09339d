"""HTTP: requests that come in, answers of a URL, and records sent to a URL."""

from .poll import HttpPollSource
from .sink import HttpSink
from .webhook import HttpSource

__all__ = ["HttpPollSource", "HttpSink", "HttpSource"]
