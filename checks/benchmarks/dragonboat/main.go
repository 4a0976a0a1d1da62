// One dragonboat host for checks/benchmarks/groups. It reads commands from standard input and answers each with a
// line of numbers. crates/groups/src/host.rs describes the commands and is the same program for Quorate.
package main

import (
	"bufio"
	"flag"
	"fmt"
	"log"
	"os"
	"strconv"
	"strings"
	"syscall"
)

// The request belongs to the calling thread, and init runs on the one thread that never exits.
func init() {
	_, _, errno := syscall.RawSyscall(syscall.SYS_PRCTL, syscall.PR_SET_PDEATHSIG, uintptr(syscall.SIGKILL), 0)
	if errno != 0 {
		log.Fatalf("cannot tie this process to its parent: %v", errno)
	}
}

func main() {
	var o options
	flag.Uint64Var(&o.id, "id", 0, "this host's position in -peers, from 1")
	flag.StringVar(&o.dir, "dir", "", "the data directory")
	flag.StringVar(&o.peers, "peers", "", "the addresses of all hosts, separated by commas")
	flag.Uint64Var(&o.groups, "groups", 0, "the number of groups")
	flag.BoolVar(&o.quiesce, "quiesce", false, "let idle groups stop their heartbeats")
	flag.BoolVar(&o.tuned, "tuned", false, "use one log shard and one worker of each kind")
	flag.Parse()

	h, err := start(o)
	if err != nil {
		log.Fatal(err)
	}
	answer([]uint64{uint64(os.Getpid())})
	input := bufio.NewScanner(os.Stdin)
	for input.Scan() {
		numbers, err := execute(h, input.Text())
		if err != nil {
			log.Fatalf("%s: %v", input.Text(), err)
		}
		answer(numbers)
	}
}

func execute(h *host, line string) ([]uint64, error) {
	name, rest, _ := strings.Cut(line, " ")
	var args []uint64
	for _, word := range strings.Fields(rest) {
		number, err := strconv.ParseUint(word, 10, 64)
		if err != nil {
			return nil, err
		}
		args = append(args, number)
	}
	switch {
	case name == "create":
		return nil, h.create()
	case name == "touch" && len(args) == 2:
		h.touch(args[0], args[1])
		return nil, nil
	case name == "balance":
		return nil, h.balance()
	case name == "leaders":
		return []uint64{uint64(len(h.led()))}, nil
	case name == "applied":
		sum, err := h.applied()
		return []uint64{sum}, err
	case name == "load" && len(args) == 1:
		return nil, h.load.start(h, int(args[0]))
	case name == "measure":
		h.load.phase.Store(measuring)
		return nil, nil
	case name == "finish":
		return h.load.finish(), nil
	}
	return nil, fmt.Errorf("unknown command")
}

func answer(numbers []uint64) {
	line := []byte("ok")
	for _, number := range numbers {
		line = strconv.AppendUint(append(line, ' '), number, 10)
	}
	fmt.Println(string(line))
}
