"""A generated table keeps its numbers on every way in and out, also a month later."""

import duckdb
import pytest

from .comparison import compared

ROWS = """
select n as number, (n * 37 % 1000 - 300) * 10000019 as large,
  case when n >= 200 then n / 7 else 0 end as rain,
  case when n % 97 = 96 then n * 3 end as sparse,
  (n * 83 % 20000 / 100)::decimal(12, 2) as price,
  lpad((n * 41)::text, 5, '0') as postcode,
  ['Berg, Anna', 'Zoë "Z"', null, '+1 (555) 010'][n % 4 + 1] as "Full name",
  n % 3 = 0 as is_paid, date '1999-12-01' + n::int as day,
  timestamp '2013-01-01' + to_seconds(n * 7919) as seen_at
from range(300) numbers(n)
"""


@pytest.mark.nightly
@pytest.mark.real_system
@pytest.mark.interpreted
def test_every_way_gives_the_results_of_the_original(tmp_path):
    with duckdb.connect() as database:
        database.sql(ROWS).write_parquet(str(tmp_path / "original.parquet"))
    comparison = compared(tmp_path / "original.parquet")
    assert comparison.differences == []
    assert comparison.counts == {"equal": 11 * 8 * (8 + 2)}  # columns, ways out, ways in
