<?php
// Checks phpredis. See table.py.

declare(strict_types=1);

$redis = new Redis();
$redis->connect('127.0.0.1', (int) $argv[1]);
$replies = $redis->multi()->zAdd('scores', 3, 'ada')->zRange('scores', 0, -1, true)->exec();
$replies === [1, ['ada' => 3.0]] || throw new Exception(json_encode($replies));
echo 'phpredis ', phpversion('redis'), "\n";
