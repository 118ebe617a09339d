"""An address at which nothing listens. Its port is reserved, so that it can belong to no other program."""

import atexit
import socket

_reserved = socket.socket()
_reserved.bind(("127.0.0.1", 0))
atexit.register(_reserved.close)

NOBODY = f"127.0.0.1:{_reserved.getsockname()[1]}"
