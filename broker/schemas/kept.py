"""Versions as a node has them in memory, with compressed texts: most schemas resemble each other."""

from sys import intern

import msgspec
import zstandard

from .records import SchemaReference, SchemaVersion, identity
from .rules import RuleSet, SchemaMetadata

FIRST_BYTES = 64 << 10
"""The texts of the first schemas, up to this size, are the samples for a dictionary that helps with all later ones."""
DICTIONARY_BYTES = 16 << 10
SAMPLES_MIN = 8
"""The library cannot make a dictionary of fewer."""
SEGMENT, WORD = 200, 8
"""Bytes that the dictionary takes from a sample at once, and those by which it compares them."""
ZSTD_LEVEL = 3


class SchemaCompressor:
    """Compresses texts. Those before the dictionary is made are compressed without it."""

    def __init__(self) -> None:
        self._first: list[bytes | bytearray | memoryview] = []
        self._room = FIRST_BYTES
        self._alone = zstandard.ZstdCompressor(ZSTD_LEVEL, write_checksum=False), zstandard.ZstdDecompressor()
        self._with_dictionary: tuple[zstandard.ZstdCompressor, zstandard.ZstdDecompressor] | None = None

    def pack(self, text: str) -> bytes:
        """Return a compressed text. Its first byte says whether the dictionary is needed."""
        data = text.encode()
        if self._with_dictionary is None:
            if self._room > 0 or len(self._first) < SAMPLES_MIN:
                self._first.append(data)
                self._room -= len(data)
                return b"\0" + self._alone[0].compress(data)
            made = _dictionary(self._first)
            self._first = []
            self._with_dictionary = (
                zstandard.ZstdCompressor(ZSTD_LEVEL, dict_data=made, write_checksum=False, write_dict_id=False),
                zstandard.ZstdDecompressor(dict_data=made),
            )
        return b"\1" + self._with_dictionary[0].compress(data)  # new bytes: the library's own have too much memory

    def unpack(self, packed: bytes) -> str:
        """Return the text."""
        _, unpacking = self._with_dictionary if packed[0] and self._with_dictionary is not None else self._alone
        return unpacking.decompress(memoryview(packed)[1:]).decode()


def _dictionary(texts: list[bytes | bytearray | memoryview]) -> zstandard.ZstdCompressionDict:
    """Return what texts have in common. Besides strings this is how often each letter comes, which saves most time."""
    try:
        made = zstandard.train_dictionary(DICTIONARY_BYTES, texts, k=SEGMENT, d=WORD, level=ZSTD_LEVEL)
    except zstandard.ZstdError:  # they have too little in common
        made = zstandard.ZstdCompressionDict(b"".join(texts)[-FIRST_BYTES:], dict_type=zstandard.DICT_TYPE_RAWCONTENT)
    made.precompute_compress(level=ZSTD_LEVEL)
    return made


class CompressedVersion(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """See SchemaVersion. ``packing`` has compressed the text."""

    subject: str
    version: int
    id: int
    md5: str
    schema_type: str
    references: tuple[SchemaReference, ...]
    metadata: SchemaMetadata | None
    rule_set: RuleSet | None
    deleted: bool
    packed: bytes
    packing: SchemaCompressor

    @classmethod
    def of(cls, version: SchemaVersion, subject: str, packing: SchemaCompressor) -> "CompressedVersion":
        """Return what is kept of a version. All versions of a subject share the text of its name."""
        return cls(
            subject=subject,
            version=version.version,
            id=version.id,
            md5=version.md5,
            schema_type=intern(version.schema_type),
            references=version.references,
            metadata=version.metadata,
            rule_set=version.rule_set,
            deleted=version.deleted,
            packed=packing.pack(version.schema),
            packing=packing,
        )

    @property
    def schema(self) -> str:
        """The text."""
        return self.packing.unpack(self.packed)

    @property
    def identity(self) -> str:
        """See SchemaVersion.identity."""
        return identity(self.md5, self.metadata, self.rule_set)

    def whole(self, *, deleted: bool) -> SchemaVersion:
        """Return the version as it is stored."""
        return SchemaVersion(
            subject=self.subject,
            version=self.version,
            id=self.id,
            md5=self.md5,
            schema_type=self.schema_type,
            references=self.references,
            metadata=self.metadata,
            rule_set=self.rule_set,
            schema=self.schema,
            deleted=deleted,
        )


AnyVersion = SchemaVersion | CompressedVersion
