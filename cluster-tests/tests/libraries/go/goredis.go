package main

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/redis/go-redis/v9"
)

type withGoRedis struct {
	direct redis.UniversalClient
	cached redis.UniversalClient
}

func openGoRedis(mode string, addrs []string) (client, error) {
	connect := func(cache *redis.ClientSideCacheConfig) redis.UniversalClient {
		switch mode {
		case "Cluster":
			return redis.NewClusterClient(&redis.ClusterOptions{
				Addrs:                 addrs,
				ClientSideCacheConfig: cache,
				// A dead node sends no MOVED, so by default the client may keep asking it for a minute.
				ClusterStateReloadInterval: 2 * time.Second,
			})
		case "Sentinel":
			// This client has no local cache.
			return redis.NewFailoverClient(&redis.FailoverOptions{MasterName: masterName, SentinelAddrs: addrs})
		default:
			return redis.NewClient(&redis.Options{Addr: addrs[0], ClientSideCacheConfig: cache})
		}
	}

	return &withGoRedis{direct: connect(nil), cached: connect(&redis.ClientSideCacheConfig{MaxEntries: 1000})}, nil
}

func (c *withGoRedis) Set(ctx context.Context, key, value string) error {
	return c.direct.Set(ctx, key, value, 0).Err()
}

func (c *withGoRedis) Get(ctx context.Context, key string) (string, error) {
	return c.direct.Get(ctx, key).Result()
}

func (c *withGoRedis) GetCached(ctx context.Context, key string) (string, error) {
	return c.cached.Get(ctx, key).Result()
}

func (c *withGoRedis) Publish(ctx context.Context, channel, message string) error {
	return c.direct.Publish(ctx, channel, message).Err()
}

func (c *withGoRedis) Listen(ctx context.Context, channel string, listener func(string)) {
	subscription := c.direct.Subscribe(ctx, channel)
	context.AfterFunc(ctx, func() { subscription.Close() })

	for message := range subscription.Channel() {
		listener(message.Payload)
	}
}

func (c *withGoRedis) TryLock(ctx context.Context, name string) (bool, error) {
	return c.direct.SetNX(ctx, name, "held", longTTL).Result()
}

func (c *withGoRedis) HasLostLock(string) bool {
	return false
}

func (c *withGoRedis) RunSpecial(ctx context.Context, verb string, _ []string) (any, error) {
	switch verb {
	case "dbsize":
		return c.direct.DBSize(ctx).Result()
	case "scan":
		return "", c.direct.Scan(ctx, 0, "", 0).Err()
	case "scan-each-master":
		return countKeys(ctx, c.direct.(*redis.ClusterClient))
	default:
		return nil, fmt.Errorf("unknown request: %s", verb)
	}
}

func countKeys(ctx context.Context, cluster *redis.ClusterClient) (int64, error) {
	var count atomic.Int64
	err := cluster.ForEachMaster(ctx, func(ctx context.Context, master *redis.Client) error {
		keys := master.Scan(ctx, 0, "", 1000).Iterator()
		for keys.Next(ctx) {
			count.Add(1)
		}
		return keys.Err()
	})
	return count.Load(), err
}

func (c *withGoRedis) Close() {
	c.cached.Close()
	c.direct.Close()
}
