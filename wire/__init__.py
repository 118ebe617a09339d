"""WebSocket streams that need no task for each message. They do not interpret the messages."""

import ottla.common  # noqa: F401 - it chooses between the compiled and the interpreted form of this package
