// Checks github.com/go-zookeeper/zk. The argument is the connect string; the output follows the protocol of harness.py.
package main

import (
	"bufio"
	"errors"
	"fmt"
	"os"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/go-zookeeper/zk"
)

const timeout = 120 * time.Second

var (
	open  = zk.WorldACL(zk.PermAll)
	input = bufio.NewReader(os.Stdin)
)

// check runs a body that panics if it fails.
func check(name string, body func()) {
	defer func() {
		if failure := recover(); failure != nil {
			fmt.Printf("FAIL %s: %v\n", name, failure)
		}
	}()
	body()
	fmt.Println("ok", name)
}

func must[T any](value T, err error) T {
	equal(nil, err)
	return value
}

func failure[T any](_ T, err error) error {
	return err
}

func equal(expected, actual any) {
	if !reflect.DeepEqual(expected, actual) {
		panic(fmt.Sprintf("expected %v, got %v", expected, actual))
	}
}

func next[T any](channel <-chan T) T {
	select {
	case item := <-channel:
		return item
	case <-time.After(timeout):
		panic("timed out waiting for an event")
	}
}

func await(what string, condition func() bool) {
	for deadline := time.Now().Add(timeout); !condition(); time.Sleep(50 * time.Millisecond) {
		if time.Now().After(deadline) {
			panic("timed out waiting for " + what)
		}
	}
}

func connect(servers ...string) *zk.Conn {
	client, _, err := zk.Connect(servers, 30*time.Second)
	equal(nil, err)
	await("a session", func() bool { return client.State() == zk.StateHasSession })
	return client
}

func main() {
	members := strings.Split(os.Args[1], ",")
	a, b := connect(members[0]), connect(members[1])

	check("nodes", func() {
		must(a.Create("/go", []byte("one"), zk.FlagPersistent, open))
		equal(zk.ErrNodeExists, failure(a.Create("/go", nil, zk.FlagPersistent, open)))
		equal("/go/s0000000000", must(a.Create("/go/s", nil, zk.FlagSequence, open)))
		must(a.CreateContainer("/go/container", nil, zk.FlagContainer, open))
		must(a.CreateTTL("/go/ttl", nil, zk.FlagTTL, open, time.Hour))
		equal(int32(1), must(a.Set("/go", []byte("two"), 0)).Version)
		equal(zk.ErrBadVersion, failure(a.Set("/go", nil, 0)))
		equal(zk.ErrNotEmpty, a.Delete("/go", -1))
		must(b.Sync("/go"))
		children, stat, err := b.Children("/go")
		slices.Sort(children)
		equal([]string{"container", "s0000000000", "ttl"}, must(children, err))
		equal(int32(3), stat.DataLength)
	})

	check("multi", func() {
		create := &zk.CreateRequest{Path: "/multi", Acl: open}
		set := &zk.SetDataRequest{Path: "/multi", Version: 0}
		results, err := a.Multi(create, &zk.CheckVersionRequest{Path: "/multi", Version: 1}, set)
		equal(zk.ErrBadVersion, err)
		equal(zk.ErrBadVersion, results[1].Error)
		results = must(a.Multi(create, set, &zk.DeleteRequest{Path: "/multi", Version: 1}))
		equal("/multi", results[0].String)
		equal(int32(1), results[1].Stat.Version)
	})

	check("watches", func() {
		_, _, created, err := b.ExistsW("/watched")
		equal(nil, err)
		must(a.Create("/watched", nil, zk.FlagPersistent, open))
		equal(zk.EventNodeCreated, next(created).Type)
		_, _, children, err := b.ChildrenW("/watched")
		equal(nil, err)
		owner := connect(members[2])
		path := must(owner.CreateProtectedEphemeralSequential("/watched/e", nil, open))
		equal(zk.EventNodeChildrenChanged, next(children).Type)
		_, _, deleted, err := b.GetW(path)
		equal(nil, err)
		owner.Close()
		equal(zk.EventNodeDeleted, next(deleted).Type)
	})

	check("digest ACL", func() {
		acl := zk.DigestACL(zk.PermAll, "alice", "secret")
		must(a.Create("/secret", nil, zk.FlagPersistent, acl))
		equal(zk.ErrNoAuth, failure(a.Set("/secret", nil, -1)))
		equal(nil, a.AddAuth("digest", []byte("alice:secret")))
		must(a.Set("/secret", nil, -1))
		stored, _, err := a.GetACL("/secret")
		equal(acl, must(stored, err))
	})

	check("lock", func() {
		held, acquired := zk.NewLock(a, "/lock", open), make(chan error, 1)
		equal(nil, held.Lock())
		go func() { acquired <- zk.NewLock(b, "/lock", open).Lock() }()
		await("a waiter", func() bool {
			children, _, err := a.Children("/lock")
			return len(must(children, err)) == 2
		})
		equal(0, len(acquired))
		equal(nil, held.Unlock())
		equal(nil, next(acquired))
	})

	check("ruok", func() {
		equal([]bool{true, true, true}, zk.FLWRuok(members, timeout))
	})

	check("a session moves with its node and its watch", func() {
		client := connect(members...)
		session, member := client.SessionID(), client.Server()
		must(client.Create("/moved", nil, zk.FlagEphemeral, open))
		_, _, changed, err := client.GetW("/moved")
		equal(nil, err)
		fmt.Println("request kill", member)
		must(input.ReadString('\n'))
		await("a write through another member", func() bool {
			stat, err := client.Set("/moved", nil, -1)
			if errors.Is(err, zk.ErrSessionExpired) {
				panic(err)
			}
			return err == nil && stat.EphemeralOwner == session
		})
		equal(zk.EventNodeDataChanged, next(changed).Type)
		equal(session, client.SessionID())
	})

	fmt.Println("done")
}
