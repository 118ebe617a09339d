"""The certificates of a node, with which it accepts TLS and recognises other nodes."""
