package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"time"

	"github.com/redis/rueidis"
	"github.com/redis/rueidis/rueidisaside"
	"github.com/redis/rueidis/rueidislock"
)

type withRueidis struct {
	client rueidis.Client
	aside  rueidisaside.CacheAsideClient
	locker rueidislock.Locker
	// locks has a context for each lock that was taken. It ends when the lock is lost.
	locks map[string]context.Context
}

func openRueidis(mode string, addrs []string) (client, error) {
	option := rueidis.ClientOption{InitAddress: addrs}
	switch mode {
	case "Plain":
		option.ForceSingleClient = true
	case "Sentinel":
		option.Sentinel.MasterSet = masterName
	}

	aside, err := rueidisaside.NewClient(rueidisaside.ClientOption{ClientOption: option})
	if err != nil {
		return nil, err
	}

	locker, err := rueidislock.NewLocker(rueidislock.LockerOption{
		ClientOption:   option,
		NoLoopTracking: true,
		// The defaults of 20 ms and 5 s are too short for a failover on a busy machine.
		TryNextAfter: time.Second,
		KeyValidity:  30 * time.Second,
	})
	if err != nil {
		aside.Close()
		return nil, err
	}

	return &withRueidis{client: aside.Client(), aside: aside, locker: locker, locks: map[string]context.Context{}}, nil
}

func (c *withRueidis) Set(ctx context.Context, key, value string) error {
	return c.client.Do(ctx, c.client.B().Set().Key(key).Value(value).Build()).Error()
}

func (c *withRueidis) Get(ctx context.Context, key string) (string, error) {
	return c.client.Do(ctx, c.client.B().Get().Key(key).Build()).ToString()
}

func (c *withRueidis) GetCached(ctx context.Context, key string) (string, error) {
	return c.client.DoCache(ctx, c.client.B().Get().Key(key).Cache(), longTTL).ToString()
}

func (c *withRueidis) Publish(ctx context.Context, channel, message string) error {
	return c.client.Do(ctx, c.client.B().Publish().Channel(channel).Message(message).Build()).Error()
}

func (c *withRueidis) Listen(ctx context.Context, channel string, listener func(string)) {
	// Receive returns when rueidis closes a connection itself, as it does for a former master.
	for ctx.Err() == nil {
		subscribe := c.client.B().Subscribe().Channel(channel).Build()
		err := c.client.Receive(ctx, subscribe, func(m rueidis.PubSubMessage) { listener(m.Message) })

		log.Printf("the subscription to %s has ended: %v", channel, err)
		time.Sleep(200 * time.Millisecond)
	}
}

func (c *withRueidis) TryLock(ctx context.Context, name string) (bool, error) {
	held, _, err := c.locker.TryWithContext(ctx, name)
	if errors.Is(err, rueidislock.ErrNotLocked) {
		return false, nil
	}
	if err != nil {
		return false, err
	}

	c.locks[name] = held
	return true, nil
}

func (c *withRueidis) HasLostLock(name string) bool {
	return c.locks[name].Err() != nil
}

func (c *withRueidis) RunSpecial(ctx context.Context, verb string, args []string) (any, error) {
	if verb != "get-or-load" {
		return nil, fmt.Errorf("unknown request: %s", verb)
	}

	load := func(context.Context, string) (string, error) { return "loaded", nil }
	return c.aside.Get(ctx, longTTL, args[0], load)
}

func (c *withRueidis) Close() {
	c.locker.Close()
	c.aside.Close()
}
