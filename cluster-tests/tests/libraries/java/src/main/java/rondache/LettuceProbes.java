package rondache;

import io.lettuce.core.ClientOptions;
import io.lettuce.core.ReadFrom;
import io.lettuce.core.RedisClient;
import io.lettuce.core.RedisURI;
import io.lettuce.core.SslOptions;
import io.lettuce.core.TrackingArgs;
import io.lettuce.core.api.StatefulRedisConnection;
import io.lettuce.core.api.push.PushMessage;
import io.lettuce.core.cluster.models.partitions.ClusterPartitionParser;
import io.lettuce.core.codec.StringCodec;
import io.lettuce.core.masterreplica.MasterReplica;
import io.lettuce.core.pubsub.StatefulRedisPubSubConnection;
import java.io.File;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;

/** The less common uses of Lettuce, for the tests in cases.rs. */
final class LettuceProbes {
    private final RedisClient client;
    private final StatefulRedisConnection<String, String> connection;
    private final StatefulRedisPubSubConnection<String, String> subscriber;

    /** A local cache that reads a key again as soon as it is invalidated. */
    private final Map<String, String> mirror = new ConcurrentHashMap<>();
    private final Map<String, Integer> invalidationCounts = new ConcurrentHashMap<>();

    LettuceProbes(
            RedisClient client,
            StatefulRedisConnection<String, String> connection,
            StatefulRedisPubSubConnection<String, String> subscriber) {
        this.client = client;
        this.connection = connection;
        this.subscriber = subscriber;
    }

    Object run(String verb, String argument) {
        return switch (verb) {
            case "readonly" -> connection.sync().readOnly();
            case "start-mirror" -> startMirror();
            case "mirror" -> readIntoMirror(argument).join();
            case "get-mirrored" -> mirror.get(argument);
            case "count-invalidations" -> invalidationCounts.getOrDefault(argument, 0);
            case "count-mapped-slots" -> countMappedSlots(RedisURI.create(argument));
            case "ssubscribe" -> subscriber.reactive().ssubscribe(argument).block();
            case "sunsubscribe" -> subscriber.reactive().sunsubscribe(argument).block();
            case "trust" -> trust(new File(argument));
            case "ping" -> client.connect(RedisURI.create(argument)).sync().ping();
            case "use-master-replica" -> useMasterReplica(RedisURI.create(argument));
            default -> throw new IllegalArgumentException("unknown request: " + verb);
        };
    }

    private String startMirror() {
        connection.addListener(this::onInvalidation);
        return connection.sync().clientTracking(TrackingArgs.Builder.enabled());
    }

    private void onInvalidation(PushMessage message) {
        if (message.getContent(StringCodec.UTF8::decodeKey).get(1) instanceof List<?> keys) {
            keys.forEach(key -> invalidate((String) key));
        } else {
            mirror.keySet().forEach(this::invalidate);
        }
    }

    private void invalidate(String key) {
        invalidationCounts.merge(key, 1, Integer::sum);
        readIntoMirror(key);
    }

    private CompletableFuture<Void> readIntoMirror(String key) {
        return connection.async().get(key).thenAccept(value -> mirror.put(key, value)).toCompletableFuture();
    }

    /** Reads one node's view of the cluster, as a refresh of the topology does. */
    private int countMappedSlots(RedisURI uri) {
        try (var node = client.connect(uri)) {
            var members = ClusterPartitionParser.parse(node.sync().clusterNodes());
            return members.stream().mapToInt(member -> member.getSlots().size()).sum();
        }
    }

    private String trust(File certificate) {
        var tls = SslOptions.builder().trustManager(certificate).build();
        client.setOptions(ClientOptions.builder().sslOptions(tls).build());
        return "OK";
    }

    /** Writes at the master, and reads at a replica. Lettuce finds both in the reply to INFO. */
    private String useMasterReplica(RedisURI uri) {
        try (var nodes = MasterReplica.connect(client, StringCodec.UTF8, uri)) {
            nodes.setReadFrom(ReadFrom.REPLICA);
            nodes.sync().set("greeting", "hello");
            return nodes.sync().get("greeting");
        }
    }
}
