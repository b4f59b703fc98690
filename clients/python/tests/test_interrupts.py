"""A blocking call that is interrupted, as by Ctrl-C, must not go on writing."""

import signal
import threading

import pytest

from coterie_client import Client
from coterie_client._steps import Gather, Pause


def test_the_branches_of_an_interrupted_call_take_no_further_step(closing, refusing):
    interrupted, ended = threading.Event(), threading.Event()
    steps_taken = []

    def branch():
        try:
            signal.pthread_kill(threading.main_thread().ident, signal.SIGINT)
            interrupted.wait(30)
            yield Pause(0)
            steps_taken.append("pause")
        finally:
            ended.set()

    def call():
        yield Gather([branch()])

    client = closing(Client([refusing]))
    previous = signal.signal(signal.SIGINT, signal.default_int_handler)
    try:
        with pytest.raises(KeyboardInterrupt):
            client._run(call())
    finally:
        signal.signal(signal.SIGINT, previous)
    interrupted.set()
    assert ended.wait(30)
    assert steps_taken == []
