"""The pytest plugin that gives a random test another seed: ``pytest TEST --seed N``.

A random test has an argument ``seed``, or uses Hypothesis. Without the option it has fixed seeds: the values of its
parameter ``seed``, or else 0, and Hypothesis derives its examples from the test's source.
"""

import hypothesis.core
import pytest
from hypothesis import HealthCheck, is_hypothesis_test, settings
from hypothesis.internal.conjecture import providers


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--seed", type=int, help="run random tests with this seed instead of their fixed ones")


def pytest_configure(config: pytest.Config) -> None:
    """Property tests leave no files, and may take longer on a busy machine."""
    is_fixed = config.getoption("seed") is None
    # The health checks judge a strategy by a sample, so some seeds would fail them.
    ignored = [HealthCheck.too_slow] if is_fixed else list(HealthCheck)
    settings.register_profile("ours", derandomize=is_fixed, database=None, deadline=None, suppress_health_check=ignored)
    settings.load_profile("ours")
    if not is_fixed:
        # Hypothesis also draws the constants of all imported modules, so a seed would not repeat in another process.
        pytest.MonkeyPatch().setattr(providers, "_get_local_constants", lambda: providers._local_constants)


def is_random(item: pytest.Function) -> bool:
    return "seed" in item.fixturenames or is_hypothesis_test(item.obj)


def parameters_of(item: pytest.Function) -> dict[str, object]:
    return item.callspec.params if hasattr(item, "callspec") else {}


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item: pytest.Function) -> None:
    if (chosen := item.config.getoption("seed")) is not None:
        hypothesis.core.global_force_seed = chosen  # as --hypothesis-seed does, but the search changes it for each run
        if "seed" in parameters_of(item):
            item.callspec.params["seed"] = chosen


@pytest.fixture
def seed(request: pytest.FixtureRequest) -> int:
    return request.config.getoption("seed") or 0
