"""Checksums and compression agree with published vectors and with the formats of other programs."""

import contextlib
import gzip
import random
import subprocess
import sys
from types import SimpleNamespace

import cramjam
import crcmod.predefined
import lz4.frame
import pytest
import zstandard
from hypothesis import given, settings, strategies as st

from ottla.log.batch import checksum
from ottla.log.batch.compression import XERIAL_HEADER, Compression, compress, decompress
from ottla.log.errors import CorruptBatch

VECTORS = [  # RFC 3720, B.4, and the check value of the CRC catalogues
    (b"123456789", 0xE3069283),
    (bytes(32), 0x8A9136AA),
    (b"\xff" * 32, 0x62A8AB43),
    (bytes(range(32)), 0x46DD794E),
    (bytes(range(31, -1, -1)), 0x113FDB5C),
    (b"", 0),
]
CODECS = list(Compression)
REAL_CODECS = CODECS[1:]


@pytest.mark.parametrize("implementation", [checksum._by_crc32c_extension(), checksum._by_crc32c_package()])
@pytest.mark.parametrize(("data", "expected"), VECTORS)
def test_crc32c_vectors(implementation, data: bytes, expected: int) -> None:
    assert implementation(data, 0) == expected
    assert implementation(memoryview(bytearray(data)), 0) == expected
    assert implementation(data[5:], implementation(data[:5], 0)) == expected


def test_the_package_stands_in_if_its_extension_has_moved(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(checksum, "PathFinder", SimpleNamespace(find_spec=lambda name, path: None))
    assert checksum._choose() is checksum._by_crc32c_package()


@given(st.binary(max_size=2000), st.integers(1, 20), st.integers(0, 2000))
@settings(deadline=None)
def test_checksums_equal_those_of_crcmod(data: bytes, repeat: int, split: int) -> None:
    content = data * repeat
    expected = crcmod.predefined.mkCrcFun("crc-32c")(content)
    assert checksum.crc32c(content) == expected
    assert checksum.crc32c(memoryview(content)[split:], checksum.crc32c(content[:split])) == expected


@given(st.sampled_from(CODECS), st.binary(max_size=2000), st.integers(1, 100))
@settings(deadline=None, max_examples=100)
def test_round_trip(codec: Compression, data: bytes, repeat: int) -> None:
    content = data * repeat
    assert decompress(codec, compress(codec, content), len(content)) == content
    assert decompress(codec, memoryview(compress(codec, memoryview(content))), len(content)) == content


@pytest.mark.parametrize("codec", [Compression.GZIP, Compression.LZ4, Compression.ZSTD])
def test_levels(codec: Compression) -> None:
    content = bytes(range(256)) * 100
    assert decompress(codec, compress(codec, content, 1), len(content)) == content


def test_formats_are_the_common_ones() -> None:
    content = b"hello " * 1000
    assert gzip.decompress(compress(Compression.GZIP, content)) == content
    assert lz4.frame.decompress(compress(Compression.LZ4, content)) == content
    assert zstandard.ZstdDecompressor().decompress(compress(Compression.ZSTD, content)) == content
    assert compress(Compression.SNAPPY, content).startswith(b"\x82SNAPPY\x00\x00\x00\x00\x01\x00\x00\x00\x01")


@pytest.mark.parametrize("size", [100, 300_000])
def test_lz4_blocks_stand_alone(size: int) -> None:
    """Java's Lz4BlockInputStream refuses blocks that refer to earlier ones."""
    header = lz4.frame.get_frame_info(compress(Compression.LZ4, bytes(range(100)) * (size // 100)))
    assert not header["block_linked"]


@pytest.mark.parametrize("level", [None, 17])
@pytest.mark.parametrize("size", [0, 100, 1 << 16, 300_000])
def test_lz4_blocks_have_no_checksums(size: int, level: int | None) -> None:
    """The Go clients stop at a batch that has them."""
    content = random.Random(0).randbytes(size) + bytes(size)  # blocks that are stored as they are, then compressed ones
    packed = compress(Compression.LZ4, content, level)
    assert not lz4.frame.get_frame_info(packed)["block_checksum"]
    assert lz4.frame.decompress(packed, return_bytes_read=True) == (content, len(packed))


def test_what_other_clients_write_is_read() -> None:
    content = b"hello " * 20000
    raw_snappy = bytes(cramjam.snappy.compress_raw(content))
    assert decompress(Compression.SNAPPY, raw_snappy, len(content)) == content
    two_members = gzip.compress(content[:100]) + gzip.compress(content[100:])
    assert decompress(Compression.GZIP, two_members, len(content)) == content
    sizeless = zstandard.ZstdCompressor(write_content_size=False).compress(content)
    assert decompress(Compression.ZSTD, sizeless, len(content)) == content


def test_lz4_data_of_the_highest_ratio_is_restored() -> None:
    content = bytes(8 << 20)
    packed = lz4.frame.compress(content, block_size=lz4.frame.BLOCKSIZE_MAX4MB, block_linked=False)
    assert len(content) > 254 * len(packed)
    assert decompress(Compression.LZ4, packed, len(content)) == content


@pytest.mark.parametrize("codec", REAL_CODECS)
def test_the_bound_is_exact(codec: Compression) -> None:
    packed = compress(codec, bytes(100_000))
    assert len(decompress(codec, packed, 100_000)) == 100_000
    with pytest.raises(CorruptBatch, match="more than 99999 bytes"):
        decompress(codec, packed, 99_999)


@pytest.mark.parametrize("codec", REAL_CODECS)
def test_cut_short(codec: Compression) -> None:
    content = bytes(range(256)) * 300
    packed = compress(codec, content)
    for cut in {0, 1, 5, len(packed) // 2, len(packed) - 1}:
        with pytest.raises(CorruptBatch):
            decompress(codec, packed[:cut], 1 << 20)


@given(st.sampled_from(REAL_CODECS), st.binary(max_size=100))
@settings(deadline=None)
def test_any_bytes(codec: Compression, data: bytes) -> None:
    for attempt in (data, XERIAL_HEADER + data):
        with contextlib.suppress(CorruptBatch):
            assert len(decompress(codec, attempt, 1000)) <= 1000


def test_codecs_load_only_when_used() -> None:
    """The command line's --help imports the record format, and should not load the compression libraries."""
    program = (
        "import sys, ottla.log.batch.records; print({'compression.zstd', 'cramjam', 'asyncio'} & set(sys.modules))"
    )
    result = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True)
    assert result.stdout.strip() == "set()"


@pytest.mark.parametrize("has_checksums", [False, True])
def test_what_follows_an_lz4_frame_is_not_decompressed(has_checksums: bool) -> None:
    first = lz4.frame.compress(b"tea", content_checksum=has_checksums, block_checksum=has_checksums)
    for rest in (b"\0", lz4.frame.compress(bytes(2 << 20))):
        assert decompress(Compression.LZ4, first + rest, 1 << 20) == b"tea"


def test_all_zstd_frames_are_read_and_each_must_be_complete() -> None:
    frame = zstandard.ZstdCompressor(write_content_size=False).compress(b"tea")
    skippable = bytes.fromhex("502a4d18 01000000 ff")
    assert decompress(Compression.ZSTD, frame + skippable + frame, 6) == b"teatea"
    with pytest.raises(CorruptBatch):
        decompress(Compression.ZSTD, frame + frame[:-1], 6)
