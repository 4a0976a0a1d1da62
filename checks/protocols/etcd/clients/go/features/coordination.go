// What clientv3 builds on keys and leases: locks, elections, software transactional memory, and other
// views of the keys.

package main

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"sync"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.etcd.io/etcd/client/v3/leasing"
	"go.etcd.io/etcd/client/v3/mirror"
	"go.etcd.io/etcd/client/v3/namespace"
	"go.etcd.io/etcd/client/v3/naming/endpoints"

	"quorate-interop-go/said"
)

// sessions makes two, as two programs have them.
func sessions(client *clientv3.Client) (*concurrency.Session, *concurrency.Session, error) {
	one, err := concurrency.NewSession(client, concurrency.WithTTL(30))
	if err != nil {
		return nil, nil, err
	}
	other, err := concurrency.NewSession(client, concurrency.WithTTL(30))
	return one, other, err
}

func locks(ctx context.Context, client *clientv3.Client) error {
	one, other, err := sessions(client)
	if err != nil {
		return err
	}
	defer other.Close()
	first, second := concurrency.NewMutex(one, "lock"), concurrency.NewMutex(other, "lock")
	if err := first.Lock(ctx); err != nil {
		return err
	}
	if err := second.TryLock(ctx); !errors.Is(err, concurrency.ErrLocked) {
		return fmt.Errorf("a lock that is held: %v", err)
	}
	owner, err := client.Txn(ctx).If(first.IsOwner()).Commit()
	if err != nil {
		return err
	}
	if err := want("owner", true, owner.Succeeded); err != nil {
		return err
	}
	waiting := make(chan error, 1)
	go func() { waiting <- second.Lock(ctx) }()
	// The end of a session frees its locks.
	if err := one.Close(); err != nil {
		return err
	}
	if err := <-waiting; err != nil {
		return err
	}
	return second.Unlock(ctx)
}

func elections(ctx context.Context, client *clientv3.Client) error {
	one, other, err := sessions(client)
	if err != nil {
		return err
	}
	defer one.Close()
	defer other.Close()
	first, second := concurrency.NewElection(one, "election"), concurrency.NewElection(other, "election")
	_, err = first.Leader(ctx)
	said.Saw("nobody leads", nil, err)
	if err := first.Campaign(ctx, "first"); err != nil {
		return err
	}
	observing, stop := context.WithCancel(ctx)
	defer stop()
	leaders := second.Observe(observing)
	sees := func(wanted string) error {
		for leader := range leaders {
			// A value may be seen twice, since the observer reads and then watches.
			if string(leader.Kvs[0].Value) == wanted {
				return nil
			}
		}
		return fmt.Errorf("%s was never seen", wanted)
	}
	if err := sees("first"); err != nil {
		return err
	}
	if err := first.Proclaim(ctx, "still first"); err != nil {
		return err
	}
	if err := sees("still first"); err != nil {
		return err
	}
	waiting := make(chan error, 1)
	go func() { waiting <- second.Campaign(ctx, "second") }()
	if err := first.Resign(ctx); err != nil {
		return err
	}
	if err := <-waiting; err != nil {
		return err
	}
	if err := sees("second"); err != nil {
		return err
	}
	return second.Resign(ctx)
}

// memory lets several add to one number at once, at every isolation.
func memory(ctx context.Context, client *clientv3.Client) error {
	levels := []concurrency.Isolation{
		concurrency.SerializableSnapshot, concurrency.Serializable, concurrency.RepeatableReads,
	}
	const adders, each = 4, 5
	for _, level := range levels {
		key := fmt.Sprintf("stm/%d", level)
		add := func(stm concurrency.STM) error {
			count, _ := strconv.Atoi(stm.Get(key))
			stm.Put(key, strconv.Itoa(count+1))
			return nil
		}
		var done sync.WaitGroup
		failures := make(chan error, adders*each)
		for range adders {
			done.Go(func() {
				for range each {
					_, err := concurrency.NewSTM(client, add,
						concurrency.WithIsolation(level), concurrency.WithAbortContext(ctx))
					if err != nil {
						failures <- err
					}
				}
			})
		}
		done.Wait()
		close(failures)
		if err := <-failures; err != nil {
			return err
		}
		found, err := client.Get(ctx, key)
		if err != nil {
			return err
		}
		if err := want("sum", strconv.Itoa(adders*each), string(found.Kvs[0].Value)); err != nil {
			return err
		}
	}
	return nil
}

func namespaces(ctx context.Context, client *clientv3.Client) error {
	inside := namespace.NewKV(client.KV, "space/")
	watcher := namespace.NewWatcher(clientv3.NewWatcher(client), "space/")
	defer watcher.Close()
	watch := watcher.Watch(ctx, "", clientv3.WithPrefix(), clientv3.WithCreatedNotify())
	if err := next(ctx, "created", watch); err != nil {
		return err
	}
	if err := put(ctx, inside, "a", "1"); err != nil {
		return err
	}
	if err := next(ctx, "event", watch); err != nil {
		return err
	}
	found, err := inside.Get(ctx, "", clientv3.WithFromKey())
	said.Saw("all inside", found, err)
	answer, err := inside.Txn(ctx).If(clientv3.Compare(clientv3.Value("a"), "=", "1")).
		Then(clientv3.OpDelete("a"), clientv3.OpGet("", clientv3.WithPrefix())).Commit()
	said.Saw("transaction", answer, err)
	if err != nil {
		return err
	}
	lessor := namespace.NewLease(client.Lease, "space/")
	lease, err := lessor.Grant(ctx, 100)
	if err != nil {
		return err
	}
	if _, err := inside.Put(ctx, "leased", "1", clientv3.WithLease(lease.ID)); err != nil {
		return err
	}
	left, err := lessor.TimeToLive(ctx, lease.ID, clientv3.WithAttachedKeys())
	if err != nil {
		return err
	}
	return want("keys of the lease", "[leased]", fmt.Sprintf("%s", left.Keys))
}

// leasedKeys lets two programs keep the same keys in memory, and one take them from the other.
func leasedKeys(ctx context.Context, client *clientv3.Client) error {
	one, closeOne, err := leasing.NewKV(client, "leases/")
	if err != nil {
		return err
	}
	defer closeOne()
	other, closeOther, err := leasing.NewKV(client, "leases/")
	if err != nil {
		return err
	}
	defer closeOther()
	for n := range 3 {
		value := strconv.Itoa(n)
		if err := put(ctx, one, "leasing/a", value); err != nil {
			return err
		}
		for _, reader := range []clientv3.KV{one, one, other, other} {
			found, err := reader.Get(ctx, "leasing/a")
			if err != nil {
				return err
			}
			if err := want("value", value, string(found.Kvs[0].Value)); err != nil {
				return err
			}
		}
		answer, err := other.Txn(ctx).If(clientv3.Compare(clientv3.Value("leasing/a"), "=", value)).
			Then(clientv3.OpPut("leasing/a", "x")).Commit()
		if err != nil {
			return err
		}
		if err := want("transaction", true, answer.Succeeded); err != nil {
			return err
		}
	}
	_, err = one.Delete(ctx, "leasing/", clientv3.WithPrefix())
	return err
}

func mirrors(ctx context.Context, client *clientv3.Client) error {
	// More than one page.
	const count = 1100
	for from := 0; from < count; from += 100 {
		puts := make([]clientv3.Op, 100)
		for n := range puts {
			puts[n] = clientv3.OpPut(fmt.Sprintf("mirror/%04d", from+n), "1")
		}
		if _, err := client.Txn(ctx).Then(puts...).Commit(); err != nil {
			return err
		}
	}
	syncer := mirror.NewSyncer(client, "mirror/", 0)
	pages, failures := syncer.SyncBase(ctx)
	found := 0
	for page := range pages {
		found += len(page.Kvs)
	}
	if err := <-failures; err != nil {
		return err
	}
	if err := want("mirrored keys", count, found); err != nil {
		return err
	}
	if err := put(ctx, client, "mirror/new", "2"); err != nil {
		return err
	}
	return next(ctx, "update", syncer.SyncUpdates(ctx))
}

func naming(ctx context.Context, client *clientv3.Client) error {
	manager, err := endpoints.NewManager(client, "service")
	if err != nil {
		return err
	}
	updates, err := manager.NewWatchChannel(ctx)
	if err != nil {
		return err
	}
	if err := manager.AddEndpoint(ctx, "service/one", endpoints.Endpoint{Addr: "127.0.0.1:1"}); err != nil {
		return err
	}
	added, open := <-updates
	if !open {
		return errors.New("the watch ended")
	}
	said.Saw("added", added, nil)
	listed, err := manager.List(ctx)
	said.Saw("listed", listed, err)
	if err := manager.DeleteEndpoint(ctx, "service/one"); err != nil {
		return err
	}
	said.Saw("deleted", <-updates, nil)
	return nil
}
