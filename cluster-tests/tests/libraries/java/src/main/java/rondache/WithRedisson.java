package rondache;

import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.Consumer;
import java.util.stream.Collectors;
import java.util.stream.IntStream;
import org.redisson.Redisson;
import org.redisson.api.RLocalCachedMap;
import org.redisson.api.RMapCache;
import org.redisson.api.RedissonClient;
import org.redisson.api.map.event.EntryExpiredListener;
import org.redisson.api.options.LocalCachedMapOptions;
import org.redisson.api.options.LocalCachedMapOptions.ReconnectionStrategy;
import org.redisson.client.codec.StringCodec;
import org.redisson.config.Config;

/** Redisson's local caches are maps, so each key is a map with one field. */
final class WithRedisson implements Client {
    private static final String FIELD = "value";

    private final RedissonClient redisson;
    private final Map<String, RLocalCachedMap<String, String>> maps = new HashMap<>();
    private final AtomicInteger expiryEvents = new AtomicInteger();
    private boolean usesWatchdog = true;

    WithRedisson(String mode, List<String> addresses) {
        var urls = addresses.stream().map(address -> "redis://" + address).toArray(String[]::new);

        // Few threads, because many clients share this process.
        var config = new Config().setCodec(StringCodec.INSTANCE).setThreads(2).setNettyThreads(2);
        switch (mode) {
            case "Plain", "PlainWithDefaults" -> config.useSingleServer().setAddress(urls[0]);
            case "Cluster" -> config.useClusterServers().addNodeAddress(urls);
            case "Sentinel" -> config.useSentinelServers().setMasterName(MASTER_NAME).addSentinelAddress(urls);
            default -> throw new IllegalArgumentException("unknown mode: " + mode);
        }
        if (!mode.equals("PlainWithDefaults")) {
            // Otherwise one script may renew locks of several slots, which a cluster refuses.
            config.setLockWatchdogBatchSize(1);
        }

        redisson = Redisson.create(config);
    }

    private RLocalCachedMap<String, String> map(String key) {
        return maps.computeIfAbsent(key, name -> redisson.getLocalCachedMap(
                LocalCachedMapOptions.<String, String>name(name).reconnectionStrategy(ReconnectionStrategy.CLEAR)));
    }

    @Override
    public void set(String key, String value) {
        map(key).fastPut(FIELD, value);
    }

    @Override
    public String get(String key) {
        return redisson.<String, String>getMap(key).get(FIELD);
    }

    @Override
    public String getCached(String key) {
        return map(key).get(FIELD);
    }

    @Override
    public void publish(String channel, String message) {
        redisson.getTopic(channel).publish(message);
    }

    @Override
    public void subscribe(String channel, Consumer<String> listener) {
        redisson.getTopic(channel).addListener(String.class, (source, message) -> listener.accept(message));
    }

    @Override
    public boolean tryLock(String name) {
        var lock = redisson.getLock(name);
        if (usesWatchdog) {
            return lock.tryLock();
        }
        return lock.tryLockAsync(0, LOCK_SECONDS, TimeUnit.SECONDS).toCompletableFuture().join();
    }

    @Override
    public Object runSpecial(String verb, String argument) {
        return switch (verb) {
            case "disable-watchdog" -> usesWatchdog = false;
            case "put-expiring-entries" -> putExpiringEntries(redisson.getMapCache(argument));
            case "count-expiry-events" -> expiryEvents.get();
            default -> Client.super.runSpecial(verb, argument);
        };
    }

    /** Returns the number of entries. */
    private int putExpiringEntries(RMapCache<String, String> map) {
        map.addListener((EntryExpiredListener<String, String>) event -> expiryEvents.incrementAndGet());

        var entries = IntStream.range(0, 20).boxed().collect(Collectors.toMap(n -> "entry:" + n, n -> "value"));
        map.putAll(entries, 2, TimeUnit.SECONDS);
        return entries.size();
    }

    @Override
    public void close() {
        redisson.shutdown();
    }
}
