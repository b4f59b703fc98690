"""Fixtures. A test that uses `connect` or `client` runs with Client and with AsyncClient."""

import asyncio
import contextlib
import socket
import threading
import uuid
from collections.abc import AsyncIterator

import pytest
from cluster import PATIENCE, Cluster
from fakes import FakeNode

from coterie_client import AsyncClient, Client


class Blocking:
    """Lets blocking test code drive an AsyncClient that runs in another thread."""

    def __init__(self, client, loop):
        self._client, self._loop = client, loop

    def __getattr__(self, name):
        if not callable(getattr(self._client, name)):
            return getattr(self._client, name)

        def call(*arguments, **options):
            result = getattr(self._client, name)(*arguments, **options)
            if isinstance(result, AsyncIterator):
                return BlockingIterator(result, self._loop)
            return self._wait(result)

        return call

    @property
    def registers(self):
        return Blocking(self._client.registers, self._loop)

    def group(self, name):
        return Blocking(self._client.group(name), self._loop)

    @contextlib.contextmanager
    def lock(self, *arguments, **options):
        manager = self._client.lock(*arguments, **options)
        lock = self._wait(manager.__aenter__())
        try:
            yield Blocking(lock, self._loop)
        except BaseException as error:
            self._wait(manager.__aexit__(type(error), error, error.__traceback__))
            raise
        self._wait(manager.__aexit__(None, None, None))

    def _wait(self, awaitable):
        async def wait():
            return await awaitable

        return asyncio.run_coroutine_threadsafe(wait(), self._loop).result()


class BlockingIterator(Blocking):
    def __iter__(self):
        return self

    def __next__(self):
        if (item := self._wait(anext(self._client, None))) is None:
            raise StopIteration
        return item


@pytest.fixture(scope="session")
def loop():
    loop = asyncio.new_event_loop()
    thread = threading.Thread(target=loop.run_forever, daemon=True)
    thread.start()
    yield loop
    loop.call_soon_threadsafe(loop.stop)
    thread.join()


@pytest.fixture(scope="session")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("plaintext")) as cluster:
        yield cluster


@pytest.fixture(scope="session")
def secured(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("secured"), "--secure") as cluster:
        yield cluster


@pytest.fixture
def closing():
    with contextlib.ExitStack() as stack:
        yield lambda it: stack.enter_context(contextlib.closing(it))


@pytest.fixture(params=["sync", "asyncio"])
def connect(request, loop, closing):
    def connect(addresses, **options):
        options.setdefault("timeout", PATIENCE)
        if request.param == "sync":
            return closing(Client(addresses, **options))
        return closing(Blocking(AsyncClient(addresses, **options), loop))

    return connect


@pytest.fixture
def client(connect, cluster):
    return connect(cluster.addresses)


@pytest.fixture
def fake(closing):
    return lambda *script: closing(FakeNode(*script))


@pytest.fixture
def refusing(closing):
    """An address that this test owns and on which nothing listens."""
    reserved = closing(socket.socket())
    reserved.bind(("127.0.0.1", 0))
    return f"127.0.0.1:{reserved.getsockname()[1]}"


@pytest.fixture
def key():
    """A key or prefix that no other test uses."""
    return f"{uuid.uuid4().hex}/"
