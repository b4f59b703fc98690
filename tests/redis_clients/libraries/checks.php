<?php
// Checks phpredis. See table.py. A refusal must throw, because few programs check for `false`.

declare(strict_types=1);

function same(mixed $found, mixed $expected): void
{
    $found === $expected || throw new Exception(json_encode($found));
}

$prefix = $argv[2];
$checks = [
    'basics' => function (Redis $redis) {
        $replies = $redis->multi()->zAdd('scores', 3, 'ada')->zRange('scores', 0, -1, true)->exec();
        same($replies, [1, ['ada' => 3.0]]);
        same($redis->pipeline()->set('a', '1')->set('b', '2')->exec(), [true, true]);
        same([$redis->mGet(['a', 'b']), $redis->del('a', 'b')], [['1', '2'], 2]);
    },
    'multi' => function (Redis $redis) use ($prefix) {
        same($redis->multi()->incr("$prefix:a")->incrBy("$prefix:b", 2)->exec(), [1, 2]);
    },
    'mset' => function (Redis $redis) use ($prefix) {
        same($redis->mset(["$prefix:x" => '1', "$prefix:y" => '2']), true);
    },
];
foreach ($checks as $call => $check) {
    $redis = new Redis();
    $redis->connect('127.0.0.1', (int) $argv[1]);
    $error = '';
    try {
        $check($redis);
    } catch (RedisException $refusal) {
        $error = $refusal->getMessage();
    }
    echo implode("\t", ['phpredis', phpversion('redis'), $call, $error]), "\n";
}

// No setting allows these. The keys are in different slots.
$refused = [
    'eval' => fn () => $redis->eval('return redis.call("incr", KEYS[2])', ['a', 'b'], 2),
    'msetnx' => fn () => $redis->msetnx(['a' => '1', 'b' => '2']),
    'sMove' => fn () => $redis->sMove('a', 'b', 'member'),
    'xLen' => fn () => $redis->xLen('a'),
];
foreach ($refused as $call => $check) {
    try {
        $reply = json_encode($check());
    } catch (RedisException) {
        continue;
    }
    throw new Exception("$call returned $reply instead of throwing: {$redis->getLastError()}");
}
