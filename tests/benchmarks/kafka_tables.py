"""Writes the results of ``bench_shapes --results FILE`` into the pages with measurements, and redraws their charts.

    python -m tests.benchmarks.kafka_tables FILE

A cell is "?" if its shape was not measured, or if Kafka was not warm.
"""

import json
import re
import sys
from collections.abc import Callable, Iterator
from math import floor, log10
from pathlib import Path
from statistics import median

from tests.benchmarks.charts import PAGES, UNKNOWN, draw
from tests.benchmarks.shapes.targets import Samples, median_ratio

BULK = {
    "produce, 1 KB": "bulk-1000: produce",
    "consume, 1 KB": "bulk-1000: consume",
    "produce, 100 B": "bulk-100: produce",
    "consume, 100 B": "bulk-100: consume",
}
WAITING = {"200 synchronous producers": "requests", "30 groups that commit": "commits"}
SINGLE = {"one write in flight": "single"}
WRITES = {"produce, 1 KB": BULK["produce, 1 KB"], **WAITING, **SINGLE}
FIXED_RATE = {"fan-out": "fanout", "wide": "wide"}
SYSTEMS = "ottla", "kafka"


def rounded(value: float) -> str:
    """Return three significant digits, or two below 10."""
    decimals = (1 if value < 10 else 2) - floor(log10(value))
    return f"{round(value, decimals):,.{max(0, decimals)}f}"


class Tables:
    def __init__(self, cases: dict[str, Samples]) -> None:
        self._cases = cases

    def _cell(self, case: str, system: str, figure: str) -> str:
        rounds = self._cases.get(case, {}).get(system)
        return rounded(median(each[figure] for each in rounds)) if rounds else UNKNOWN

    def _compared(self, figure: str) -> Callable[[str], list[str]]:
        def cells(case: str) -> list[str]:
            ratio = f"{median_ratio(self._cases[case], 'kafka', figure):.2f}" if case in self._cases else UNKNOWN
            return [*(self._cell(case, system, figure) for system in SYSTEMS), ratio]

        return cells

    def _other_flush(self, case: str) -> list[str]:
        samples, cells = self._cases.get(case, {}), []
        for ours, theirs in ("ottla", "kafka-sync"), ("ottla-os", "kafka"):
            pair = {"ottla": samples.get(ours), "kafka": samples.get(theirs)}
            shown = theirs if ours == "ottla" else ours
            is_measured = all(pair.values())
            ratio = f"{median_ratio(pair, 'kafka', 'rate /s'):.2f}" if is_measured else "-"
            cells += [self._cell(case, shown, "rate /s") if is_measured else "-", ratio]
        return cells

    def _latencies(self, case: str) -> list[str]:
        return [self._cell(case, system, figure) for system in SYSTEMS for figure in ("p50 ms", "p99 ms")]

    def _limits(self, case: str) -> list[str]:
        shape, _, work = case.partition(": ")
        rates = [self._cell(f"{shape}: limit", it, "rate /s") if work == "produce" else "-" for it in ("mock", "disk")]
        return [self._cell(case, "ottla", "client us"), *rates]

    def __iter__(self) -> Iterator[tuple[str, dict[str, str], Callable[[str], list[str]]]]:
        """Yield the beginning of each table's title, the case of each row, and the function that makes its cells."""
        yield "records or commits per second", BULK | WAITING, self._compared("rate /s")
        yield "broker CPU per record or commit", BULK | WAITING | FIXED_RATE, self._compared("CPU us")
        yield "with other flush settings", WRITES, self._other_flush
        yield "latency, ms", SINGLE | WAITING | FIXED_RATE, self._latencies
        yield "limits outside the brokers", BULK, self._limits
        yield "memory of three nodes", {"after 1 KB records": BULK["consume, 1 KB"]}, self._compared("memory MB")


def filled(pages: list[str], cases: dict[str, Samples]) -> list[str]:
    for title, rows, cells in Tables(cases):
        body = "".join(f"| {' | '.join([label, *cells(case)])} |\n" for label, case in rows.items())
        results = [re.subn(rf"(?m)^(\| {title}.*\n.*\n)(?:\|.*\n)*", rf"\g<1>{body}", page) for page in pages]
        pages, count = [page for page, _ in results], sum(count for _, count in results)
        assert count == 1, f"the pages have {count} tables of {title}"
    return pages


def main() -> None:
    (file,) = sys.argv[1:]
    cases: dict[str, Samples] = {}
    for shape, result in json.loads(Path(file).read_text()).items():
        if result["is_warm"]:
            cases |= result["cases"]
        else:
            print(f"{shape} is left out, because Kafka was not warm")
    for page, text in zip(PAGES, filled([page.read_text() for page in PAGES], cases), strict=True):
        page.write_text(text)
    draw()


if __name__ == "__main__":
    main()
