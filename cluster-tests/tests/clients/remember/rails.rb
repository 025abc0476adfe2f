# Rails.cache.fetch with the Redis cache store. See mod.rs.
require "logger"
require "active_support"
require "active_support/cache"

$stdout.sync = true
cache = ActiveSupport::Cache.lookup_store(:redis_cache_store, url: "redis://127.0.0.1:#{ENV["PORT"]}", read_timeout: 60)

while (line = $stdin.gets)
  if line == "forget\n"
    cache.delete(["page", 7])
    puts "forgotten"
  else
    puts(cache.fetch(["page", 7], expires_in: 1000) do
      puts "loading"
      $stdin.gets.chomp
    end)
  end
end
