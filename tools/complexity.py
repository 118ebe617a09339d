"""Refuses functions with a high cyclomatic complexity in the source packages: python -m tools.complexity

It uses radon because ruff's rule C901 does not count boolean operators or conditional expressions.
"""

import re
import sys
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path

from radon.visitors import Class, ComplexityVisitor, Function

ROOT = Path(__file__).parent.parent
COMPLEXITY_MAX = 20
REASONS_MAX = 20
REASON = re.compile(r"\s*# Complexity: \S")


def functions_in(blocks: Iterable[Function | Class]) -> Iterator[Function]:
    """Yield the functions and methods, also the nested ones."""
    for block in blocks:
        if isinstance(block, Class):
            yield from functions_in([*block.methods, *block.inner_classes])
        else:
            yield block
            yield from functions_in(block.closures)


def problems_of(sources: Mapping[str, str]) -> Iterator[str]:
    """Yield the violations in these modules, which are given by their paths."""
    exempt = []
    for path, source in sources.items():
        module = ComplexityVisitor.from_code(source)
        reasons = {number for number, line in enumerate(source.split("\n"), 1) if REASON.match(line)}
        needless = set(reasons)
        for function in functions_in([*module.functions, *module.classes]):
            if function.complexity <= COMPLEXITY_MAX:
                continue
            place = f"{path}:{function.lineno}: {function.name}"
            if own := reasons.intersection(range(function.lineno, function.endline + 1)):
                needless -= own
                exempt.append(place)
            else:
                yield (
                    f"{place} has a complexity of {function.complexity}, above {COMPLEXITY_MAX}. Split it. "
                    "A flat table or a hot loop may instead have a line '# Complexity: REASON'."
                )
        for number in sorted(needless):
            yield f"{path}:{number}: this reason is in no function above {COMPLEXITY_MAX}. Remove it."
    if len(exempt) > REASONS_MAX:
        yield "\n  ".join([f"{len(exempt)} functions have a reason, but at most {REASONS_MAX} may:", *exempt])


if __name__ == "__main__":
    paths = sorted(path for marker in ROOT.glob("*/py.typed") for path in marker.parent.rglob("*.py"))
    sys.exit("\n".join(problems_of({str(path.relative_to(ROOT)): path.read_text("utf-8") for path in paths})) or 0)
