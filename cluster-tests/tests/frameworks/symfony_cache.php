<?php
// Symfony's cache: the plain adapter, and the tag-aware one, which stores nothing if INFO names an `allkeys-` policy.
require 'Symfony/Component/Cache/autoload.php';

use Psr\Log\AbstractLogger;
use Symfony\Component\Cache\Adapter\RedisAdapter;
use Symfony\Component\Cache\Adapter\RedisTagAwareAdapter;

const PAGES = 40;
const TTL_S = 3600;

// Symfony only logs the server's errors, and goes on without a cache.
class FailingLogger extends AbstractLogger
{
    public function log($level, $message, array $context = []): void
    {
        if (!in_array($level, ['debug', 'info'])) {
            fwrite(STDERR, "$message\n");
            exit(1);
        }
    }
}

function page(int $number): string
{
    return str_repeat("page $number ", 1 + 10 * $number);
}

// Requests all pages, and checks which of them the cache did not have.
function expect_loads($cache, array $expected, string $moment): void
{
    $loaded = [];
    foreach (range(1, PAGES) as $number) {
        $value = $cache->get("page.$number", function ($item) use ($cache, $number, &$loaded) {
            $loaded[] = $number;
            $item->expiresAfter(TTL_S);
            if ($cache instanceof RedisTagAwareAdapter) {
                $item->tag(['all', $number % 2 ? 'odd' : 'even']);
            }
            return page($number);
        });
        if ($value !== page($number)) {
            throw new Exception("page $number is wrong $moment");
        }
    }
    if ($loaded !== $expected) {
        throw new Exception($cache::class . ' loaded ' . json_encode($loaded) . " $moment");
    }
}

set_error_handler(fn($level, $message) => error_reporting() & $level ? throw new ErrorException($message) : false);
$redis = RedisAdapter::createConnection(getenv('REDIS_URL'));
$tagged = new RedisTagAwareAdapter($redis);

foreach ([new RedisAdapter($redis), $tagged] as $cache) {
    $cache->setLogger(new FailingLogger());
    expect_loads($cache, range(1, PAGES), 'at the start');
    expect_loads($cache, [], 'with a full cache');
    $cache->deleteItems(['page.1', 'page.2', 'page.3']);
    expect_loads($cache, [1, 2, 3], 'after three pages were deleted');
    $cache->clear();
}

expect_loads($tagged, range(1, PAGES), 'after the cache was cleared');
$tagged->invalidateTags(['odd']);
expect_loads($tagged, range(1, PAGES, 2), 'after the odd pages were invalidated');
$tagged->invalidateTags(['all']);
expect_loads($tagged, range(1, PAGES), 'after all pages were invalidated');
