// Workers on every member contend for a Lock and a Semaphore of Consul's Go client while the leader is killed.
// The arguments are the members' addresses. The output follows the line protocol of harness.py.
package main

import (
	"bufio"
	"fmt"
	"log"
	"math/rand/v2"
	"os"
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

	mutex   sync.Mutex
	holders int
	peak    int
	turns   []int // For each worker, since the phase began.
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
		// Neither primitive is fair: without a pause, one worker could starve the others.
		time.Sleep(rand.N(300 * time.Millisecond))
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

// progressed reports whether every worker has had its turns and the limit has been reached.
func (c *contest) progressed() (result bool) {
	c.locked(func() {
		result = c.peak >= c.limit
		for _, turns := range c.turns {
			result = result && turns >= turnsPerPhase
		}
	})
	return result
}

func report(passed bool, name string, detail any) {
	if passed {
		fmt.Println("ok", name)
	} else {
		fmt.Printf("FAIL %s: %v\n", name, detail)
	}
}

func phase(name string, contests []*contest) {
	for _, c := range contests {
		c.locked(func() { clear(c.turns) })
	}
	deadline := time.Now().Add(timeout)
	for _, c := range contests {
		for !c.progressed() && time.Now().Before(deadline) {
			time.Sleep(20 * time.Millisecond)
		}
		passed := c.progressed()
		c.locked(func() { report(passed, fmt.Sprintf("%s: every worker acquires %s", c.name, name), c.turns) })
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

	phase("before the first kill", contests)
	input := bufio.NewScanner(os.Stdin)
	for kill := 1; kill <= kills; kill++ {
		before := failures.Load()
		fmt.Println("request replace-leader")
		if !input.Scan() {
			log.Fatal("the harness has gone")
		}
		phase(fmt.Sprintf("after kill %d", kill), contests)
		report(failures.Load() > before, fmt.Sprintf("kill %d interrupts the workers", kill), "no request failed")
	}
	for _, c := range contests {
		c.locked(func() { report(c.peak == c.limit, fmt.Sprintf("%s: at most %d at a time", c.name, c.limit), c.peak) })
	}
	fmt.Println("done")
}
