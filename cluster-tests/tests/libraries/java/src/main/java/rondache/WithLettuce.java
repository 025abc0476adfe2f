package rondache;

import io.lettuce.core.AbstractRedisClient;
import io.lettuce.core.RedisClient;
import io.lettuce.core.RedisURI;
import io.lettuce.core.SetArgs;
import io.lettuce.core.cluster.ClusterClientOptions;
import io.lettuce.core.cluster.ClusterTopologyRefreshOptions;
import io.lettuce.core.cluster.RedisClusterClient;
import io.lettuce.core.cluster.api.sync.RedisClusterCommands;
import io.lettuce.core.pubsub.RedisPubSubAdapter;
import io.lettuce.core.pubsub.StatefulRedisPubSubConnection;
import io.lettuce.core.resource.ClientResources;
import java.time.Duration;
import java.util.List;
import java.util.function.Consumer;

final class WithLettuce implements Client {
    private static final ClientResources RESOURCES = ClientResources.create();

    private AbstractRedisClient client;
    private RedisClusterCommands<String, String> commands;
    private StatefulRedisPubSubConnection<String, String> subscriber;
    // These two are null in cluster mode.
    private LettuceLocalCache cache;
    private LettuceProbes probes;

    WithLettuce(String mode, List<String> addresses) {
        var uris = addresses.stream().map(address -> RedisURI.create("redis://" + address)).toList();
        switch (mode) {
            case "Plain" -> connect(uris.get(0));
            case "Cluster" -> connectToCluster(uris);
            case "Sentinel" -> connect(sentinelUri(addresses));
            default -> throw new IllegalArgumentException("unknown mode: " + mode);
        }
    }

    private static RedisURI sentinelUri(List<String> addresses) {
        return RedisURI.create("redis-sentinel://" + String.join(",", addresses) + "#" + MASTER_NAME);
    }

    private void connect(RedisURI uri) {
        var plain = RedisClient.create(RESOURCES, uri);
        var connection = plain.connect();

        client = plain;
        commands = connection.sync();
        subscriber = plain.connectPubSub();
        cache = new LettuceLocalCache(RESOURCES, uri);
        probes = new LettuceProbes(plain, connection, subscriber);
    }

    private void connectToCluster(List<RedisURI> uris) {
        var refresh = ClusterTopologyRefreshOptions.builder().enablePeriodicRefresh(Duration.ofSeconds(5)).build();
        var cluster = RedisClusterClient.create(RESOURCES, uris);
        cluster.setOptions(ClusterClientOptions.builder().topologyRefreshOptions(refresh).build());

        var connection = cluster.connect();
        connection.setTimeout(Duration.ofSeconds(10));

        client = cluster;
        commands = connection.sync();
        subscriber = cluster.connectPubSub();
    }

    @Override
    public void set(String key, String value) {
        commands.set(key, value);
    }

    @Override
    public String get(String key) {
        return commands.get(key);
    }

    @Override
    public String getCached(String key) {
        return cache == null ? get(key) : cache.get(key);
    }

    @Override
    public void publish(String channel, String message) {
        commands.publish(channel, message);
    }

    @Override
    public void subscribe(String channel, Consumer<String> listener) {
        subscriber.addListener(new RedisPubSubAdapter<>() {
            @Override
            public void message(String source, String message) {
                if (source.equals(channel)) {
                    listener.accept(message);
                }
            }
        });
        subscriber.sync().subscribe(channel);
    }

    @Override
    public boolean tryLock(String name) {
        return commands.set(name, "held", SetArgs.Builder.nx().ex(LOCK_SECONDS)) != null;
    }

    @Override
    public Object runSpecial(String verb, String argument) {
        return probes.run(verb, argument);
    }

    @Override
    public void close() {
        if (cache != null) {
            cache.close();
        }
        client.shutdown();
    }
}
