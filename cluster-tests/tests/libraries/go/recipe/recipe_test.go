// These tests need a cluster, which docs/book/test_recipe.py starts. Its leases outlast their patience.
package recipe

import (
	"context"
	"crypto/rand"
	"errors"
	"os"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/rueidis"
)

const (
	callers  = 50
	patience = 40 * time.Second
)

var errDown = errors.New("the origin is down")

func connect(t *testing.T) rueidis.Client {
	redis, err := rueidis.NewClient(rueidis.ClientOption{
		InitAddress:       []string{os.Getenv("ADDRESS")},
		ForceSingleClient: os.Getenv("MODE") == "plain",
		PipelineMultiplex: -1,
	})
	if err != nil {
		t.Fatal(err)
	}

	t.Cleanup(redis.Close)
	return redis
}

func newKey() string {
	return "page:" + rand.Text()
}

type outcome struct {
	value string
	err   error
}

// rush lets all callers read a key. The origin must get one query for each of loads, and answers with these in turn.
func rush(t *testing.T, key string, loads ...outcome) map[outcome]int {
	redis := connect(t)
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()

	var started sync.WaitGroup
	var count atomic.Int64
	load := func(context.Context) (string, error) {
		started.Wait()
		next := loads[min(int(count.Add(1)), len(loads))-1]
		return next.value, next.err
	}

	results := make(chan outcome)
	started.Add(callers)
	for range callers {
		go func() {
			started.Done()
			value, err := Remember(ctx, redis, key, 5*time.Minute, load)
			results <- outcome{value, err}
		}()
	}

	tally := map[outcome]int{}
	for range callers {
		tally[<-results]++
	}
	if int(count.Load()) != len(loads) {
		t.Errorf("%d loads instead of %d", count.Load(), len(loads))
	}
	return tally
}

func expect(t *testing.T, tally map[outcome]int, want outcome, count int) {
	t.Helper()
	if tally[want] != count {
		t.Errorf("got %v, want %v %d times", tally, want, count)
	}
}

func TestValueIsLoadedOnceAndServedStaleWhileTheOriginIsDown(t *testing.T) {
	key := newKey()
	expect(t, rush(t, key, outcome{value: "a"}), outcome{value: "a"}, callers)

	redis := connect(t)
	redis.Do(t.Context(), redis.B().Pexpire().Key(key).Milliseconds(1).Build())
	<-time.After(2 * time.Millisecond)
	expect(t, rush(t, key, outcome{err: errDown}), outcome{value: "a"}, callers)
}

func TestDeletedValueIsNotServedIfItsLoadFails(t *testing.T) {
	key := newKey()
	rush(t, key, outcome{value: "a"})

	redis := connect(t)
	redis.Do(t.Context(), redis.B().Pexpire().Key(key).Milliseconds(1).Build())
	<-time.After(2 * time.Millisecond)

	value, err := Remember(t.Context(), redis, key, time.Minute, func(ctx context.Context) (string, error) {
		redis.Do(ctx, redis.B().Del().Key(key).Build())
		return "", errDown
	})
	if err != errDown {
		t.Errorf("got %q and %v", value, err)
	}
	expect(t, rush(t, key, outcome{value: "b"}), outcome{value: "b"}, callers)
}

func TestAbsenceIsCached(t *testing.T) {
	expect(t, rush(t, newKey(), outcome{err: ErrAbsent}), outcome{err: ErrAbsent}, callers)
}

func TestOneCallerTakesOverFromALoadThatFails(t *testing.T) {
	expect(t, rush(t, newKey(), outcome{err: errDown}, outcome{value: "a"}), outcome{value: "a"}, callers-1)
}

func TestLeaseEndsWithItsConnection(t *testing.T) {
	// Several keys, so that they have different owners.
	for range 5 {
		key := newKey()
		dying := connect(t)
		hasBegun := make(chan struct{})
		go Remember(t.Context(), dying, key, time.Minute, func(ctx context.Context) (string, error) {
			close(hasBegun)
			<-ctx.Done()
			return "", ctx.Err()
		})
		<-hasBegun
		dying.Close()

		expect(t, rush(t, key, outcome{value: "a"}), outcome{value: "a"}, callers)
	}
}
