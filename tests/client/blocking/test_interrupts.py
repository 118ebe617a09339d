"""The traceback of Ctrl-C ends at the user's line."""

import signal
import sys
import threading
import traceback
from collections.abc import Callable, Iterator

import pytest

from ottla.client import sync
from ottla.client.testing import LocalCluster, cluster
from tests.helpers.polling import wait_until


@pytest.fixture(scope="module")
def servers() -> Iterator[LocalCluster]:
    with cluster(num_partitions=1) as running:
        with sync.connect(running) as client, client.producer() as producer:
            producer.send("orders", b"sencha")
        yield running


def frames_of(servers: LocalCluster, program: Callable[[sync.Client], None]) -> list[str]:
    with pytest.raises(KeyboardInterrupt) as caught, sync.connect(servers) as client:
        program(client)
    return [frame.name for frame in traceback.extract_tb(caught.value.__traceback__)]


@pytest.mark.parametrize("kind", ["consumer", "queue"])
def test_the_frames_in_which_the_sdk_waits_are_hidden(servers: LocalCluster, kind: str) -> None:
    def program(client: sync.Client) -> None:
        with getattr(client, kind)("orders", group=kind, start="latest") as reader:
            keyboard.start()
            reader.run(print)

    def waits(names: list[str]) -> bool:
        return names[names.index("program") + 1 :][:1] == ["run"] and names[-1] == "_wait"

    def press_ctrl_c() -> None:
        wait_until(lambda: [frame.name for frame in traceback.extract_stack(sys._current_frames()[main])], accept=waits)
        signal.pthread_kill(main, signal.SIGINT)

    main, keyboard = threading.get_ident(), threading.Thread(target=press_ctrl_c)
    before = signal.signal(signal.SIGINT, signal.default_int_handler)
    try:
        assert frames_of(servers, program) == ["frames_of", "program"]
    finally:
        keyboard.join()
        signal.signal(signal.SIGINT, before)


def test_an_interrupted_handler_is_shown(servers: LocalCluster) -> None:
    def bill(record: object) -> None:
        raise KeyboardInterrupt

    def program(client: sync.Client) -> None:
        with client.consumer("orders", group="billing", start="earliest") as consumer:
            consumer.run(bill)

    assert frames_of(servers, program)[-1] == "bill"
