package rondache;

import io.lettuce.core.ClientOptions;
import io.lettuce.core.RedisClient;
import io.lettuce.core.RedisURI;
import io.lettuce.core.TrackingArgs;
import io.lettuce.core.api.StatefulRedisConnection;
import io.lettuce.core.resource.ClientResources;
import io.lettuce.core.support.caching.CacheAccessor;
import io.lettuce.core.support.caching.CacheFrontend;
import io.lettuce.core.support.caching.ClientSideCaching;
import java.util.concurrent.ConcurrentHashMap;

/**
 * Lettuce's {@link ClientSideCaching}, with a new cache for each connection. If Lettuce reconnected by itself, it would
 * keep its copies, and get no more invalidations.
 */
final class LettuceLocalCache implements AutoCloseable {
    private final RedisClient client;
    private StatefulRedisConnection<String, String> connection;
    private CacheFrontend<String, String> cache;

    LettuceLocalCache(ClientResources resources, RedisURI uri) {
        client = RedisClient.create(resources, uri);
        client.setOptions(ClientOptions.builder().autoReconnect(false).build());
    }

    synchronized String get(String key) {
        if (cache == null || !connection.isOpen()) {
            connect();
        }
        return cache.get(key);
    }

    private void connect() {
        cache = null;
        if (connection != null) {
            connection.close();
        }

        connection = client.connect();
        var copies = new ConcurrentHashMap<String, String>();
        cache = ClientSideCaching.enable(CacheAccessor.forMap(copies), connection, TrackingArgs.Builder.enabled());
    }

    @Override
    public void close() {
        client.shutdown();
    }
}
