// The latency of listing a lock directory, when it is new and after many waiters have come and gone. As in the lock
// recipe, waiters are ephemeral sequential nodes, the oldest leaves first, and every listing follows a change.

package main

import (
	"fmt"
	"slices"
	"time"
)

const waiters = 5

type lock struct {
	*session
	path, prefix []byte
	// The sequence number of the oldest waiter. The suffix counts creations, so a deletion need not wait for a reply.
	oldest int
}

func listing(address string) {
	s := mustOpen(address)
	before, after := make([]float64, *listings), make([]float64, *listings)
	var l *lock
	// Each of these listings has a directory of its own, or the baseline would include deleted waiters too.
	for index := range before {
		l = newLock(s, index)
		before[index] = l.list()
	}
	l.cycle(*cycles)
	for index := range after {
		after[index] = l.list()
		l.cycle(1)
	}
	check(s.close())
	report(map[string]float64{"new_us": median(before), "first_us": after[0], "after_us": median(after)})
}

func newLock(s *session, number int) *lock {
	l := &lock{session: s, path: numbered(nil, "/lock-", number)}
	l.prefix = fmt.Appendf(nil, "%s/waiter-", l.path)
	l.create(l.path, nil, persistent)
	check(l.repeat(waiters, maxDepth, func(int) { l.join() }))
	return l
}

func (l *lock) join() { l.create(l.prefix, nil, ephemeralSequential) }

func (l *lock) cycle(count int) {
	var path []byte
	check(l.repeat(2*count, maxDepth, func(number int) {
		if number%2 == 0 {
			l.join()
			return
		}
		path = fmt.Appendf(path[:0], "%s%010d", l.prefix, l.oldest)
		l.delete(path)
		l.oldest++
	}))
}

// list returns the latency of one listing in microseconds.
func (l *lock) list() float64 {
	begun := time.Now()
	l.read(opGetChildren, l.path)
	check(l.drain())
	latency := time.Since(begun)
	if children := intAt(l.body, 0); children != waiters {
		check(fmt.Errorf("%d waiters instead of %d", children, waiters))
	}
	return latency.Seconds() * 1e6
}

func median(values []float64) float64 { return slices.Sorted(slices.Values(values))[len(values)/2] }
