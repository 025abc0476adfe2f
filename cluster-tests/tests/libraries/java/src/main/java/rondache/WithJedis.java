package rondache;

import java.time.Duration;
import java.util.List;
import java.util.Set;
import java.util.concurrent.Executors;
import java.util.concurrent.ScheduledExecutorService;
import java.util.concurrent.TimeUnit;
import java.util.function.Consumer;
import redis.clients.jedis.ConnectionPoolConfig;
import redis.clients.jedis.DefaultJedisClientConfig;
import redis.clients.jedis.HostAndPort;
import redis.clients.jedis.JedisPubSub;
import redis.clients.jedis.RedisClient;
import redis.clients.jedis.RedisClusterClient;
import redis.clients.jedis.RedisSentinelClient;
import redis.clients.jedis.UnifiedJedis;
import redis.clients.jedis.builders.AbstractClientBuilder;
import redis.clients.jedis.csc.CacheConfig;
import redis.clients.jedis.exceptions.JedisException;
import redis.clients.jedis.params.SetParams;

final class WithJedis implements Client {
    /** Each subscription occupies a thread. */
    private static final int MAX_SUBSCRIPTIONS = 8;

    private final ScheduledExecutorService subscribers = Executors.newScheduledThreadPool(MAX_SUBSCRIPTIONS);
    private final UnifiedJedis jedis;
    private final UnifiedJedis cached;

    WithJedis(String mode, List<String> addresses) {
        var nodes = addresses.stream().map(HostAndPort::from).toList();
        jedis = builder(mode, nodes).build();

        // A hit in the local cache does not notice that its connection has closed. The pool's check does.
        var pool = new ConnectionPoolConfig();
        pool.setTimeBetweenEvictionRuns(Duration.ofSeconds(1));
        cached = builder(mode, nodes)
                .clientConfig(DefaultJedisClientConfig.builder().resp3().build())
                .cacheConfig(CacheConfig.builder().build())
                .poolConfig(pool)
                .build();
    }

    private static AbstractClientBuilder<?, ? extends UnifiedJedis> builder(String mode, List<HostAndPort> nodes) {
        return switch (mode) {
            case "Plain" -> RedisClient.builder().hostAndPort(nodes.get(0));
            case "Cluster" -> RedisClusterClient.builder().nodes(Set.copyOf(nodes));
            case "Sentinel" -> RedisSentinelClient.builder().masterName(MASTER_NAME).sentinels(Set.copyOf(nodes));
            default -> throw new IllegalArgumentException("unknown mode: " + mode);
        };
    }

    @Override
    public void set(String key, String value) {
        jedis.set(key, value);
    }

    @Override
    public String get(String key) {
        return jedis.get(key);
    }

    @Override
    public String getCached(String key) {
        return cached.get(key);
    }

    @Override
    public void publish(String channel, String message) {
        jedis.publish(channel, message);
    }

    /** Jedis leaves it to the application to subscribe again when the connection breaks. */
    @Override
    public void subscribe(String channel, Consumer<String> listener) {
        subscribers.scheduleWithFixedDelay(() -> listen(channel, listener), 0, 200, TimeUnit.MILLISECONDS);
    }

    private void listen(String channel, Consumer<String> listener) {
        var subscription = new JedisPubSub() {
            @Override
            public void onMessage(String source, String message) {
                listener.accept(message);
            }
        };

        try {
            jedis.subscribe(subscription, channel);
        } catch (JedisException e) {
            System.err.println("the subscription to " + channel + " has ended: " + e);
        }
    }

    @Override
    public boolean tryLock(String name) {
        return jedis.set(name, "held", SetParams.setParams().nx().ex(LOCK_SECONDS)) != null;
    }

    @Override
    public void close() {
        subscribers.shutdownNow();
        cached.close();
        jedis.close();
    }
}
