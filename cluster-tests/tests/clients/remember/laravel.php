<?php
// Laravel's Cache::remember with phpredis, and the prefixes of an application called "Laravel". See mod.rs.
require 'Illuminate/Cache/autoload.php';
require 'Illuminate/Redis/autoload.php';

$redis = new Illuminate\Redis\RedisManager(null, 'phpredis', [
    'options' => ['prefix' => 'laravel_database_'],
    'default' => ['host' => '127.0.0.1', 'port' => (int) getenv('PORT')],
]);
$cache = new Illuminate\Cache\Repository(new Illuminate\Cache\RedisStore($redis, 'laravel_cache'));
$load = function () {
    echo "loading\n";
    return trim(fgets(STDIN));
};

while ($line = fgets(STDIN)) {
    if ($line === "forget\n") {
        $cache->forget('page:7');
        echo "forgotten\n";
    } else {
        echo $cache->remember('page:7', 1000, $load), "\n";
    }
}
