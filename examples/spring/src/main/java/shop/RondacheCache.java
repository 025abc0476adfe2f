package shop;

import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static java.util.concurrent.TimeUnit.SECONDS;

import io.lettuce.core.LettuceFutures;
import io.lettuce.core.RedisClient;
import io.lettuce.core.RedisException;
import io.lettuce.core.api.StatefulConnection;
import io.lettuce.core.api.async.RedisAsyncCommands;
import io.lettuce.core.cluster.RedisClusterClient;
import io.lettuce.core.cluster.SlotHash;
import io.lettuce.core.cluster.api.StatefulRedisClusterConnection;
import io.lettuce.core.cluster.api.async.RedisAdvancedClusterAsyncCommands;
import io.lettuce.core.codec.ByteArrayCodec;
import io.lettuce.core.output.ArrayOutput;
import io.lettuce.core.protocol.AsyncCommand;
import io.lettuce.core.protocol.Command;
import io.lettuce.core.protocol.CommandArgs;
import io.lettuce.core.protocol.ProtocolKeyword;
import io.netty.util.concurrent.DefaultThreadFactory;
import io.netty.util.concurrent.FastThreadLocalThread;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.Callable;
import java.util.concurrent.CancellationException;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Executor;
import java.util.concurrent.FutureTask;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.ThreadPoolExecutor;
import java.util.concurrent.TimeoutException;
import java.util.function.BooleanSupplier;
import java.util.function.Function;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;
import org.springframework.dao.DataAccessException;
import org.springframework.data.redis.RedisSystemException;
import org.springframework.data.redis.cache.RedisCache;
import org.springframework.data.redis.cache.RedisCacheConfiguration;
import org.springframework.data.redis.cache.RedisCacheManager;
import org.springframework.data.redis.cache.RedisCacheWriter;
import org.springframework.data.redis.connection.lettuce.LettuceConnectionFactory;
import org.springframework.util.Assert;

/**
 * A cache in which {@code @Cacheable(sync = true)} loads a value once for all instances of a service.
 *
 * <p>FETCH gives one caller a token. That caller loads the value, and stores it with FILL, which the node refuses if
 * the key was evicted meanwhile. The other callers poll, because a request that waits in the node would hold up all
 * threads on Lettuce's one connection.
 *
 * <p>Copy this file, and make {@link #manager} a bean. Keys and values have the format of {@link RedisCache}.
 */
public final class RondacheCache extends RedisCache {
    private static final Logger LOG = LoggerFactory.getLogger(RondacheCache.class);

    private static final long FIRST_PAUSE_MS = 10;
    private static final long LONGEST_PAUSE_MS = 200;
    /** After pauses of this total, a caller stops waiting for the loads of other instances. */
    private static final long PATIENCE_MS = 30_000;
    /** A load that hangs delays the next load of its key in this instance by no more than this. */
    private static final long EARLIER_LOAD_WAIT_MS = 1_000;
    /** How long a read waits while Lettuce reconnects. Every read takes this long if the cache is down. */
    private static final Duration RECONNECT_TIMEOUT = Duration.ofMillis(500);
    private static final Duration INVALIDATE_TIMEOUT = Duration.ofMinutes(5);
    private static final int MAX_QUEUED_WRITES = 10_000;

    private final LettuceConnectionFactory factory;
    private final Map<String, FutureTask<byte[]>> runningLoads = new ConcurrentHashMap<>();
    private final ThreadLocal<Set<String>> keysBeingRead = ThreadLocal.withInitial(HashSet::new);

    private final Executor writeQueue = new ThreadPoolExecutor(
            0, 1, 1, SECONDS, new LinkedBlockingQueue<>(MAX_QUEUED_WRITES), new DefaultThreadFactory("cache-writer"));
    /** Completes when the writes that are now in the queue are done, or overdue. */
    private volatile CompletableFuture<?> queuedWrites = CompletableFuture.completedFuture(null);

    /** Returns a manager whose caches have the {@code defaults}, unless they are configured {@code byName}. */
    public static RedisCacheManager manager(
            LettuceConnectionFactory factory,
            RedisCacheConfiguration defaults,
            Map<String, RedisCacheConfiguration> byName) {
        var writer = RedisCacheWriter.nonLockingRedisCacheWriter(factory);
        return new RedisCacheManager(writer, defaults, byName) {
            @Override
            protected RedisCache createRedisCache(String name, RedisCacheConfiguration config) {
                return new RondacheCache(name, writer, config != null ? config : defaults, factory);
            }
        };
    }

    private RondacheCache(
            String name, RedisCacheWriter writer, RedisCacheConfiguration config, LettuceConnectionFactory factory) {
        super(name, writer, config);
        Assert.isTrue(config.usePrefix(), "INVALIDATE needs a key prefix");
        Assert.isTrue(!config.isTimeToIdleEnabled(), "FETCH does not support time-to-idle");
        Assert.isTrue(factory.getShareNativeConnection(), "A lease needs a connection that stays open");
        this.factory = factory;
    }

    // Reads

    @Override
    public CompletableFuture<ValueWrapper> retrieve(Object key) {
        return queuedWrites.thenCompose(unused -> super.retrieve(key));
    }

    @Override
    protected Object lookup(Object key) {
        return awaitTurnToRead() ? super.lookup(key) : null;
    }

    @Override
    @SuppressWarnings("unchecked")
    public <T> T get(Object key, Callable<T> loader) {
        String name = createCacheKey(key);
        // A nested call would wait for the lease of its own thread.
        boolean isNested = keysBeingRead.get().contains(name);
        if (isNested || !awaitTurnToRead()) {
            return loadCacheValue(key, loader);
        }

        keysBeingRead.get().add(name);
        try {
            byte[] value = fetchOrLoad(key, loader);
            return value != null ? (T) decode(value) : null;
        } catch (InterruptedException e) {
            Thread.currentThread().interrupt();
            throw new ValueRetrievalException(key, loader, e);
        } finally {
            keysBeingRead.get().remove(name);
        }
    }

    private byte[] fetchOrLoad(Object key, Callable<?> loader) throws InterruptedException {
        long waitedMs = 0;
        while (waitedMs < PATIENCE_MS) {
            Fetched fetched;
            try {
                fetched = fetch(key);
            } catch (DataAccessException e) {
                LOG.warn("Cache '{}' is bypassed: {}", getName(), e.getMessage());
                break;
            }

            if (fetched.token() != null) {
                return loadAndFill(key, loader, fetched, waitedMs > 0);
            }
            if (fetched.value() != null || fetched.isKnownToBeAbsent()) {
                return fetched.value();
            }

            long pauseMs = Math.min(FIRST_PAUSE_MS + waitedMs / 2, LONGEST_PAUSE_MS);
            Thread.sleep(pauseMs);
            waitedMs += pauseMs;
        }
        return loadTogether(key, loader);
    }

    private byte[] loadAndFill(Object key, Callable<?> loader, Fetched fetched, boolean hasWaited)
            throws InterruptedException {
        endLeasesWithConnection(key);
        try {
            byte[] value = loadTogether(key, loader);
            fill(key, fetched.token(), value);
            return value;
        } catch (RuntimeException e) {
            // The previous value may have been evicted during the load.
            boolean mayFallBack = e instanceof ValueRetrievalException && fetched.value() != null;
            var current = mayFallBack ? fetchAgain(key, fetched) : fetched;
            if (mayFallBack && current.value() != null) {
                // The lease is kept, so that the database is left alone until the lease expires.
                LOG.warn("Cache '{}' serves the previous value, because a load has failed", getName(), e);
                return current.value();
            }

            // After one failure, one waiting caller tries again. After a second, all do: they must not fail in turn.
            release(key, current.token(), hasWaited ? Successor.EVERY_CALLER : Successor.ONE_CALLER);
            throw e;
        }
    }

    /**
     * Calls the loader once for many threads of this instance (single-flight). That protects the database when the
     * node cannot: while the cache is down, and while every caller gets a token because loads keep failing.
     */
    private byte[] loadTogether(Object key, Callable<?> loader) throws InterruptedException {
        String name = createCacheKey(key);
        letEarlierLoadPass(name);

        var own = new FutureTask<>(() -> encode(loadCacheValue(key, loader)));
        var load = runningLoads.computeIfAbsent(name, unused -> own);
        if (load == own) {
            own.run();
            runningLoads.remove(name, own);
        }

        try {
            return load.get();
        } catch (ExecutionException e) {
            throw e.getCause() instanceof RuntimeException cause ? cause : new IllegalStateException(e.getCause());
        }
    }

    /** A load that began before this call may have missed a change. So its result is not used, and the next is shared. */
    private void letEarlierLoadPass(String name) throws InterruptedException {
        var earlier = runningLoads.get(name);
        if (earlier == null) {
            return;
        }

        try {
            earlier.get(EARLIER_LOAD_WAIT_MS, MILLISECONDS);
        } catch (ExecutionException | TimeoutException e) {
            // Its own callers deal with that.
        }
        runningLoads.remove(name, earlier);
    }

    // Writes. Those of Spring Data Redis 4 do not wait for their replies, so a later command could overtake them.

    @Override
    public void put(Object key, Object value) {
        var args = withTtl(args(key).addValue(encode(value)), key, value);
        write(() -> !send(Verb.SET, args).isEmpty());
    }

    @Override
    public void evict(Object key) {
        evictIfPresent(key);
    }

    @Override
    public boolean evictIfPresent(Object key) {
        // Unlike DEL, this waits for a replica even if the key has no rule.
        var args = args(key).add("ALL");
        return write(() -> (long) send(Verb.RELEASE, args).get(0) > 0);
    }

    @Override
    public void clear() {
        invalidate();
    }

    @Override
    public boolean invalidate() {
        byte[] prefix = keyBytes("");
        return write(() -> invalidatePrefix(prefix));
    }

    private boolean invalidatePrefix(byte[] prefix) {
        // INVALIDATE takes seconds in a large cache, so it must not occupy the connection of the reads.
        try (var connection = openConnection()) {
            connection.setTimeout(INVALIDATE_TIMEOUT);
            return (long) call(connection, INVALIDATE_TIMEOUT, Verb.INVALIDATE, args().add(prefix)).get(0) > 0;
        } catch (RedisException e) {
            throw new RedisSystemException(e.getMessage(), e);
        }
    }

    // Event loops. Spring calls the cache on one if a method returns a Mono or a CompletableFuture.
    // Such a thread must never wait for a reply, because it may be the one that has to read it.

    private static boolean isOnEventLoop() {
        return Thread.currentThread() instanceof FastThreadLocalThread;
    }

    /** Returns false if this thread must not wait, and so cannot read. */
    private boolean awaitTurnToRead() {
        if (isOnEventLoop()) {
            LOG.warn("Cache '{}' is bypassed: a blocking method was called on an event loop", getName());
            return false;
        }

        queuedWrites.join();
        return true;
    }

    /** Returns whether the command is known to have changed the cache. */
    private boolean write(BooleanSupplier command) {
        if (isOnEventLoop()) {
            enqueue(command::getAsBoolean);
            return false;
        }

        queuedWrites.join();
        return command.getAsBoolean();
    }

    private synchronized void enqueue(Runnable command) {
        var done = CompletableFuture.runAsync(command, writeQueue).exceptionally(e -> {
            LOG.error("A write to cache '{}' has failed", getName(), e);
            return null;
        });
        queuedWrites = done.copy().completeOnTimeout(null, factory.getTimeout(), MILLISECONDS);
    }

    // The commands of a load

    /** The reply to FETCH. A value comes with a token if it is about to expire, or is stale. */
    private record Fetched(byte[] value, byte[] token, long millis) {
        boolean isKnownToBeAbsent() {
            return value == null && token == null && millis > 0;
        }
    }

    /** The callers that may load a key after a load has stored nothing. */
    private enum Successor { ONE_CALLER, EVERY_CALLER }

    private Fetched fetch(Object key) {
        var reply = withSharedConnection(connection -> {
            var timeout = nodeConnection(connection, key).isOpen() ? connection.getTimeout() : RECONNECT_TIMEOUT;
            return call(connection, timeout, Verb.FETCH, args(key).add("WAIT").add(0));
        });
        return new Fetched((byte[]) reply.get(0), (byte[]) reply.get(1), (long) reply.get(2));
    }

    /** Returns the current value with the caller's latest token, or the earlier reply if the cache is down. */
    private Fetched fetchAgain(Object key, Fetched earlier) {
        try {
            var current = fetch(key);
            return current.token() != null ? current : new Fetched(current.value(), earlier.token(), current.millis());
        } catch (DataAccessException e) {
            return earlier;
        }
    }

    /** Lets another instance take over at once if this one dies. Each load repeats it, because a reconnect undoes it. */
    private void endLeasesWithConnection(Object key) {
        var capa = args().add("CAPA").add("shared");
        try {
            withSharedConnection(shared -> call(nodeConnection(shared, key), shared.getTimeout(), Verb.CLIENT, capa));
        } catch (DataAccessException e) {
            LOG.debug("A lease of cache '{}' may outlast this instance", getName(), e);
        }
    }

    private void fill(Object key, byte[] token, byte[] value) {
        try {
            send(Verb.FILL, withTtl(args(key).add(token).addValue(value), key, decode(value)));
        } catch (DataAccessException e) {
            LOG.warn("Cache '{}' could not store a value: {}", getName(), e.getMessage());
            release(key, token, Successor.EVERY_CALLER);
        }
    }

    private void release(Object key, byte[] token, Successor successor) {
        var args = args(key).add(token);
        try {
            send(Verb.RELEASE, successor == Successor.EVERY_CALLER ? args.add("FAILED") : args);
        } catch (DataAccessException e) {
            LOG.debug("A lease of cache '{}' is left to expire", getName(), e);
        }
    }

    // Keys and values

    private byte[] keyBytes(Object key) {
        return serializeCacheKey(createCacheKey(key));
    }

    private byte[] encode(Object value) {
        return serializeCacheValue(toStoreValue(value));
    }

    private Object decode(byte[] bytes) {
        return fromStoreValue(deserializeCacheValue(bytes));
    }

    private static CommandArgs<byte[], byte[]> args() {
        return new CommandArgs<>(ByteArrayCodec.INSTANCE);
    }

    private CommandArgs<byte[], byte[]> args(Object key) {
        return args().addKey(keyBytes(key));
    }

    private CommandArgs<byte[], byte[]> withTtl(CommandArgs<byte[], byte[]> args, Object key, Object value) {
        Duration ttl = getCacheConfiguration().getTtlFunction().getTimeToLive(key, value);
        return ttl != null && ttl.toMillis() > 0 ? args.add("PX").add(ttl.toMillis()) : args;
    }

    // Lettuce. Spring's own `execute` cannot read the reply to FETCH.

    private enum Verb implements ProtocolKeyword {
        CLIENT, FETCH, FILL, INVALIDATE, RELEASE, SET;

        @Override
        public byte[] getBytes() {
            return name().getBytes(StandardCharsets.US_ASCII);
        }
    }

    private List<Object> send(Verb verb, CommandArgs<byte[], byte[]> args) {
        return withSharedConnection(connection -> call(connection, connection.getTimeout(), verb, args));
    }

    private static List<Object> call(
            StatefulConnection<byte[], byte[]> connection, Duration timeout, Verb verb, CommandArgs<byte[], byte[]> args) {
        var command = new AsyncCommand<>(new Command<>(verb, new ArrayOutput<>(ByteArrayCodec.INSTANCE), args));
        connection.dispatch(command);
        return LettuceFutures.awaitOrCancel(command, timeout.toMillis(), MILLISECONDS);
    }

    @SuppressWarnings({"unchecked", "deprecation"})
    private <T> T withSharedConnection(Function<StatefulConnection<byte[], byte[]>, T> action) {
        try (var connection = factory.getConnection()) {
            Object commands = connection.getNativeConnection();
            return action.apply(factory.isClusterAware()
                    ? ((RedisAdvancedClusterAsyncCommands<byte[], byte[]>) commands).getStatefulConnection()
                    : ((RedisAsyncCommands<byte[], byte[]>) commands).getStatefulConnection());
        } catch (RedisException | CancellationException e) {
            throw new RedisSystemException(e.getMessage(), e);
        }
    }

    /** Returns the connection that carries a key's commands. In cluster mode Lettuce has one for each node. */
    private StatefulConnection<byte[], byte[]> nodeConnection(StatefulConnection<byte[], byte[]> shared, Object key) {
        if (shared instanceof StatefulRedisClusterConnection<byte[], byte[]> cluster) {
            var owner = cluster.getPartitions().getMasterBySlot(SlotHash.getSlot(keyBytes(key)));
            if (owner != null) {
                return cluster.getConnection(owner.getUri().getHost(), owner.getUri().getPort());
            }
        }
        return shared;
    }

    private StatefulConnection<byte[], byte[]> openConnection() {
        var client = factory.getRequiredNativeClient();
        return client instanceof RedisClusterClient cluster
                ? cluster.connect(ByteArrayCodec.INSTANCE)
                : ((RedisClient) client).connect(ByteArrayCodec.INSTANCE);
    }
}
