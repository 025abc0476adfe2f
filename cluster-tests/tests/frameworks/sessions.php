<?php
// Sessions of phpredis with locking: three processes count in one session, which only the lock protects.
const PROCESSES = 3;
const VISITS = 10;

set_error_handler(fn($level, $message) => throw new ErrorException($message));
$url = parse_url(getenv('REDIS_URL'));
ini_set('session.save_handler', 'redis');
ini_set('session.save_path', "tcp://{$url['host']}:{$url['port']}?database=" . ltrim($url['path'], '/'));
ini_set('redis.session.locking_enabled', '1');
ini_set('redis.session.lock_retries', '-1');
session_id('shared');

if ($argc > 1) {
    foreach (range(1, VISITS) as $_) {
        session_start();
        $_SESSION['visits'] = ($_SESSION['visits'] ?? 0) + 1;
        // The request takes a moment, so that the others meet the lock.
        usleep(5000);
        session_write_close();
    }
    exit;
}

$visitors = array_map(fn() => proc_open([PHP_BINARY, __FILE__, 'visit'], [], $pipes), range(1, PROCESSES));
$failures = array_filter(array_map('proc_close', $visitors));
session_start();
if ($failures || $_SESSION['visits'] !== PROCESSES * VISITS) {
    throw new Exception("{$_SESSION['visits']} visits were counted");
}
session_destroy();
