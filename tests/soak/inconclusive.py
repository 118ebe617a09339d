"""A random history in which too little has happened proves nothing, but shows no fault either."""


class Inconclusive(AssertionError):
    """Fails a test with a fixed seed. The search only counts the run."""


def require_coverage(is_covered: object, detail: object = "") -> None:
    """Call this after the assertions about the product."""
    if not is_covered:
        raise Inconclusive(f"this seed does not cover what the test is for: {detail}")
