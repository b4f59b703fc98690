"""redis-py's cluster client. membership.py describes the arguments and the requests."""

import json
import sys
from collections.abc import Callable
from importlib.metadata import version

from redis.cluster import ClusterNode, RedisCluster
from redis.exceptions import RedisClusterException, RedisError

seeds = [ClusterNode("127.0.0.1", int(port)) for port in sys.argv[1:]]
cluster = RedisCluster(startup_nodes=seeds, decode_responses=True)
operations: dict[str, Callable[[list[str]], object]] = {
    "set": lambda keys: [cluster.set(key, key) for key in keys],
    "get": lambda keys: [cluster.get(key) for key in keys],
    "keys": lambda _: cluster.keys(target_nodes=cluster.PRIMARIES),
    "scan": lambda _: list(cluster.scan_iter(count=100)),
    "dbsize": lambda _: cluster.dbsize(target_nodes=cluster.PRIMARIES),
    "version": lambda _: f"redis-py {version('redis')}",
}

for line in sys.stdin:
    operation, keys = json.loads(line)
    try:
        reply = {"value": operations[operation](keys)}
    except (RedisError, RedisClusterException) as error:
        reply = {"error": repr(error)}
    print(json.dumps(reply), flush=True)
