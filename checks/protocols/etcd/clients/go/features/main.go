// Uses all that clientv3 offers, one feature a check, and prints what the servers answer.
// ../../table.py says how it is called and compares.
package main

import (
	"context"
	"fmt"
	"os"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"quorate-interop-go/said"
)

func connect(endpoints []string, user, password string) (*clientv3.Client, error) {
	return clientv3.New(clientv3.Config{
		Endpoints:   endpoints,
		Username:    user,
		Password:    password,
		DialTimeout: said.Patience,
		Logger:      zap.NewNop(),
	})
}

// want fails a check whose answer is another than any sound server gives.
func want(what string, wanted, found any) error {
	if wanted != found {
		return fmt.Errorf("%s: %v, expected %v", what, found, wanted)
	}
	return nil
}

func main() {
	client, err := connect(os.Args[1:], "", "")
	if err != nil {
		said.Fail("connect", err)
	}
	defer client.Close()
	for _, feature := range []struct {
		name string
		run  func(context.Context, *clientv3.Client) error
	}{
		{"kv", keys},
		{"ranges", ranges},
		{"streamed", streamedRanges},
		{"txn", transactions},
		{"watch", watches},
		{"lease", leases},
		{"lock", locks},
		{"election", elections},
		{"stm", memory},
		{"namespace", namespaces},
		{"leasing", leasedKeys},
		{"mirror", mirrors},
		{"naming", naming},
		{"members", members},
		{"maintenance", maintenance},
		{"snapshot", snapshots},
		// The last one, since it locks others out.
		{"auth", users},
	} {
		said.Check(feature.name, func(ctx context.Context) error { return feature.run(ctx, client) })
	}
	said.Exit()
}
