require "sidekiq"

pem, *ports = (ENV["SENTINEL_ARGUMENTS"] ||= ARGV.join(" ")).split
login = { password: "hush", ssl: true, ssl_params: { ca_file: pem } }
sentinels = ports.map { |port| { host: "127.0.0.1", port: port.to_i, **login } }
Redis.silence_deprecations = true
Sidekiq.redis = { url: "rediss://mymaster/8", role: :master, sentinels: sentinels, **login }

class ReportPort
  include Sidekiq::Worker

  def perform(key)
    Sidekiq.redis { |redis| redis.rpush(key, redis.info("server")["tcp_port"]) }
  end
end

unless Sidekiq.server?
  worker = spawn("sidekiq", "-r", File.expand_path(__FILE__), "-c", "1", out: File::NULL, in: File::NULL)
  at_exit { Process.kill("KILL", worker) }
  $stdout.sync = true
  tries = 0
  $stdin.each_line.with_index do |_, round|
    ReportPort.perform_async("port:#{round}")
    puts Sidekiq.redis { |redis| redis.blpop("port:#{round}", timeout: 30) }.last
  rescue Redis::BaseConnectionError
    sleep 0.05
    (tries += 1) < 400 ? retry : raise
  end
end
