package shop;

import java.io.IOException;
import java.net.Socket;
import java.nio.charset.StandardCharsets;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import org.springframework.cache.Cache;
import org.springframework.cache.annotation.CacheEvict;
import org.springframework.cache.annotation.CachePut;
import org.springframework.cache.annotation.Cacheable;
import org.springframework.context.annotation.Bean;
import org.springframework.data.annotation.Id;
import org.springframework.data.redis.cache.RedisCacheConfiguration;
import org.springframework.data.redis.connection.lettuce.LettuceConnectionFactory;
import org.springframework.data.redis.core.RedisHash;
import org.springframework.data.redis.core.index.Indexed;
import org.springframework.data.redis.repository.configuration.EnableRedisRepositories;
import org.springframework.data.repository.CrudRepository;
import org.springframework.http.ResponseEntity;
import org.springframework.security.crypto.password.NoOpPasswordEncoder;
import org.springframework.security.crypto.password.PasswordEncoder;
import org.springframework.web.bind.annotation.ExceptionHandler;
import org.springframework.web.bind.annotation.GetMapping;
import org.springframework.web.bind.annotation.RestController;

/** Further pages for test_shop.py. Their loader asks the test, which so decides when and how each load ends. */
@RestController
@EnableRedisRepositories(considerNestedRepositories = true)
public class Probes {
    @RedisHash("{people}")
    public record Person(@Id String id, @Indexed String name, @Indexed String city) {}

    public interface People extends CrudRepository<Person, String> {
        List<Person> findByNameAndCity(String name, String city);
    }

    private final People people;
    private final Cache cacheWithoutTtl;

    Probes(People people, LettuceConnectionFactory factory) {
        this.people = people;

        var config = RedisCacheConfiguration.defaultCacheConfig().entryTtl((key, value) -> null);
        cacheWithoutTtl = RondacheCache.manager(factory, config, Map.of()).getCache("probes");
    }

    /** With bcrypt, logins would take most of the tests' CPU time. */
    @Bean
    @SuppressWarnings("deprecation")
    static PasswordEncoder passwordEncoder() {
        return NoOpPasswordEncoder.getInstance();
    }

    @GetMapping("/probes/get")
    @Cacheable(cacheNames = "probes", key = "#key", sync = true)
    public String get(String key, int originPort) throws IOException {
        try (var origin = new Socket("127.0.0.1", originPort)) {
            String value = new String(origin.getInputStream().readAllBytes(), StandardCharsets.UTF_8);
            return switch (value) {
                case "throw" -> throw new IOException("the origin is down");
                case "null" -> null;
                default -> value;
            };
        }
    }

    @GetMapping("/probes/put")
    @CachePut(cacheNames = "probes", key = "#key")
    public String put(String key, String value) {
        return value;
    }

    @GetMapping("/probes/evict")
    @CacheEvict("probes")
    public void evict(String key) {}

    @GetMapping("/probes/clear")
    @CacheEvict(cacheNames = "probes", allEntries = true)
    public void clear() {}

    @GetMapping("/probes/nested")
    public String nested(String key) {
        return cacheWithoutTtl.get(key, () -> cacheWithoutTtl.get(key, () -> "inner"));
    }

    /** Uses the cache on the event loop that has read a reply, as Spring does for a Mono. Returns the next read. */
    @GetMapping("/probes/event-loop")
    public CompletableFuture<String> onEventLoop(String key, String action) {
        return cacheWithoutTtl.retrieve(key)
                .thenCompose(unused -> {
                    cacheWithoutTtl.put(key, "a");
                    switch (action) {
                        case "evict" -> cacheWithoutTtl.evict(key);
                        case "clear" -> cacheWithoutTtl.clear();
                        default -> cacheWithoutTtl.get(key, () -> "b");
                    }
                    return cacheWithoutTtl.retrieve(key);
                })
                .thenApply(cached -> cached instanceof Cache.ValueWrapper hit ? (String) hit.get() : "missing");
    }

    @GetMapping("/probes/people")
    public List<String> findPeople() {
        people.saveAll(List.of(new Person("1", "Ada", "London"), new Person("2", "Ada", "Paris")));
        return people.findByNameAndCity("Ada", "Paris").stream().map(Person::id).toList();
    }

    @ExceptionHandler
    public ResponseEntity<String> failedLoad(IOException e) {
        return ResponseEntity.ok(e.getMessage());
    }
}
