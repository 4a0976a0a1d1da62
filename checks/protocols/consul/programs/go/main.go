// Workers on every member contend for a Lock and a Semaphore of Consul's Go client while the leader is killed.
// The arguments are the members' addresses. The output follows the line protocol of harness.py.
package main

import (
	"bufio"
	"fmt"
	"log"
	"math/rand/v2"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/consul/api"
)

const (
	workersPerMember = 2
	turnsPerPhase    = 2
	kills            = 2
	timeout          = 3 * time.Minute
)

// acquireFunc blocks until the caller is a holder, and returns the function that releases.
type acquireFunc func(client *api.Client, session string) (release func() error, err error)

func acquireLock(client *api.Client, session string) (func() error, error) {
	lock, err := client.LockOpts(&api.LockOptions{Key: "go/lock", SessionName: session, LockDelay: time.Millisecond})
	if err == nil {
		_, err = lock.Lock(nil)
	}
	return lock.Unlock, err
}

func acquireSemaphore(limit int) acquireFunc {
	return func(client *api.Client, session string) (func() error, error) {
		semaphore, err := client.SemaphoreOpts(&api.SemaphoreOptions{Prefix: "go/semaphore", Limit: limit, SessionName: session})
		if err == nil {
			_, err = semaphore.Acquire(nil)
		}
		return semaphore.Release, err
	}
}

// contest counts the holders of one lock or semaphore in this process, independently of the servers.
type contest struct {
	name    string
	limit   int
	acquire acquireFunc

	mutex    sync.Mutex
	holders  int
	peak     int
	turns    []int // For each worker, since the phase began.
	rationed bool  // Neither primitive is fair. While this is set, workers that have had their turns let the others through.
}

func (c *contest) locked(action func()) {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	action()
}

func (c *contest) work(worker int, client *api.Client, failures *atomic.Int64) {
	session := fmt.Sprintf("%s-%d", c.name, worker)
	for {
		release, err := c.acquire(client, session)
		if err == nil {
			c.locked(func() {
				c.holders++
				c.peak = max(c.peak, c.holders)
				c.turns[worker]++
			})
			time.Sleep(rand.N(200 * time.Millisecond))
			c.locked(func() { c.holders-- })
			err = release()
		}
		if err != nil {
			log.Printf("%s: %v", session, err)
			failures.Add(1)
			for destroySessions(client, session) != nil {
				time.Sleep(100 * time.Millisecond)
			}
		}
		for waiting := true; waiting; {
			time.Sleep(20 * time.Millisecond)
			c.locked(func() { waiting = c.rationed && c.turns[worker] >= turnsPerPhase })
		}
	}
}

// destroySessions frees what a failed request may have left held, so that the others need not wait for the TTL.
func destroySessions(client *api.Client, name string) error {
	sessions, _, err := client.Session().List(nil)
	for _, session := range sessions {
		if session.Name == name && err == nil {
			_, err = client.Session().Destroy(session.ID, nil)
		}
	}
	return err
}

// await waits until the condition holds, and reports the outcome as a check.
func (c *contest) await(name string, condition func() bool) {
	passed := false
	for deadline := time.Now().Add(timeout); !passed && time.Now().Before(deadline); time.Sleep(20 * time.Millisecond) {
		c.locked(func() { passed = condition() })
	}
	c.locked(func() { report(passed, c.name+": "+name, c.turns) })
}

func report(passed bool, name string, detail any) {
	if passed {
		fmt.Println("ok", name)
	} else {
		fmt.Printf("FAIL %s: %v\n", name, detail)
	}
}

func beginPhase(contests []*contest, rationed bool) {
	for _, c := range contests {
		c.locked(func() {
			clear(c.turns)
			c.rationed = rationed
		})
	}
}

func main() {
	addresses := os.Args[1:]
	contests := []*contest{
		{name: "lock", limit: 1, acquire: acquireLock},
		{name: "semaphore", limit: 2, acquire: acquireSemaphore(2)},
	}
	var failures atomic.Int64
	for _, c := range contests {
		c.turns = make([]int, workersPerMember*len(addresses))
		for worker := range c.turns {
			client, err := api.NewClient(&api.Config{Address: addresses[worker%len(addresses)]})
			if err != nil {
				log.Fatal(err)
			}
			go c.work(worker, client, &failures)
		}
	}

	input := bufio.NewScanner(os.Stdin)
	for kill := 1; kill <= kills; kill++ {
		beginPhase(contests, false)
		for _, c := range contests {
			c.await(fmt.Sprintf("full contention before kill %d", kill), func() bool {
				total := 0
				for _, turns := range c.turns {
					total += turns
				}
				return total >= turnsPerPhase*len(c.turns) && c.holders >= c.limit
			})
		}
		before := failures.Load()
		fmt.Println("request replace-leader")
		if !input.Scan() {
			log.Fatal("the harness has gone")
		}
		beginPhase(contests, true)
		for _, c := range contests {
			c.await(fmt.Sprintf("every worker acquires after kill %d", kill), func() bool { return slices.Min(c.turns) >= turnsPerPhase })
		}
		report(failures.Load() > before, fmt.Sprintf("kill %d interrupts the workers", kill), "no request failed")
	}
	for _, c := range contests {
		c.locked(func() { report(c.peak == c.limit, fmt.Sprintf("%s: at most %d at a time", c.name, c.limit), c.peak) })
	}
	fmt.Println("done")
}
