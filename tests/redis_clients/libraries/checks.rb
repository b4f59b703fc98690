# Checks redis-rb. See table.py.

require "redis"

redis = Redis.new(host: "127.0.0.1", port: Integer(ARGV[0]))
replies = redis.multi { |queue| [queue.sadd("tags", %w[new red]), queue.scard("tags")] }
raise replies.inspect unless replies == [2, 2]

puts "redis-rb #{Redis::VERSION}"
