package rondache;

import java.util.function.Consumer;

/** What an application does with its library. Each implementation has the settings of docs/applications.md. */
interface Client extends AutoCloseable {
    /** The name under which the sentinel ports list their master. */
    String MASTER_NAME = "mymaster";

    /** The TTL of locks that nothing renews. It is longer than any test. */
    long LOCK_SECONDS = 24 * 60 * 60;

    void set(String key, String value);

    /** Reads from the server. */
    String get(String key);

    /** Reads through the library's local cache, if it has one in this mode. */
    String getCached(String key);

    void publish(String channel, String message);

    /** May return before the subscription is in effect. */
    void subscribe(String channel, Consumer<String> listener);

    boolean tryLock(String name);

    /** Runs a request that only this library has. */
    default Object runSpecial(String verb, String argument) {
        throw new IllegalArgumentException("unknown request: " + verb);
    }
}
