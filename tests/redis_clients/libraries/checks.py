"""Checks of Python libraries, and of the Prometheus exporter. See table.py."""

import re
import subprocess
import sys
from collections.abc import Callable
from contextlib import ExitStack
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
from redis import Redis, ResponseError

from launcher import free_base_port, spawn, wait_until

URL = f"redis://127.0.0.1:{sys.argv[1]}"
PREFIX = sys.argv[2]
BACKENDS = {
    "default": "django.core.cache.backends.redis.RedisCache",
    "extra": "django_redis.cache.RedisCache",
}
settings.configure(
    SECRET_KEY="check",
    CACHES={
        name: {"BACKEND": backend, "LOCATION": URL, "KEY_PREFIX": PREFIX}
        for name, backend in BACKENDS.items()
    },
)
redis = Redis.from_url(URL)
# A check returns its library's version if that is not a Python package.
Check = Callable[[], str | None]
CHECKS: list[tuple[str, str, Check]] = []


def check(library: str, call: str) -> Callable[[Check], None]:
    return lambda function: CHECKS.append((library, call, function))


@check("redis-py", "basics")
def redis_py() -> None:
    assert redis.pipeline().incr("visits").expire("visits", 600).execute() == [1, True]
    assert redis.pipeline(transaction=False).set("a", 1).set("b", 2).execute() == [True, True]
    assert redis.mget("a", "b") == [b"1", b"2"] and redis.delete("a", "b") == 2
    with redis.lock("job", timeout=600) as lock:
        assert lock.extend(60) and not redis.lock("job").acquire(blocking=False)
    assert not redis.exists("job")


@check("redis-py", "pipeline")
def redis_py_pipeline() -> None:
    assert redis.pipeline().incr(f"{PREFIX}:a").incrby(f"{PREFIX}:b", 2).execute() == [1, 2]


@check("Django", "basics")
def django() -> None:
    cache = caches["default"]
    assert [cache.add("stock", 5), cache.add("stock", 9), cache.decr("stock")] == [True, False, 4]
    assert cache.get_or_set("price", 7) == 7 and cache.touch("price", None)
    assert cache.get_many(["stock", "price", "absent"]) == {"stock": 4, "price": 7}
    assert cache.incr_version("price") == 2 and cache.get("price", version=2) == 7
    cache.delete_many(["stock", "price"])
    assert not cache.has_key("stock")
    cache.clear()
    assert cache.get("price", version=2) is None


@check("Django", "sessions")
def django_sessions() -> None:
    session = SessionStore()
    session["cart"] = ["tea"]
    session.save()
    session.cycle_key()
    key = session.session_key
    assert SessionStore(key)["cart"] == ["tea"]
    session.flush()
    assert not session.exists(key)


@check("Django", "set_many")
def django_set_many() -> None:
    caches["default"].set_many({"x": 1, "y": 2})
    assert caches["default"].get_many(["x", "y"]) == {"x": 1, "y": 2}


@check("django-redis", "basics")
def django_redis() -> None:
    cache = caches["extra"]
    assert cache.set("view:home", 1, timeout=600) and cache.add("view:shop", 5)
    assert cache.incr("view:home") == 2 and 0 < cache.ttl("view:home") <= 600
    assert cache.persist("view:home") and cache.expire("view:home", 60)
    assert sorted(cache.keys("view:*")) == sorted(cache.iter_keys("view:*"))
    assert cache.get_many(["view:home", "view:shop"]) == {"view:home": 2, "view:shop": 5}
    assert cache.delete_many(["view:home", "view:shop"]) == 2
    assert cache.sadd("tags", "new", "red") == 2 and cache.smembers("tags") == {"new", "red"}
    with cache.lock("job", timeout=600):
        assert not cache.lock("job").acquire(blocking=False)
    cache.clear()
    assert not cache.has_key("tags")


@check("django-redis", "set_many")
def django_redis_set_many() -> None:
    caches["extra"].set_many({"x": 1, "y": 2})
    assert caches["extra"].get_many(["x", "y"]) == {"x": 1, "y": 2}


@check("django-redis", "delete_pattern")
def django_redis_delete_pattern() -> None:
    cache = caches["extra"]
    assert cache.set("price:1", 5) and cache.set("price:2", 7)
    assert cache.delete_pattern("price:*") == 2 and cache.get("price:1") is None


@check("django-redis", "smove")
def django_redis_smove() -> None:
    cache = caches["extra"]
    assert cache.sadd("open", "task") and cache.smove("open", "done", "task")
    assert cache.smembers("done") == {"task"}


def django_redis_combine(call: str, expected: set[int]) -> None:
    cache = caches["extra"]
    assert cache.sadd("left", 1, 2) and cache.sadd("right", 2, 3)
    assert getattr(cache, call)("left", "right") == expected


check("django-redis", "sdiff")(lambda: django_redis_combine("sdiff", {1}))
check("django-redis", "sinter")(lambda: django_redis_combine("sinter", {2}))
check("django-redis", "sunion")(lambda: django_redis_combine("sunion", {1, 2, 3}))


@check("Flask-Session", "basics")
def flask_sessions() -> None:
    app = flask.Flask(__name__)
    app.config.update(SESSION_TYPE="redis", SESSION_REDIS=redis, SESSION_KEY_PREFIX=PREFIX)
    flask_session.Session(app)
    app.add_url_rule("/<name>", "first", lambda name: flask.session.setdefault("name", name))
    app.add_url_rule("/logout", "logout", lambda: flask.session.clear() or "")
    browser = app.test_client()
    assert [browser.get(path).text for path in ("/ada", "/bob")] == ["ada", "ada"]
    assert redis.dbsize() == 1
    browser.get("/logout")
    assert redis.dbsize() == 0


@check("Flask-Caching", "basics")
def flask_cache() -> None:
    config = {"CACHE_TYPE": "RedisCache", "CACHE_REDIS_URL": URL, "CACHE_KEY_PREFIX": PREFIX}
    app = flask.Flask(__name__)
    cache = flask_caching.Cache(app, config=config)
    assert cache.set("menu", ["tea"]) and cache.get_many("menu", "absent") == [["tea"], None]
    assert cache.set_many({"x": 1, "y": 2}) == cache.delete_many("x", "y") == ["x", "y"]
    assert not cache.add("menu", []) and cache.cache.inc("visits") == 1
    numbers = iter(range(9))
    memoized = cache.memoize(600)(lambda: next(numbers))
    with app.app_context():
        assert [memoized(), memoized()] == [0, 0]
        cache.delete_memoized(memoized)
        assert memoized() == 1
    assert cache.clear() and not cache.has("menu")


@check("requests-cache", "basics")
def http_cache() -> None:
    cache = requests_cache.RedisCache(PREFIX, connection=redis)
    for name in "page", "other", "third":
        cache.responses[name] = requests_cache.CachedResponse(content=b"text", status_code=200)
    cache.redirects["moved"] = "page"
    assert cache.get_response("moved").text == "text" and len(list(cache.filter())) == 3
    cache.delete("page", "other")
    assert not cache.contains("page") and len(cache.responses) == 1
    cache.clear()
    assert redis.dbsize() == 0


def rate_limit(strategy: str) -> None:
    storage = limits.storage.RedisStorage(URL, key_prefix=PREFIX)
    limiter = limits.strategies.STRATEGIES[strategy](storage)
    limit = limits.parse("2/hour")
    assert [limiter.hit(limit, "ada") for _ in range(3)] == [True, True, False]
    assert limiter.get_window_stats(limit, "ada").remaining == 0
    limiter.clear(limit, "ada")
    assert limiter.test(limit, "ada")


check("limits", "fixed-window")(lambda: rate_limit("fixed-window"))
check("limits", "moving-window")(lambda: rate_limit("moving-window"))
check("limits", "sliding-window-counter")(lambda: rate_limit("sliding-window-counter"))


@check("limits", "get_sliding_window")
def sliding_window_shift() -> None:
    """A script renames the current window's counter once that window has ended."""
    storage = limits.storage.RedisStorage(URL, key_prefix=PREFIX)
    assert storage.acquire_sliding_window_entry("ada", 5, 3600, amount=3)
    (current,) = redis.keys()
    redis.expire(current, 1800)
    previous_count, _, current_count, _ = storage.get_sliding_window("ada", 3600)
    assert (previous_count, current_count) == (3, 0)


@check("limits", "reset")
def rate_limits_reset() -> None:
    storage = limits.storage.RedisStorage(URL, key_prefix=PREFIX)
    assert storage.incr("ada", 600) == storage.reset() == 1


def dogpile_region() -> dogpile.cache.CacheRegion:
    region = dogpile.cache.make_region(key_mangler=lambda key: PREFIX + key)
    locking = {"distributed_lock": True, "thread_local_lock": False}
    arguments = {"url": URL, "redis_expiration_time": 600, **locking}
    return region.configure("dogpile.cache.redis", arguments=arguments)


@check("dogpile.cache", "basics")
def dogpile_cache() -> None:
    region = dogpile_region()
    assert [region.get_or_create("p", it) for it in (lambda: 1, lambda: 2)] == [1, 1]
    region.set("q", 3)
    assert region.get_multi(["p", "q"]) == [1, 3]
    region.delete_multi(["p", "q"])
    assert not region.get("p")


@check("dogpile.cache", "set_multi")
def dogpile_set_multi() -> None:
    region = dogpile_region()
    region.set_multi({"p": 1, "q": 2})
    assert region.get_multi(["p", "q"]) == [1, 2]


@check("dogpile.cache", "get_or_create_multi")
def dogpile_create_multi() -> None:
    region = dogpile_region()
    assert region.get_or_create_multi(["p", "q"], lambda *keys: keys) == ["p", "q"]
    assert region.get_or_create("q", lambda: "again") == "q"


@check("redis_exporter", "basics")
def exporter() -> str:
    address = f"127.0.0.1:{free_base_port()}"
    flags = [f"-redis.addr={URL}", f"-web.listen-address={address}"]
    with ExitStack() as stack:
        spawn(stack, ["prometheus-redis-exporter", *flags], stderr=subprocess.DEVNULL)
        url = f"http://{address}/metrics"
        page = wait_until("the exporter answers", lambda: urlopen(url).read().decode())
    assert "\nredis_up 1\n" in page and "\nredis_connected_clients " in page, page
    return str(re.findall(r'^redis_exporter_build_info.*,version="v?([\d.]+)', page, re.M)[0])


for library, call, function in CHECKS:
    redis.flushall()
    own_version = None
    error = ""
    try:
        own_version = function()
    except ResponseError as refusal:
        error = " ".join(str(refusal).split())
    print(library, own_version or version(library.removesuffix("-py")), call, error, sep="\t")
