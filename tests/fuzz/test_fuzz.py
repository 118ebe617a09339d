"""On valid and damaged input, the compiled data path gives the results and errors of the interpreted one."""

import importlib.util

import pytest

from tests.soak.inconclusive import require_coverage

from .runner import asan_library, compare, sanitized_build
from .targets import TARGETS


@pytest.mark.slow
@pytest.mark.usefixtures("_compiled_form")
def test_both_forms_have_the_same_outcomes(seed: int) -> None:
    for name, kinds in compare(list(TARGETS), range(seed, seed + 200), {}).items():
        require_coverage(kinds["returned"] >= 20, f"{name} refuses nearly all of its inputs: {kinds}")


@pytest.mark.nightly
def test_address_sanitizer_finds_no_invalid_access() -> None:
    if asan_library() is None or importlib.util.find_spec("Cython") is None:
        pytest.skip("Cython or a C compiler with AddressSanitizer is not installed")
    with sanitized_build() as environment:
        compare(list(TARGETS), range(3_000), environment)
