"""Runs the steps of a call with blocking I/O."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextlib import closing
from typing import Any, TypeVar

import grpc

from . import _methods as methods
from ._failure import STALLED, Failure
from ._operations import Operations
from ._pool import ChannelOptions
from ._steps import Gather, Pause, Send, Spawn, Steps, Stream, TakeSlot

R = TypeVar("R")


class Driver(Operations[grpc.Channel, threading.Semaphore]):
    """The I/O that `Client` and its registers share."""

    _slots_type = threading.Semaphore

    def _pages(self, page: Callable[[Stream, bytes], Steps[methods.Page[R]]]) -> Iterator[R]:
        token = b""
        with closing(Stream()) as stream:
            while True:
                entries, token = self._run(page(stream, token))
                if not token:
                    break
                yield from entries
        yield from entries

    def _run(self, steps: Steps[R]) -> R:
        try:
            while True:
                try:
                    step = next(steps)
                except StopIteration as end:
                    result: R = end.value
                    return result
                self._close_unused()
                if isinstance(step, TakeSlot):
                    self._slots.acquire()
                elif isinstance(step, Pause):
                    time.sleep(step.seconds)
                elif isinstance(step, Spawn):
                    self._start(step.steps)
                elif isinstance(step, Gather):
                    for branch in [self._start(it) for it in step.branches]:
                        branch.result()
                elif step.stream:
                    _read(step, step.stream)
                else:
                    _send(step)
        finally:
            steps.close()
            self._close_unused()

    def _start(self, steps: Steps[None]) -> Future[None]:
        """Runs steps on their own thread, or on this one if Python can start no more."""
        outcome: Future[None] = Future()

        def run() -> None:
            try:
                outcome.set_result(self._run(steps))
            except Exception as error:
                outcome.set_exception(error)

        try:
            threading.Thread(target=run, daemon=True).start()
        except RuntimeError:
            run()
        return outcome

    def _close_unused(self) -> None:
        for link in self._pool.take_unused():
            link.channel.close()

    @staticmethod
    def _dial(
        target: str, tls: grpc.ChannelCredentials | None, options: ChannelOptions
    ) -> grpc.Channel:
        if tls is None:
            return grpc.insecure_channel(target, options)
        return grpc.secure_channel(target, tls, options)


def _send(send: Send) -> None:
    method = send.link.channel.unary_unary(send.path, response_deserializer=send.decode)
    try:
        response, call = method.with_call(send.request, send.timeout, send.metadata)
        send.responses.append(response)
        send.headers = dict(call.initial_metadata())
    except grpc.RpcError as error:
        send.failure = _failure(error)


def _read(send: Send, stream: Stream) -> None:
    if stream.call is None:
        method = send.link.channel.unary_stream(send.path, response_deserializer=send.decode)
        stream.call = method(send.request, metadata=send.metadata)
    # A gRPC deadline would cover the whole stream, and a blocking read has no timeout of its own.
    timer = threading.Timer(send.timeout, stream.call.cancel)
    timer.daemon = True
    timer.start()
    try:
        send.headers = dict(stream.call.initial_metadata() or ())
        for response in stream.call:
            send.responses.append(response)
            if send.enough(response):
                break
    except grpc.RpcError as error:
        send.failure = STALLED if stream.call.cancelled() else _failure(error)
    finally:
        timer.cancel()


def _failure(error: grpc.RpcError) -> Failure:
    trailers: Any = error.trailing_metadata() or ()  # The type stubs omit that these are pairs.
    return Failure.of_status(error.code(), error.details(), dict(trailers))
