// This program lets the tests call Go's libraries. Each connection controls one client.
// ../driver.rs describes the protocol.
package main

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"log"
	"net"
	"os"
	"strings"
	"sync"
	"time"
)

const (
	// masterName is the name under which the sentinel ports list their master.
	masterName = "mymaster"
	// longTTL outlasts any test, so that no expiry hides a stale copy or frees a lock.
	longTTL = 24 * time.Hour
)

// A client is what an application does with its library.
// Each implementation has the settings of docs/applications.md.
type client interface {
	Set(ctx context.Context, key, value string) error
	// Get reads from the server.
	Get(ctx context.Context, key string) (string, error)
	// GetCached reads through the library's local cache, if it has one in this mode.
	GetCached(ctx context.Context, key string) (string, error)
	Publish(ctx context.Context, channel, message string) error
	// Listen passes a channel's messages to listener until ctx ends.
	Listen(ctx context.Context, channel string, listener func(message string))
	TryLock(ctx context.Context, name string) (bool, error)
	// HasLostLock reports whether the library has notified the holder that its lock is gone.
	HasLostLock(name string) bool
	// RunSpecial runs a request that only this library has.
	RunSpecial(ctx context.Context, verb string, args []string) (any, error)
	Close()
}

func main() {
	listener, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(listener.Addr().(*net.TCPAddr).Port)

	// The input ends with the tests' process, even if that is killed.
	go func() {
		io.Copy(io.Discard, os.Stdin)
		os.Exit(0)
	}()

	for {
		conn, err := listener.Accept()
		if err != nil {
			log.Fatal(err)
		}
		go new(driver).serve(conn)
	}
}

type driver struct {
	client       client
	lastMessages sync.Map // by channel
}

func (d *driver) serve(conn net.Conn) {
	defer conn.Close()
	ctx, cancel := context.WithCancel(context.Background())

	for requests := bufio.NewScanner(conn); requests.Scan(); {
		words := strings.Split(requests.Text(), "\t")
		if reply, err := d.run(ctx, words[0], words[1:]); err != nil {
			fmt.Fprintf(conn, "-%q\n", err)
		} else {
			fmt.Fprintf(conn, "+%v\n", reply)
		}
	}

	cancel()
	if d.client != nil {
		d.client.Close()
	}
}

func (d *driver) run(ctx context.Context, verb string, args []string) (reply any, err error) {
	switch verb {
	case "open":
		d.client, err = open(args[0], args[1], args[2:])
		return "", err
	case "set":
		return "", d.client.Set(ctx, args[0], args[1])
	case "get":
		return d.client.Get(ctx, args[0])
	case "get-cached":
		return d.client.GetCached(ctx, args[0])
	case "publish":
		return "", d.client.Publish(ctx, args[0], args[1])
	case "subscribe":
		go d.client.Listen(ctx, args[0], func(message string) { d.lastMessages.Store(args[0], message) })
		return "", nil
	case "last-message":
		message, _ := d.lastMessages.Load(args[0])
		return message, nil
	case "try-lock":
		return d.client.TryLock(ctx, args[0])
	case "has-lost-lock":
		return d.client.HasLostLock(args[0]), nil
	default:
		return d.client.RunSpecial(ctx, verb, args)
	}
}

func open(library, mode string, addrs []string) (client, error) {
	switch library {
	case "GoRedis":
		return openGoRedis(mode, addrs)
	case "Rueidis":
		return openRueidis(mode, addrs)
	default:
		return nil, fmt.Errorf("unknown library: %s", library)
	}
}
