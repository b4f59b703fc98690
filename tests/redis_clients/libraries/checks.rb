# Checks redis-rb. See table.py.

require "redis"

def same(found, expected)
  raise found.inspect unless found == expected
end

redis = Redis.new(host: "127.0.0.1", port: Integer(ARGV[0]))
prefix = ARGV[1]
checks = {
  basics: lambda do
    same(redis.multi { |queue| [queue.sadd("tags", %w[new red]), queue.scard("tags")] }, [2, 2])
    same(redis.pipelined { |queue| [queue.set("a", 1), queue.set("b", 2)] }, %w[OK OK])
    same([redis.mget("a", "b"), redis.del("a", "b")], [%w[1 2], 2])
  end,
  multi: lambda do
    same(redis.multi { |queue| [queue.incr("#{prefix}:a"), queue.incrby("#{prefix}:b", 2)] }, [1, 2])
  end
}
checks.each do |call, check|
  begin
    check.call
  rescue Redis::CommandError => refusal
    error = refusal.message
  end
  puts ["redis-rb", Redis::VERSION, call, error].join("\t")
end
