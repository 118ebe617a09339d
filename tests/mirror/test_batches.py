"""Which of a source's batches keep their records in the copy, and that rewriting one hides no damage."""

import pytest

from ottla.log.batch.markers import build_marker
from ottla.log.batch.records import RecordBatch
from ottla.log.errors import CorruptBatch
from ottla.mirror.batches import fetched_batches, mirrored
from tests.log.builders import NOW_MS, batch
from tests.log.partition.transactions import marker


def test_aborted_batches_and_markers_keep_their_offsets_but_no_records():
    def written(producer, value):
        return batch(value=value, producer=(producer, 0, 0), transactional=True)

    source = [
        written(1, b"before"),
        build_marker(marker(1, 0), NOW_MS),
        written(1, b"aborted"),
        written(2, b"another producer"),
        batch(value=b"plain"),
        written(1, b"aborted too"),
        build_marker(marker(1, 0, commits=False), NOW_MS),
        written(1, b"after"),
    ]
    data = b"".join(offset.to_bytes(8, "big") + each[8:] for offset, each in enumerate(source))
    copy = [RecordBatch.parse(mirrored(each, keeps_records=keeps)) for each, keeps in fetched_batches(data, [(2, 1)])]
    assert [each.base_offset for each in copy] == list(range(len(source)))
    records = {record.offset: record.value for each in copy for record in each.records()}
    assert records == {0: b"before", 3: b"another producer", 4: b"plain", 7: b"after"}


@pytest.mark.parametrize(("producer", "keeps_records"), [((1, 0, 0), True), ((1, 0, 0), False), (None, False)])
def test_a_damaged_batch_does_not_get_a_new_crc(producer, keeps_records):
    [(damaged, _)] = fetched_batches(batch(value=b"intact", producer=producer).replace(b"intact", b"broken"), [])
    with pytest.raises(CorruptBatch, match="CRC"):
        mirrored(damaged, keeps_records=keeps_records)
