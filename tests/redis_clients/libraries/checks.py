"""Checks of Python libraries, and of the Prometheus exporter. See table.py."""

import re
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import ExitStack, suppress
from importlib.metadata import version
from urllib.request import urlopen

import dogpile.cache
import flask
import flask_caching
import flask_session
import limits
import requests_cache
from django.conf import settings
from django.contrib.sessions.backends.cache import SessionStore
from django.core.cache import caches
from redis import Redis

from failover import PATIENCE, free_base_port, spawn

URL = f"redis://127.0.0.1:{sys.argv[1]}"
redis = Redis.from_url(URL)
BACKENDS = {
    "default": "django.core.cache.backends.redis.RedisCache",
    "extra": "django_redis.cache.RedisCache",
}
settings.configure(
    SECRET_KEY="check",
    CACHES={name: {"BACKEND": backend, "LOCATION": URL} for name, backend in BACKENDS.items()},
)


def redis_py() -> None:
    assert redis.pipeline().incr("visits").expire("visits", 600).execute() == [1, True]
    with redis.lock("job", timeout=600):
        assert not redis.lock("job").acquire(blocking=False)
    assert not redis.exists("job")


def django() -> None:
    cache, session = caches["default"], SessionStore()
    assert [cache.add("stock", 5), cache.add("stock", 9), cache.decr("stock")] == [True, False, 4]
    session["cart"] = ["tea"]
    session.save()
    assert SessionStore(session.session_key)["cart"] == ["tea"]


def django_redis() -> None:
    cache = caches["extra"]
    cache.set("view:home", 1, timeout=600)
    assert cache.incr("view:home") == 2 and 0 < cache.ttl("view:home") <= 600
    assert cache.delete_pattern("view:*") == 1


def flask_sessions() -> None:
    app = flask.Flask(__name__)
    app.config.update(SESSION_TYPE="redis", SESSION_REDIS=redis)
    flask_session.Session(app)
    app.add_url_rule("/<name>", "first", lambda name: flask.session.setdefault("name", name))
    browser = app.test_client()
    assert [browser.get(path).text for path in ("/ada", "/bob")] == ["ada", "ada"]
    assert len(redis.keys("session:*")) == 1


def flask_cache() -> None:
    config = {"CACHE_TYPE": "RedisCache", "CACHE_REDIS_URL": URL}
    cache = flask_caching.Cache(flask.Flask(__name__), config=config)
    assert cache.set("menu", ["tea"]) and cache.get_many("menu", "absent") == [["tea"], None]
    assert cache.clear() and not cache.has("menu")


def http_cache() -> None:
    cache = requests_cache.RedisCache(connection=redis)
    cache.responses["page"] = requests_cache.CachedResponse(content=b"text", status_code=200)
    assert cache.get_response("page").text == "text"
    cache.delete("page")
    assert not cache.contains("page")


def rate_limits() -> None:
    storage, limit = limits.storage.RedisStorage(URL), limits.parse("2/hour")
    for name in "fixed-window", "moving-window":
        limiter = limits.strategies.STRATEGIES[name](storage)
        assert [limiter.hit(limit, name) for _ in range(3)] == [True, True, False]


def exporter() -> str:
    address, deadline = f"127.0.0.1:{free_base_port()}", time.monotonic() + PATIENCE
    flags = [f"-redis.addr={URL}", f"-web.listen-address={address}"]
    with ExitStack() as stack:
        spawn(stack, ["prometheus-redis-exporter", *flags], stderr=subprocess.DEVNULL)
        page = ""
        while not page and time.monotonic() < deadline:
            time.sleep(0.05)
            with suppress(OSError), urlopen(f"http://{address}/metrics") as response:
                page = response.read().decode()
    assert "\nredis_up 1\n" in page and "\nredis_connected_clients " in page, page
    return str(re.findall(r'^redis_exporter_build_info.*,version="v?([\d.]+)', page, re.M)[0])


def redis_py_pipeline() -> None:
    assert redis.pipeline().incr("left").incrby("right", 2).execute() == [1, 2]


def django_set_many() -> None:
    caches["default"].set_many({"x": 1, "y": 2})
    assert caches["default"].get_many(["x", "y"]) == {"x": 1, "y": 2}


def dogpile_cache() -> None:
    region = dogpile.cache.make_region()
    region.configure("dogpile.cache.redis", arguments={"url": URL})
    assert region.get_or_create_multi(["p", "q"], lambda *keys: keys) == ["p", "q"]
    assert region.get_or_create("q", lambda: "again") == "q"


CHECKS: dict[str, dict[str, Callable[[], str | None]]] = {
    "default": {
        "redis-py": redis_py,
        "Django": django,
        "django-redis": django_redis,
        "Flask-Session": flask_sessions,
        "Flask-Caching": flask_cache,
        "requests-cache": http_cache,
        "limits": rate_limits,
        "redis_exporter": exporter,
    },
    "non-atomic": {
        "redis-py": redis_py_pipeline,
        "Django": django_set_many,
        "dogpile.cache": dogpile_cache,
    },
}
for name, check in CHECKS[sys.argv[2]].items():
    print(name, check() or version(name.removesuffix("-py")))
