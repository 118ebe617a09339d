"""Without the library of a codec, readers stop at its batches."""

import sys

import pytest

import ottla.client as ottla


async def test_no_reader_passes_a_batch_whose_codec_is_missing(ottla_cluster, monkeypatch):
    async with ottla.connect(ottla_cluster) as client:
        await client.admin.create_topic("orders", partitions=1)
        for compression in ("lz4", "none"):
            await client.producer(compression=compression).send("orders", bytes(5000))
        monkeypatch.setitem(sys.modules, "cramjam", None)
        for group in (None, "billing"):
            async with client.consumer("orders", group=group, on_error="skip", skip_unreadable=True) as consumer:
                for _ in range(2):
                    with pytest.raises(ottla.ConfigError, match=r"lz4 .* the extra `compression`"):
                        await consumer.poll(60)
        with pytest.raises(ottla.ConfigError, match="the extra `compression`"):
            client.producer(compression="snappy")
