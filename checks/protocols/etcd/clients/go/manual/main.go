// The Go examples of docs/using-the-store.md. checks/processes/manual runs them and compares them with the page.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func main() {
	// example: connect
	endpoints := strings.Split(os.Getenv("ETCDCTL_ENDPOINTS"), ",")
	client, err := clientv3.New(clientv3.Config{Endpoints: endpoints})
	check(err) // Exits if err is not nil.
	defer client.Close()
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()

	// example: keys
	_, err = client.Put(ctx, "/app/color", "red")
	check(err)
	list, err := client.Get(ctx, "/app/", clientv3.WithPrefix())
	check(err)
	for _, kv := range list.Kvs {
		fmt.Printf("%s = %s\n", kv.Key, kv.Value)
	}

	// example: transactions
	seen := list.Kvs[0].ModRevision
	for _, color := range []string{"green", "blue"} {
		txn, err := client.Txn(ctx).
			If(clientv3.Compare(clientv3.ModRevision("/app/color"), "=", seen)).
			Then(clientv3.OpPut("/app/color", color)).
			Commit()
		check(err)
		if txn.Succeeded {
			fmt.Println("stored", color)
		} else {
			fmt.Println("conflict for", color)
		}
	}

	// example: watches
	next := clientv3.WithRev(list.Header.Revision + 1)
	changes := client.Watch(clientv3.WithRequireLeader(ctx), "/app/", clientv3.WithPrefix(), next)
	response := <-changes
	check(response.Err())
	for _, event := range response.Events {
		fmt.Printf("%s changed to %s\n", event.Kv.Key, event.Kv.Value)
	}

	// example: leases
	lease, err := client.Grant(ctx, 60)
	check(err)
	_, err = client.Put(ctx, "/workers/a", "ready", clientv3.WithLease(lease.ID))
	check(err)
	_, err = client.KeepAliveOnce(ctx, lease.ID)
	check(err)
	fmt.Println("renewed")
	_, err = client.Revoke(ctx, lease.ID)
	check(err)
	workers, err := client.Get(ctx, "/workers/a")
	check(err)
	fmt.Println("keys left:", workers.Count)

	// example: locks
	session, err := concurrency.NewSession(client, concurrency.WithTTL(60))
	check(err)
	defer session.Close()
	lock := concurrency.NewMutex(session, "/locks/report")
	check(lock.Lock(ctx))
	txn, err := client.Txn(ctx).If(lock.IsOwner()).Then(clientv3.OpPut("/report", "done")).Commit()
	check(err)
	if txn.Succeeded {
		fmt.Println("written under the lock")
	}
	check(lock.Unlock(ctx))
	// end of examples
}
