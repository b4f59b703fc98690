<?php
// phpredis's cluster client. membership.py describes the arguments and the requests.

declare(strict_types=1);

// phpredis reports some failures only as a warning, or as `false`.
set_error_handler(fn (int $level, string $text) => throw new ErrorException($text));

function scan(RedisCluster $cluster, array $master): array
{
    [$keys, $cursor] = [[], null];
    do {
        array_push($keys, ...($cluster->scan($cursor, $master, '*', 100) ?: []));
    } while ($cursor > 0);
    return $keys;
}

$seeds = array_map(fn (string $port) => "127.0.0.1:$port", array_slice($argv, 1));
while ($line = fgets(STDIN)) {
    [$operation, $keys] = json_decode($line);
    try {
        // An object never forgets a master that has left, also with Redis, so a listing needs a new one.
        $cluster = $keys ? ($worker ??= new RedisCluster(null, $seeds)) : new RedisCluster(null, $seeds);
        $reply = ['value' => match ($operation) {
            'set' => array_map(fn ($key) => $cluster->set($key, $key) ?: throw new Exception("SET: false"), $keys),
            'get' => array_map($cluster->get(...), $keys),
            'keys' => $cluster->keys('*'),
            'scan' => array_merge(...array_map(fn ($master) => scan($cluster, $master), $cluster->_masters())),
            'dbsize' => array_sum(array_map($cluster->dbSize(...), $cluster->_masters())),
            'version' => 'phpredis ' . phpversion('redis'),
        }];
    } catch (Exception $error) {
        // An exception can leave the object unusable.
        [$worker, $reply] = [null, ['error' => $error->getMessage()]];
    }
    echo json_encode($reply), "\n";
}
