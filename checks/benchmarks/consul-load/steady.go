// Writes or consistent reads of random keys for a fixed time, with one request outstanding per connection.

package main

import (
	"io"
	"math/rand/v2"
	"sync/atomic"
	"time"
)

// steady reports when it has connected, starts at a line of input, reports the result, and disconnects when the input ends.
func steady(workload string, addresses []string) {
	clients := make([]*connection, *connections)
	inParallel(func(worker int) {
		clients[worker] = dial(addresses[worker%len(addresses)])
		// The response shows that the server has accepted the connection.
		clients[worker].getConsistent(dataKey(0))
	})
	report(map[string]float64{})
	awaitCaller()

	var requests atomic.Int64
	begun := time.Now()
	inParallel(func(worker int) {
		for turn := worker; awaitTurn(turn, begun); turn += *connections {
			if key := dataKey(rand.IntN(*keys)); workload == "write" {
				clients[worker].put(key, randomValue())
			} else {
				clients[worker].getConsistent(key)
			}
			requests.Add(1)
		}
	})
	report(map[string]float64{"requests": float64(requests.Load()), "seconds": time.Since(begun).Seconds()})

	_, err := io.Copy(io.Discard, input)
	check(err)
	for _, c := range clients {
		check(c.Close())
	}
}

// awaitTurn returns false when the load is over. At a fixed rate, each turn has its time, whatever the latency of earlier ones.
func awaitTurn(turn int, begun time.Time) bool {
	if *rate == 0 {
		return time.Since(begun) < *duration
	}
	due := time.Duration(turn) * time.Second / time.Duration(*rate)
	if due >= *duration {
		return false
	}
	time.Sleep(due - time.Since(begun))
	return true
}
