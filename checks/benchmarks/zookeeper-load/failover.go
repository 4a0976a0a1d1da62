// One session that writes one request at a time while the caller kills the leader. A lost connection is the only
// tolerated failure: the session must survive, and so must every acknowledged write.

package main

import (
	"bufio"
	"errors"
	"fmt"
	"os"
	"sync/atomic"
	"time"
)

const (
	// A write that the old leader committed may still be acknowledged after its death, so one is not proof of recovery.
	writesAfterKill = 20
	// Without a pause, refused connections would take the CPU from the election.
	reconnectPause   = 5 * time.Millisecond
	handshakeTimeout = time.Second
	statVersion      = 32
)

// failover takes the addresses of the followers. It answers a line of input when it starts to measure; the end of
// the input says that the leader is dead.
func failover(addresses []string) {
	s := mustOpen(addresses[0])
	path := nodePath(nil, 0)
	s.setData(path, value())
	check(s.drain())
	version := intAt(s.body, statVersion)

	var measuring, killed atomic.Bool
	go func() {
		for input := bufio.NewScanner(os.Stdin); input.Scan(); {
			measuring.Store(true)
			report(map[string]float64{})
		}
		killed.Store(true)
	}()

	var longest time.Duration
	var attempts, losses, unknown int
	last := time.Now()
	for remaining := writesAfterKill; remaining > 0; {
		s.setData(path, value())
		err := s.drain()
		if errors.Is(err, errConnection) && measuring.Load() {
			losses++
			unknown++
			for errors.Is(err, errConnection) && time.Since(last) < sessionTimeout {
				attempts++
				if err = s.connect(addresses[attempts%len(addresses)], handshakeTimeout); err != nil {
					time.Sleep(reconnectPause)
				}
			}
			check(err)
			continue
		}
		check(err)
		now := time.Now()
		if measuring.Load() {
			longest = max(longest, now.Sub(last))
		}
		next := intAt(s.body, statVersion)
		if next <= version || next > version+1+int32(unknown) {
			check(fmt.Errorf("version %d follows %d after %d writes of unknown outcome", next, version, unknown))
		}
		last, version, unknown = now, next, 0
		if killed.Load() {
			remaining--
		}
	}
	check(s.close())
	report(map[string]float64{"gap_ms": longest.Seconds() * 1e3, "connection_losses": float64(losses)})
}
