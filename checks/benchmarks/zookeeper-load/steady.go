// setData, create or getData requests for a fixed time. The sessions are opened before the load and closed after it,
// each time in step with the caller, so that its readings of the servers' CPU time contain only the requests.

package main

import (
	"bufio"
	"io"
	"math/rand/v2"
	"os"
	"sync"
	"sync/atomic"
	"time"
)

type client struct {
	*session
	index int
	// The parent of the nodes that this client creates, and a buffer for paths.
	parent, path []byte
	sent         int
}

// steady reports when it is ready, starts at a line of input, reports the result, and cleans up when the input ends.
func steady(workload string, addresses []string) {
	clients := make([]client, *sessions)
	each := func(work func(*client)) {
		var group sync.WaitGroup
		for index := range clients {
			clients[index].index = index
			group.Go(func() { work(&clients[index]) })
		}
		group.Wait()
	}
	// A burst of connections would overflow ZooKeeper's accept queue of 50.
	connecting := make(chan struct{}, 32)
	each(func(c *client) {
		connecting <- struct{}{}
		c.session = mustOpen(addresses[c.index%len(addresses)])
		<-connecting
		c.parent, c.path = numbered(nil, "/created-", c.index), make([]byte, 0, 64)
		if workload == "create" {
			c.create(c.parent, nil, persistent)
			check(c.drain())
		}
	})
	report(map[string]float64{})
	input := bufio.NewReader(os.Stdin)
	_, err := input.ReadString('\n')
	check(err)

	var requests atomic.Int64
	begun := time.Now()
	each(func(c *client) {
		c.run(workload, begun)
		requests.Add(int64(c.sent))
	})
	report(map[string]float64{"requests": float64(requests.Load()), "seconds": time.Since(begun).Seconds()})

	_, err = io.Copy(io.Discard, input)
	check(err)
	each(func(c *client) {
		if workload == "create" {
			// A growing tree would make ZooKeeper's snapshots, and so all later measurements, more expensive.
			check(c.inMultis(opDelete, c.sent, func(number int) { c.deleteBody(c.child(number)) }))
			c.delete(c.parent)
		}
		check(c.close())
	})
}

func (c *client) child(number int) []byte {
	return numbered(append(c.path[:0], c.parent...), "/node-", number)
}

// run returns when all its requests have succeeded.
func (c *client) run(workload string, begun time.Time) {
	check(c.pipeline(*depth, func() bool {
		if *rate > 0 {
			// The sessions take turns at fixed times, whatever the latency of earlier requests.
			due := time.Duration(c.sent**sessions+c.index) * time.Second / time.Duration(*rate)
			if due >= *duration {
				return false
			}
			time.Sleep(due - time.Since(begun))
		} else if time.Since(begun) >= *duration {
			return false
		}
		switch workload {
		case "set":
			c.setData(nodePath(c.path, rand.IntN(*nodes)), value())
		case "get":
			c.read(opGetData, nodePath(c.path, rand.IntN(*nodes)))
		case "create":
			c.create(c.child(c.sent), value(), persistent)
		}
		c.sent++
		return true
	}))
}
