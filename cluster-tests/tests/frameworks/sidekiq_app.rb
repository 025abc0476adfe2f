# Sidekiq: two queues, a scheduled job, and statistics. It reads REDIS_URL by itself.
require "sidekiq"
require "sidekiq/api"

JOBS = 40
PATIENCE_S = 90

class Double
  include Sidekiq::Worker

  def perform(number)
    # The work takes a moment, so that other jobs wait in the queue.
    sleep 0.01
    Sidekiq.redis { |redis| redis.rpush("result:#{number}", 2 * number) }
  end
end

def enqueue(number)
  Double.set(queue: number.even? ? "urgent" : "default").perform_async(number)
end

def check_result(number)
  _, result = Sidekiq.redis { |redis| redis.blpop("result:#{number}", timeout: PATIENCE_S) }
  raise "job #{number} has the result #{result.inspect}" unless result == (2 * number).to_s
end

if Sidekiq.server?
  Sidekiq.options[:poll_interval_average] = 0.2
else
  worker = spawn("sidekiq", "-r", File.expand_path(__FILE__), *%w[-c 2 -q urgent -q default], out: :err)
  begin
    Double.perform_in(1, JOBS)
    (0...JOBS / 2).each { |number| enqueue(number) }
    check_result(0)
    puts "midway"
    $stdout.flush
    $stdin.gets
    (JOBS / 2...JOBS).each { |number| enqueue(number) }
    (1..JOBS).each { |number| check_result(number) }
    stats = Sidekiq::Stats.new
    raise stats.inspect unless [stats.enqueued, stats.scheduled_size, stats.retry_size] == [0, 0, 0]
  ensure
    Process.kill("KILL", worker)
    Process.wait(worker)
  end
end
