// Blocking queries, each with its own connection and its own existing key, missing key or prefix. Like a real client, a
// query that has returned blocks again at the new index.

package main

import (
	"bytes"
	"encoding/base64"
	"fmt"
	"math/rand/v2"
	"net/http"
	"sync/atomic"
	"time"
)

// The longest wait that the API allows. No query reaches it, so every response is a wake-up.
const wait = 10 * time.Minute

// blocked takes four steps. It reports after each, and begins the next at a line of input: it creates the keys, sends the
// queries, writes `changes` of their keys, and counts the responses.
func blocked(workload string, addresses []string) {
	statuses := []int{http.StatusOK}
	if workload == "missing" {
		statuses = append(statuses, http.StatusNotFound)
	} else {
		fill(addresses[0], watchedKey)
	}
	report(map[string]float64{})
	awaitCaller()

	// Only the first response with the changed value is for the query's own key.
	changed := randomValue()
	encoded := base64.StdEncoding.AppendEncode(nil, changed)
	own := make(chan struct{}, *keys)
	var others atomic.Int64
	inParallel(func(worker int) {
		for number := worker; number < *keys; number += *connections {
			target := "/v1/kv/" + watchedKey(number) + "?"
			if workload == "prefixes" {
				target = "/v1/kv/" + watchedPrefix(number) + "?recurse&"
			}
			c := dial(addresses[number%len(addresses)])
			c.send("GET", target+"index=0", nil, requestTimeout)
			c.receive(statuses...)
			block := func() {
				c.send("GET", fmt.Sprintf("%sindex=%d&wait=%s", target, c.nextIndex(), wait), nil, wait)
			}
			block()
			go func() {
				for seen := false; ; block() {
					c.receive(statuses...)
					if !seen && bytes.Contains(c.body.Bytes(), encoded) {
						seen = true
						own <- struct{}{}
					} else {
						others.Add(1)
					}
				}
			}()
		}
	})
	report(map[string]float64{})
	awaitCaller()

	for turn, number := range rand.Perm(*keys)[:*changes] {
		c := dial(addresses[turn%len(addresses)])
		c.put(watchedKey(number), changed)
		check(c.Close())
	}
	returned := 0
	for deadline, late := time.After(requestTimeout), false; returned < *changes && !late; {
		select {
		case <-own:
			returned++
		case <-deadline:
			late = true
		}
	}
	report(map[string]float64{})
	awaitCaller()
	report(map[string]float64{"own": float64(returned + len(own)), "others": float64(others.Load())})
}
