// The load generator of checks/benchmarks/consul.py, the same for Quorate and Consul. It prints its results as lines of JSON
// and exits with an error at the first failed request.
//
//	fill                       creates the keys that write and read use
//	write, read                send one kind of request for a fixed time
//	keys, missing, prefixes    hold one blocking query per key, and count those that return
//	health                     answers HTTP checks, and times the blocking queries that their failures wake
package main

import (
	"bufio"
	"encoding/json"
	"flag"
	"fmt"
	"log"
	"os"
	"runtime"
	"strings"
	"sync"
	"time"
)

var (
	servers     = flag.String("servers", "", "addresses, separated by commas; connections are spread over them")
	keys        = flag.Int("keys", 1, "keys that fill creates, or has created; also the number of blocking queries")
	connections = flag.Int("connections", 1, "connections that send requests at the same time")
	rate        = flag.Int("rate", 0, "write, read: requests per second in total; 0 is unlimited")
	duration    = flag.Duration("duration", time.Second, "write, read, health: length of the load")
	changes     = flag.Int("changes", 1, "keys, missing, prefixes: queries whose key is written; health: instances that fail")
	services    = flag.Int("services", 1, "health: services, each with a blocking query")
	instances   = flag.Int("instances", 1, "health: instances of each service")

	input = bufio.NewReader(os.Stdin)
)

func main() {
	log.SetFlags(0)
	flag.Parse()
	if *servers == "" || flag.NArg() != 1 || min(*keys, *connections, *changes, *services, *instances) < 1 || *changes > max(*keys, *services) || *rate < 0 {
		log.Fatal("usage: consul-load -servers HOST:PORT,... [OPTIONS] fill|write|read|keys|missing|prefixes|health")
	}
	// More threads would spin for work on the cores that the servers need.
	runtime.GOMAXPROCS(1)
	addresses := strings.Split(*servers, ",")
	switch workload := flag.Arg(0); workload {
	case "fill":
		fill(addresses[0], dataKey)
		report(map[string]float64{})
	case "write", "read":
		steady(workload, addresses)
	case "keys", "missing", "prefixes":
		blocked(workload, addresses)
	case "health":
		health(addresses)
	default:
		log.Fatalf("unknown workload %q", workload)
	}
}

func check(err error) {
	if err != nil {
		log.Fatalf("%s: %v", flag.Arg(0), err)
	}
}

func report(figures map[string]float64) { check(json.NewEncoder(os.Stdout).Encode(figures)) }

// awaitCaller returns at the next line of input, so that the caller can measure the servers between two steps.
func awaitCaller() {
	_, err := input.ReadString('\n')
	check(err)
}

// inParallel runs `work` once for each number below `connections`.
func inParallel(work func(worker int)) {
	var group sync.WaitGroup
	for worker := range *connections {
		group.Go(func() { work(worker) })
	}
	group.Wait()
}

// The keys of write and read alternate with those of the blocking queries, so that a server which watches too wide a
// range is noticed.
func dataKey(number int) string       { return fmt.Sprintf("bench/%05d-data", number) }
func watchedPrefix(number int) string { return fmt.Sprintf("bench/%05d/", number) }
func watchedKey(number int) string    { return watchedPrefix(number) + "key" }
