// The load generator of checks/benchmarks/zookeeper.py, the same for Quorate and ZooKeeper. It prints its results as lines
// of JSON and exits with an error at the first failed request.
//
//	fill                 creates the nodes that the other workloads use
//	set, create, get     send one kind of request for a fixed time
//	failover             writes until shortly after standard input ends, and reports the longest gap
//	listing              lists a lock directory before and after many create/delete cycles
package main

import (
	"encoding/json"
	"flag"
	"log"
	"math/rand/v2"
	"os"
	"runtime"
	"strconv"
	"strings"
	"time"
)

const (
	valueBytes        = 100
	maxDepth          = 1024
	nodesPerDirectory = 1000
	nodesPerMulti     = 100
)

var (
	servers  = flag.String("servers", "", "addresses, separated by commas; sessions are spread over them")
	nodes    = flag.Int("nodes", 1, "nodes that `fill` creates, or has created")
	sessions = flag.Int("sessions", 1, "set, create, get: sessions")
	depth    = flag.Int("depth", 1, "set, create, get: outstanding requests per session")
	rate     = flag.Int("rate", 0, "set, create, get: requests per second in total; 0 is unlimited; needs a depth of 1")
	duration = flag.Duration("duration", time.Second, "set, create, get: length of the load")
	cycles   = flag.Int("cycles", 1, "listing: create/delete cycles")
	listings = flag.Int("listings", 1, "listing: timed listings before and after the cycles")
)

func main() {
	log.SetFlags(0)
	flag.Parse()
	if *servers == "" || flag.NArg() != 1 || min(*nodes, *sessions, *depth, *listings) < 1 || *depth > maxDepth || *rate > 0 && *depth > 1 {
		log.Fatal("usage: zookeeper-load -servers HOST:PORT,... [OPTIONS] fill|set|create|get|failover|listing")
	}
	// More threads would spin for work on the cores that the servers need.
	runtime.GOMAXPROCS(1)
	addresses := strings.Split(*servers, ",")
	switch workload := flag.Arg(0); workload {
	case "fill":
		fill(addresses)
	case "set", "create", "get":
		steady(workload, addresses)
	case "failover":
		failover(addresses)
	case "listing":
		listing(addresses[0])
	default:
		log.Fatalf("unknown workload %q", workload)
	}
}

func check(err error) {
	if err != nil {
		log.Fatalf("%s: %v", flag.Arg(0), err)
	}
}

func mustOpen(address string) *session {
	s, err := open(address)
	check(err)
	return s
}

func report(figures map[string]float64) { check(json.NewEncoder(os.Stdout).Encode(figures)) }

// Values are windows of random bytes, so that compression gains little.
var noise = func() []byte {
	bytes := make([]byte, 4<<20)
	rand.NewChaCha8([32]byte{}).Read(bytes)
	return bytes
}()

func value() []byte { return noise[rand.IntN(len(noise)-valueBytes):][:valueBytes] }

// numbered appends the prefix and the number to the path.
func numbered(path []byte, prefix string, number int) []byte {
	return strconv.AppendInt(append(path, prefix...), int64(number), 10)
}

func directoryPath(buffer []byte, directory int) []byte {
	return numbered(buffer[:0], "/directory-", directory)
}

func nodePath(buffer []byte, node int) []byte {
	return numbered(directoryPath(buffer, node/nodesPerDirectory), "/node-", node)
}

// inMultis applies one kind of operation to the numbers below `count`, which is faster than single requests.
func (s *session) inMultis(operation int32, count int, body func(int)) error {
	return s.repeat((count+nodesPerMulti-1)/nodesPerMulti, 16, func(batch int) {
		s.multi(operation, batch*nodesPerMulti, min((batch+1)*nodesPerMulti, count), body)
	})
}

// fill returns when every server has applied all nodes.
func fill(addresses []string) {
	s := mustOpen(addresses[0])
	path := make([]byte, 0, 64)
	directories := (*nodes + nodesPerDirectory - 1) / nodesPerDirectory
	check(s.inMultis(opCreate, directories, func(number int) { s.createBody(directoryPath(path, number), nil, persistent) }))
	check(s.inMultis(opCreate, *nodes, func(number int) { s.createBody(nodePath(path, number), value(), persistent) }))
	check(s.close())
	for _, address := range addresses {
		s := mustOpen(address)
		s.read(opGetData, nodePath(path, *nodes-1))
		check(s.close())
	}
	report(map[string]float64{"nodes": float64(*nodes)})
}
