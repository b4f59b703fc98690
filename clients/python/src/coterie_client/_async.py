"""The asyncio client."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Iterable
from contextlib import closing
from typing import TYPE_CHECKING, TypeVar

import grpc

from . import _methods as methods
from ._async_registers import AsyncRegisters
from ._failure import STALLED, Failure
from ._operations import Operations
from ._pool import ChannelOptions
from ._retry import Pause, Send, Steps, Stream, TakeSlot
from ._types import Data, Delete, Duration, Entry, Merge, Options, Put, Record, Writes, Written

if TYPE_CHECKING:
    from typing_extensions import Self, Unpack

R = TypeVar("R")


class AsyncClient(Operations[grpc.aio.Channel, asyncio.Semaphore]):
    """The calls of `Client` for asyncio. Tasks of one event loop can share it.

    Cancelling a call stops its retries. A cancelled write may still be applied.
    """

    _slots_type = asyncio.Semaphore
    _loop: asyncio.AbstractEventLoop | None = None

    @property
    def registers(self) -> AsyncRegisters:
        """A second key space, with compare-and-set, counters, locks and watches."""
        return AsyncRegisters(self)

    async def get(self, key: Data, **options: Unpack[Options]) -> bytes | None:
        """Returns the key's latest value, or None if the key is absent."""
        return methods.value(await self._run(self._get(key, options, siblings=False)))

    async def read(self, key: Data, **options: Unpack[Options]) -> Record:
        """Returns all concurrent values of the key, and their context."""
        return methods.record(await self._run(self._get(key, options, siblings=True)))

    async def set(
        self,
        key: Data,
        value: Data,
        *,
        ttl: Duration | None = None,
        context: bytes | None = None,
        request_id: bytes | None = None,
        **options: Unpack[Options],
    ) -> Written:
        """Writes a value, which expires after `ttl`. See `Client.set`."""
        write = Put(key, value, ttl=ttl, context=context, request_id=request_id)
        return await self._run(self._write(write, options))

    async def delete(
        self,
        key: Data,
        *,
        context: bytes | None = None,
        request_id: bytes | None = None,
        **options: Unpack[Options],
    ) -> Written:
        """Deletes a key, under the same rules as `set`. Deleting an absent key succeeds."""
        write = Delete(key, context=context, request_id=request_id)
        return await self._run(self._write(write, options))

    async def update(
        self,
        key: Data,
        fn: Merge,
        *,
        ttl: Duration | None = None,
        keep_ttl: bool = False,
        **options: Unpack[Options],
    ) -> bytes | None:
        """Replaces the key's values with `fn(values)`, a plain function. See `Client.update`."""
        return await self._run(self._update(key, fn, ttl, options, keep_ttl=keep_ttl))

    async def get_many(
        self, keys: Iterable[Data], **options: Unpack[Options]
    ) -> list[bytes | None]:
        """Returns what `get` would for each key, in order. Raises BatchError if any key fails."""
        return await self._run(self._get_many(keys, methods.value, options, siblings=False))

    async def read_many(self, keys: Iterable[Data], **options: Unpack[Options]) -> list[Record]:
        """Returns what `read` would for each key, in order. Raises BatchError if any key fails."""
        return await self._run(self._get_many(keys, methods.record, options, siblings=True))

    async def set_many(self, writes: Writes, **options: Unpack[Options]) -> list[Written]:
        """Writes a mapping, or a list of pairs, Put and Delete. Raises BatchError if any fails."""
        return await self._run(self._set_many(writes, options))

    async def delete_many(self, keys: Iterable[Data], **options: Unpack[Options]) -> list[Written]:
        """Deletes the keys. Raises BatchError if any key fails."""
        return await self._run(self._delete_many(keys, options))

    def scan(self, prefix: Data = b"", **options: Unpack[Options]) -> AsyncIterator[Entry]:
        """Yields the entries with this prefix, unsorted. `timeout` applies to each page."""
        return self._scan(prefix, options, keys_only=False)

    def keys(self, prefix: Data = b"", **options: Unpack[Options]) -> AsyncIterator[bytes]:
        """Yields the keys that `scan` would, without transferring their values."""
        return (entry.key async for entry in self._scan(prefix, options, keys_only=True))

    async def close(self) -> None:
        """Closes the connections. Attempts in flight finish first, but are not retried."""
        self._pool.close()
        await self._close_unused()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *exception: object) -> None:
        await self.close()

    def _scan(self, prefix: Data, options: Options, *, keys_only: bool) -> AsyncIterator[Entry]:
        return self._pages(
            lambda stream, token: self._scan_page(
                stream, prefix, token, options, keys_only=keys_only
            )
        )

    async def _pages(
        self, page: Callable[[Stream, bytes], Steps[methods.Page[R]]]
    ) -> AsyncIterator[R]:
        token = b""
        with closing(Stream()) as stream:
            while True:
                entries, token = await self._run(page(stream, token))
                if not token:
                    break
                for entry in entries:
                    yield entry
        for entry in entries:
            yield entry

    async def _run(self, steps: Steps[R]) -> R:
        self._loop = self._loop or asyncio.get_running_loop()
        if self._loop is not asyncio.get_running_loop():
            raise RuntimeError("an AsyncClient works only in the event loop of its first call")
        try:
            while True:
                try:
                    step = next(steps)
                except StopIteration as end:
                    result: R = end.value
                    return result
                await self._close_unused()
                if isinstance(step, TakeSlot):
                    # Starting a burst of tasks takes time, which must not count against the first.
                    await asyncio.sleep(0)
                    await self._slots.acquire()
                elif isinstance(step, Pause):
                    await asyncio.sleep(step.seconds)
                elif step.stream:
                    await _read(step, step.stream)
                else:
                    await _send(step)
        finally:
            steps.close()
            await self._close_unused()

    async def _close_unused(self) -> None:
        for link in self._pool.take_unused():
            # Older grpcio leaves an idle stream open when its channel is closed.
            for call in link.streams:
                call.cancel()
            await link.channel.close()

    @staticmethod
    def _dial(
        target: str, tls: grpc.ChannelCredentials | None, options: ChannelOptions
    ) -> grpc.aio.Channel:
        if tls is None:
            return grpc.aio.insecure_channel(target, options)
        return grpc.aio.secure_channel(target, tls, options)


async def _send(send: Send) -> None:
    method = send.link.channel.unary_unary(send.path, response_deserializer=send.decode)
    call = method(send.request, timeout=send.timeout, metadata=send.metadata)
    try:
        send.headers = dict(tuple(await call.initial_metadata() or ()))
        send.responses.append(await call)
    except grpc.aio.AioRpcError as error:
        send.failure = _failure(error)
    finally:
        call.cancel()


async def _read(send: Send, stream: Stream) -> None:
    async def read() -> None:
        send.headers = dict(tuple(await stream.call.initial_metadata() or ()))
        while (response := await stream.call.read()) is not grpc.aio.EOF:
            send.responses.append(response)
            if send.enough(response):
                break

    if stream.call is None:
        method = send.link.channel.unary_stream(send.path, response_deserializer=send.decode)
        stream.call = method(send.request, metadata=send.metadata)
        send.link.streams.add(stream.call)
    try:
        await asyncio.wait_for(read(), send.timeout)
    except asyncio.TimeoutError:
        send.failure = STALLED
    except grpc.aio.AioRpcError as error:
        send.failure = _failure(error)


def _failure(error: grpc.aio.AioRpcError) -> Failure:
    trailers = dict(tuple(error.trailing_metadata() or ()))
    return Failure.of_status(error.code(), error.details(), trailers)
