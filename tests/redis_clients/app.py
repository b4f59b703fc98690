"""An application that uses redis-py. failover.py describes its arguments and its output."""

import itertools
import json
import sys
import threading
import time

from redis import RedisError, Sentinel

LIMIT, LEASE, PAUSE = 5, 1.0, 0.02

# The timeout is how a client notices a frozen node.
sentinels = [("127.0.0.1", int(port)) for port in sys.argv[1:]]
redis = Sentinel(sentinels, socket_timeout=1, decode_responses=True).master_for("mymaster")
sessions, numbers = [], itertools.count()
stop, printing = threading.Event(), threading.Lock()


def session():
    key = f"session:redis-py:{next(numbers)}"
    redis.set(key, key, ex=600)
    sessions.append(key)
    return {"found": all(redis.get(one) == one for one in (key, sessions[0]))}


def lock():
    lock, asked = redis.lock("lock", timeout=LEASE), time.monotonic()
    if lock.acquire(blocking=False):
        acquired = time.monotonic()
        time.sleep(PAUSE)
        report("hold", acquired, until=min(time.monotonic(), asked + LEASE))
        lock.release()
    return {"stolen": redis.lock("leader:ioredis", timeout=600).acquire(blocking=False)}


def limiter():
    key = f"rate:{int(time.monotonic())}"
    count, _ = redis.pipeline(transaction=True).incr(key).expire(key, 600).execute()
    return {"key": key, "count": count, "admitted": count <= LIMIT}


def report(kind, began, **fields):
    _, port = redis.connection_pool.master_address or (None, None)
    event = {"kind": kind, "began": began, "ended": time.monotonic(), "port": port, **fields}
    with printing:
        print(json.dumps(event), flush=True)


def repeat(step):
    while not stop.wait(PAUSE):
        began = time.monotonic()
        try:
            report(step.__name__, began, **step())
        except RedisError as error:
            report("error", began, error=repr(error))


leader = redis.lock("leader:redis-py", timeout=600)
assert leader.acquire(blocking=False)
report("leader", time.monotonic())
sys.stdin.readline()

threads = [threading.Thread(target=repeat, args=[step]) for step in (session, lock, limiter)]
for thread in threads:
    thread.start()
sys.stdin.readline()
stop.set()
for thread in threads:
    thread.join()
report("stopped", time.monotonic())
sys.stdin.readline()

leader.release()
lost = [key for key, value in zip(sessions, redis.mget(sessions), strict=True) if value != key]
report("end", time.monotonic(), sessions=len(sessions), lost=lost, ttl=redis.ttl(sessions[0]))
