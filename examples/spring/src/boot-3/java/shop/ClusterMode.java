package shop;

import io.lettuce.core.cluster.ClusterClientOptions;
import org.springframework.boot.autoconfigure.data.redis.LettuceClientOptionsBuilderCustomizer;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Configuration;

/** The Lettuce of Boot 3.5 refuses a redirection to a node that has joined since its last topology refresh. */
@Configuration
class ClusterMode {
    @Bean
    LettuceClientOptionsBuilderCustomizer followRedirectionsToNewNodes() {
        return options -> {
            if (options instanceof ClusterClientOptions.Builder cluster) {
                cluster.validateClusterNodeMembership(false);
            }
        };
    }
}
