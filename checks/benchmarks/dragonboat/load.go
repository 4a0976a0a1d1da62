// Closed-loop clients that write to the groups that this host leads. They must stay equivalent to
// crates/groups/src/load.rs.

package main

import (
	"errors"
	"log"
	"sync"
	"sync/atomic"
	"time"

	"github.com/lni/dragonboat/v4/client"
)

const (
	warming uint32 = iota
	measuring
	finished
)

const (
	sampleInterval = 8
	failurePause   = 10 * time.Millisecond
)

type tally struct {
	written, measured, failed uint64
	latencies                 []uint64
}

type load struct {
	phase   atomic.Uint32
	clients sync.WaitGroup
	tallies []tally
}

func (l *load) start(h *host, clients int) error {
	var sessions []*client.Session
	for _, group := range h.led() {
		// A no-op session turns off the deduplication of proposals.
		sessions = append(sessions, h.nodes.GetNoOPSession(group))
	}
	if len(sessions) == 0 {
		return errors.New("this host leads no group")
	}
	l.phase.Store(warming)
	l.tallies = make([]tally, clients)
	for index := range clients {
		l.clients.Go(func() { l.tallies[index] = l.run(h, sessions, index, clients) })
	}
	return nil
}

func (l *load) run(h *host, sessions []*client.Session, index, clients int) (t tally) {
	for turn := 0; l.phase.Load() != finished; turn++ {
		var begun time.Time
		sampled := (index+turn)%sampleInterval == 0
		if sampled {
			begun = time.Now()
		}
		if err := h.write(sessions[(index+turn*clients)%len(sessions)]); err != nil {
			if t.failed == 0 {
				log.Printf("a write failed: %v", err)
			}
			t.failed++
			time.Sleep(failurePause)
			continue
		}
		t.written++
		if l.phase.Load() == measuring {
			t.measured++
			if sampled {
				t.latencies = append(t.latencies, uint64(time.Since(begun).Microseconds()))
			}
		}
	}
	return t
}

func (l *load) finish() []uint64 {
	l.phase.Store(finished)
	l.clients.Wait()
	numbers := make([]uint64, 3)
	for _, t := range l.tallies {
		numbers[0] += t.written
		numbers[1] += t.measured
		numbers[2] += t.failed
		numbers = append(numbers, t.latencies...)
	}
	return numbers
}
