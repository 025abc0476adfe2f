// Package recipe reads through Rondache with rueidis, whose callers share multiplexed connections.
package recipe

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/redis/rueidis"
)

// ErrAbsent means that the origin has no such value. If a Loader returns it, it is cached for five seconds.
var ErrAbsent = errors.New("no such value")

// A Loader reads a value from the origin.
type Loader func(context.Context) (string, error)

// Remember returns the cached value of a key. If a new one is needed, one caller of all processes calls load.
// The others wait until ctx ends, so give it a deadline.
func Remember(ctx context.Context, redis rueidis.Client, key string, ttl time.Duration, load Loader) (string, error) {
	e := entry{redis, key, ttl, load}
	hasWaited := false

	for pause := 5 * time.Millisecond; ; pause = min(2*pause, 200*time.Millisecond) {
		// WAIT 0: a wait in the node would hold up the other callers of this connection.
		reply, err := e.send(ctx, "FETCH", "WAIT", "0").ToArray()
		if err != nil {
			return "", err
		}

		cached := reply[0]
		if token, err := reply[1].ToString(); err == nil {
			return e.loadAndFill(ctx, token, cached, hasWaited)
		}
		if !cached.IsNil() {
			return cached.ToString()
		}
		if absentMs, _ := reply[2].AsInt64(); absentMs > 0 {
			return "", ErrAbsent
		}

		select {
		case <-time.After(pause):
			hasWaited = true
		case <-ctx.Done():
			return "", ctx.Err()
		}
	}
}

type entry struct {
	redis rueidis.Client
	key   string
	ttl   time.Duration
	load  Loader
}

// loadAndFill returns no errors of the cache: at worst its lease expires, and another caller loads.
func (e entry) loadAndFill(ctx context.Context, token string, cached rueidis.RedisMessage, hasWaited bool) (string, error) {
	// If this process dies, the lease ends with its connection. Each load repeats this, because a reconnect undoes it.
	e.redis.Do(ctx, e.redis.B().Arbitrary("CLIENT", "CAPA", "shared").Build().SetSlot(e.key))

	value, err := e.load(ctx)

	// The other callers wait for the outcome, even if this one has given up.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 5*time.Second)
	defer cancel()

	if err != nil && !errors.Is(err, ErrAbsent) && !cached.IsNil() {
		// The previous value may have been deleted during the load.
		if reply, err := e.send(ctx, "FETCH", "WAIT", "0").ToArray(); err == nil {
			cached = reply[0]
			if newToken, err := reply[1].ToString(); err == nil {
				token = newToken
			}
		}
	}

	switch {
	case err == nil:
		stored := e.send(ctx, "FILL", token, value, "PX", fmt.Sprint(e.ttl.Milliseconds()))
		if _, isRejected := rueidis.IsRedisErr(stored.Error()); isRejected {
			e.send(ctx, "RELEASE", token, "FAILED")
		}
	case errors.Is(err, ErrAbsent):
		e.send(ctx, "RELEASE", token, "ABSENT", "5")
	case !cached.IsNil():
		// The token is kept, so the origin is asked again only after LEASE.
		return cached.ToString()
	case hasWaited:
		// This is the second load in vain. Now all callers may load, so that they do not fail one after the other.
		e.send(ctx, "RELEASE", token, "FAILED")
	default:
		e.send(ctx, "RELEASE", token)
	}
	return value, err
}

func (e entry) send(ctx context.Context, command string, args ...string) rueidis.RedisResult {
	return e.redis.Do(ctx, e.redis.B().Arbitrary(command).Keys(e.key).Args(args...).Build())
}
