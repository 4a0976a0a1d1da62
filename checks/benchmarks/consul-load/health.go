// The target of HTTP checks, and one blocking health query per service. Instance N belongs to service N modulo
// `services`, and its check requests the path /N.

package main

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"net"
	"net/http"
	"slices"
	"strconv"
	"sync/atomic"
	"time"
)

const startTimeout = 5 * time.Minute

type instance struct {
	probed, failing atomic.Bool
	firstFailure    atomic.Pointer[time.Time]
}

// health takes four steps. It reports after each, and begins the next at a line of input: it listens on one loopback
// address per server, sends the queries, counts the probes for `duration`, and fails one instance of `changes` services.
func health(addresses []string) {
	all := make([]instance, *services**instances)
	var probes atomic.Int64
	target := http.HandlerFunc(func(w http.ResponseWriter, request *http.Request) {
		number, err := strconv.Atoi(request.URL.Path[1:])
		check(err)
		probes.Add(1)
		all[number].probed.Store(true)
		if all[number].failing.Load() {
			all[number].firstFailure.CompareAndSwap(nil, new(time.Now()))
			w.WriteHeader(http.StatusServiceUnavailable)
		}
	})
	ports := map[string]float64{}
	for i := range addresses {
		host := fmt.Sprintf("127.0.0.%d", i+1)
		listener, err := net.Listen("tcp", host+":0")
		check(err)
		ports[host] = float64(listener.Addr().(*net.TCPAddr).Port)
		go func() { check(http.Serve(listener, target)) }()
	}
	report(ports)
	awaitCaller()

	deadline := time.Now().Add(startTimeout)
	delays := make(chan time.Duration, *services)
	for service := range *services {
		c := dial(addresses[service%len(addresses)])
		poll(deadline, "every instance to pass", func() bool { return c.passing(service, 0) == *instances })
		go func() {
			for seen := false; ; {
				count := c.passing(service, c.nextIndex())
				if failed := all[service].firstFailure.Load(); failed != nil && count == *instances-1 {
					if !seen {
						delays <- time.Since(*failed)
					}
					seen = true
				} else if seen || count != *instances {
					c.check(fmt.Errorf("a false change of status: %d instances pass", count))
				}
			}
		}()
	}
	for number := range all {
		poll(deadline, "every instance to be probed", all[number].probed.Load)
	}
	report(map[string]float64{})
	awaitCaller()

	before, begun := probes.Load(), time.Now()
	time.Sleep(*duration)
	report(map[string]float64{"probes": float64(probes.Load() - before), "seconds": time.Since(begun).Seconds()})
	awaitCaller()

	for _, service := range rand.Perm(*services)[:*changes] {
		all[service].failing.Store(true)
	}
	poll(time.Now().Add(requestTimeout), "every failure to wake its query", func() bool { return len(delays) == *changes })
	var millis []float64
	for range *changes {
		millis = append(millis, (<-delays).Seconds()*1000)
	}
	slices.Sort(millis)
	report(map[string]float64{"median": millis[len(millis)/2], "max": slices.Max(millis)})
}

// passing counts the healthy instances of a service once its index exceeds `index`.
func (c *connection) passing(service int, index uint64) int {
	c.send("GET", fmt.Sprintf("/v1/health/service/s%d?passing&index=%d&wait=%s", service, index, wait), nil, wait)
	c.receive(http.StatusOK)
	var found []struct{}
	c.check(json.Unmarshal(c.body.Bytes(), &found))
	return len(found)
}

func poll(deadline time.Time, what string, done func() bool) {
	for !done() {
		if time.Now().After(deadline) {
			check(fmt.Errorf("timed out waiting for %s", what))
		}
		time.Sleep(100 * time.Millisecond)
	}
}
