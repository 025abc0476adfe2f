package shop;

import java.io.Serializable;
import java.util.concurrent.atomic.AtomicLong;
import org.springframework.cache.annotation.CacheEvict;
import org.springframework.cache.annotation.Cacheable;
import org.springframework.jdbc.core.simple.JdbcClient;
import org.springframework.stereotype.Service;

/** The products in the database, behind the cache. */
@Service
public class Catalog {
    public record Product(long id, int cents) implements Serializable {}

    private static final long QUERY_MS = 500;

    private final JdbcClient database;
    private final AtomicLong queries = new AtomicLong();

    Catalog(JdbcClient database) {
        this.database = database;
    }

    @Cacheable(cacheNames = "products", sync = true)
    public Product find(long id) throws InterruptedException {
        return query(id);
    }

    @Cacheable(cacheNames = "products", sync = true, cacheManager = "unprotected")
    public Product findUnprotected(long id) throws InterruptedException {
        return query(id);
    }

    @CacheEvict(cacheNames = "products", key = "#id")
    public void setPrice(long id, int cents) {
        database.sql("UPDATE product SET cents = ? WHERE id = ?").params(cents, id).update();
    }

    @CacheEvict(cacheNames = "products", allEntries = true)
    public void setAllPrices(int cents) {
        database.sql("UPDATE product SET cents = ?").param(cents).update();
    }

    public long queries() {
        return queries.get();
    }

    private Product query(long id) throws InterruptedException {
        queries.incrementAndGet();
        // The embedded database stands in for a slow one.
        Thread.sleep(QUERY_MS);

        var rows = database.sql("SELECT id, cents FROM product WHERE id = ?").param(id).query(Product.class);
        return rows.optional().orElse(null);
    }
}
