"""The wait for a condition. `wait_until` is the polling loop, and `retry` applies it to a step that raises errors."""

import time
from collections.abc import Callable

# Only a test that fails waits this long.
SECONDS_MAX = 120
INTERVAL_SECONDS = 0.2


def wait_until[Result](
    what: str,
    condition: Callable[[], Result | None],
    *,
    seconds: float = SECONDS_MAX,
    interval: float = INTERVAL_SECONDS,
    details: Callable[[], object] | None = None,
    failure: Callable[[str], BaseException] = AssertionError,
) -> Result:
    """Calls `condition` until its result is true, and returns that result. An error of `condition` ends the wait.

    After `seconds`, this raises the `failure` of a message that has `what` and the result of `details`.
    """
    deadline = time.monotonic() + seconds
    while not (result := condition()):
        if time.monotonic() > deadline:
            message = f"waited {seconds:g} s in vain until {what}"
            raise failure(f"{message}:\n{details()}" if details else message)
        time.sleep(interval)
    return result


def retry[Result](
    step: Callable[[], Result],
    errors: tuple[type[Exception], ...],
    *,
    seconds: float = SECONDS_MAX,
    interval: float = INTERVAL_SECONDS,
    precondition: Callable[[], None] = lambda: None,
) -> Result:
    """Repeats `step` while it raises one of `errors`, and returns its result. After `seconds`, raises its last error.

    `precondition` runs before each attempt, and any error of it ends the wait at once.
    """
    last_error: Exception

    def attempt() -> list[Result]:
        """Returns the result in a list, which is true even if the result is not."""
        nonlocal last_error
        precondition()
        try:
            return [step()]
        except errors as error:
            last_error = error
            return []

    [result] = wait_until("a step succeeds", attempt, seconds=seconds, interval=interval, failure=lambda _: last_error)
    return result
