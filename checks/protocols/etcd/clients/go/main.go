// Checks a secured cluster with clientv3, etcd's own client.
// ../__main__.py says how it is called and what it prints.
package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.etcd.io/etcd/client/pkg/v3/transport"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"quorate-interop-go/said"
)

const own = "/jobs/go/"

// waitFor returns when the event has happened.
func waitFor(events *bufio.Scanner, event string) {
	fmt.Printf("wait for %s\n", event)
	if !events.Scan() {
		os.Exit(1)
	}
}

// connect shows the certificate with this name, and logs in if there is a user.
func connect(certs, name string, endpoints []string, user, password string) (*clientv3.Client, error) {
	files := transport.TLSInfo{
		TrustedCAFile: filepath.Join(certs, "ca.crt"),
		CertFile:      filepath.Join(certs, name+".crt"),
		KeyFile:       filepath.Join(certs, name+".key"),
	}
	config, err := files.ClientConfig()
	if err != nil {
		return nil, err
	}
	return clientv3.New(clientv3.Config{
		Endpoints:   endpoints,
		TLS:         config,
		Username:    user,
		Password:    password,
		DialTimeout: said.Patience,
		Logger:      zap.NewNop(),
	})
}

func expect(wanted, err error) error {
	if !errors.Is(err, wanted) {
		return fmt.Errorf("%v, expected %v", err, wanted)
	}
	return nil
}

func putAndGet(ctx context.Context, client *clientv3.Client, key string) error {
	if _, err := client.Put(ctx, key, "1"); err != nil {
		return err
	}
	answer, err := client.Get(ctx, key)
	if err != nil {
		return err
	}
	if len(answer.Kvs) != 1 || string(answer.Kvs[0].Value) != "1" {
		return fmt.Errorf("got %v", answer.Kvs)
	}
	return nil
}

// putUntilDone repeats what no connection could carry out. A refusal is an error.
func putUntilDone(ctx context.Context, client *clientv3.Client, key, value string) error {
	for {
		_, err := client.Put(ctx, key, value)
		if err == nil || errors.Is(err, rpctypes.ErrPermissionDenied) {
			return err
		}
		select {
		case <-ctx.Done():
			return err
		case <-time.After(100 * time.Millisecond):
		}
	}
}

// next waits for the next change, which must have written this value.
func next(ctx context.Context, watch clientv3.WatchChan, wanted string) error {
	select {
	case answer, open := <-watch:
		if !open || answer.Err() != nil {
			return fmt.Errorf("the watch ended: %v", answer.Err())
		}
		if len(answer.Events) == 0 || string(answer.Events[0].Kv.Value) != wanted {
			return fmt.Errorf("saw %v, expected %s", answer, wanted)
		}
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// replacesTokens says whether a client with a revoked token can log in here. It shows the token with the login,
// which an etcd before 3.5 refuses.
func replacesTokens(client *clientv3.Client, endpoint string) (bool, error) {
	ctx, cancel := context.WithTimeout(context.Background(), said.Patience)
	defer cancel()
	status, err := client.Status(ctx, endpoint)
	if err != nil {
		return false, err
	}
	return !strings.HasPrefix(status.Version, "3.4."), nil
}

func main() {
	certs, endpoints := os.Args[1], os.Args[2:]
	events := bufio.NewScanner(os.Stdin)
	background := context.Background()

	carol, err := connect(certs, "carol", endpoints, "", "")
	if err != nil {
		said.Fail("connect", err)
	}
	defer carol.Close()
	said.Check("a certificate names the user", func(ctx context.Context) error {
		if err := putAndGet(ctx, carol, own+"carol"); err != nil {
			return err
		}
		_, err := carol.Get(ctx, "secret")
		return expect(rpctypes.ErrPermissionDenied, err)
	})
	said.Check("a wrong password is refused", func(ctx context.Context) error {
		_, err := connect(certs, "guest", endpoints, "alice", "wrong")
		return expect(rpctypes.ErrAuthFailed, err)
	})

	client, err := connect(certs, "guest", endpoints, "alice", "alice's")
	if err != nil {
		said.Fail("login", err)
	}
	defer client.Close()
	replaces, err := replacesTokens(client, endpoints[0])
	if err != nil {
		said.Fail("status", err)
	}
	keeper := client
	if !replaces {
		keeper = carol
	}
	said.Check("put and get after a login", func(ctx context.Context) error {
		return putAndGet(ctx, client, own+"a")
	})
	said.Check("a transaction", func(ctx context.Context) error {
		compare := clientv3.Compare(clientv3.Value(own+"a"), "=", "1")
		answer, err := client.Txn(ctx).If(compare).Then(clientv3.OpPut(own+"a", "2")).Commit()
		if err == nil && !answer.Succeeded {
			err = errors.New("the comparison failed")
		}
		return err
	})
	said.Check("permission denied", func(ctx context.Context) error {
		_, err := client.Put(ctx, "secret", "1")
		if err := expect(rpctypes.ErrPermissionDenied, err); err != nil {
			return err
		}
		// Without a put: an etcd that has refused one in a transaction has other revisions after a restart.
		_, err = client.Txn(ctx).Then(clientv3.OpGet(own+"a"), clientv3.OpGet("secret")).Commit()
		return expect(rpctypes.ErrPermissionDenied, err)
	})

	var renewals <-chan *clientv3.LeaseKeepAliveResponse
	said.Check("a lease that is kept alive", func(ctx context.Context) error {
		lease, err := client.Grant(ctx, 20)
		if err != nil {
			return err
		}
		if _, err := client.Put(ctx, own+"leased", "1", clientv3.WithLease(lease.ID)); err != nil {
			return err
		}
		renewals, err = keeper.KeepAlive(background, lease.ID)
		return err
	})
	watch := carol.Watch(background, own+"watched")
	said.Check("a watch", func(ctx context.Context) error {
		if _, err := client.Put(ctx, own+"watched", "1"); err != nil {
			return err
		}
		return next(ctx, watch, "1")
	})

	waitFor(events, "new password")
	if replaces {
		said.Check("a revoked token is replaced", func(ctx context.Context) error {
			return putAndGet(ctx, client, own+"b")
		})
	} else {
		fmt.Println("skipped a revoked token is replaced: not by this client on an etcd before 3.5")
	}
	waitFor(events, "restarts")
	said.Check("the watch goes on after restarts", func(ctx context.Context) error {
		if err := putUntilDone(ctx, carol, own+"watched", "2"); err != nil {
			return err
		}
		return next(ctx, watch, "2")
	})
	said.Check("the lease is kept alive after restarts", func(ctx context.Context) error {
		for len(renewals) > 0 {
			<-renewals
		}
		select {
		case renewal, open := <-renewals:
			if !open {
				return errors.New("nobody renews it any more")
			}
			answer, err := carol.Get(ctx, own+"leased")
			if err == nil && (len(answer.Kvs) != 1 || answer.Kvs[0].Lease != int64(renewal.ID)) {
				err = fmt.Errorf("its key is %v", answer.Kvs)
			}
			return err
		case <-ctx.Done():
			return ctx.Err()
		}
	})
	said.Exit()
}
