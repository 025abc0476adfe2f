package shop;

import static org.springframework.security.config.Customizer.withDefaults;

import java.time.Duration;
import java.util.Map;
import org.springframework.beans.factory.annotation.Value;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.cache.CacheManager;
import org.springframework.cache.annotation.EnableCaching;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Primary;
import org.springframework.data.redis.cache.RedisCacheConfiguration;
import org.springframework.data.redis.cache.RedisCacheManager;
import org.springframework.data.redis.connection.lettuce.LettuceConnectionFactory;
import org.springframework.http.HttpMethod;
import org.springframework.security.config.annotation.web.builders.HttpSecurity;
import org.springframework.security.web.SecurityFilterChain;

/** A shop with cached products and a login. Spring Session runs on its defaults. */
@SpringBootApplication
@EnableCaching
public class Shop {
    public static void main(String[] args) {
        SpringApplication.run(Shop.class, args);
    }

    @Bean
    @Primary
    CacheManager cacheManager(
            LettuceConnectionFactory factory, @Value("${spring.cache.redis.time-to-live}") Duration ttl) {
        return RondacheCache.manager(factory, RedisCacheConfiguration.defaultCacheConfig().entryTtl(ttl), Map.of());
    }

    /** Spring's own cache, for comparison. Your service does not need it. */
    @Bean
    CacheManager unprotected(LettuceConnectionFactory factory) {
        return RedisCacheManager.create(factory);
    }

    @Bean
    SecurityFilterChain security(HttpSecurity http) throws Exception {
        return http.formLogin(withDefaults())
                .authorizeHttpRequests(requests -> requests
                        .requestMatchers("/account").authenticated()
                        .requestMatchers(HttpMethod.PUT, "/**").authenticated()
                        .anyRequest().permitAll())
                .build();
    }
}
