"""Reads text as editors and spreadsheets save it, for the packages that are built on the SDK."""

from ottla.protocol.text_files import MAGIC_BYTES, MARKS, NotText, binary_format, binary_refusal, read_text

__all__ = ["MAGIC_BYTES", "MARKS", "NotText", "binary_format", "binary_refusal", "read_text"]
