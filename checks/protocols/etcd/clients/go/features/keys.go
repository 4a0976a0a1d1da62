// Keys: puts, ranges, deletes, transactions, watches, leases.

package main

import (
	"context"
	"errors"
	"fmt"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"quorate-interop-go/said"
)

func put(ctx context.Context, client clientv3.KV, key, value string) error {
	_, err := client.Put(ctx, key, value)
	return err
}

func keys(ctx context.Context, client *clientv3.Client) error {
	first, err := client.Put(ctx, "kv/a", "1")
	said.Saw("put", first, err)
	if err != nil {
		return err
	}
	previous, err := client.Put(ctx, "kv/a", "2", clientv3.WithPrevKV())
	said.Saw("put with the previous pair", previous, err)
	same, err := client.Put(ctx, "kv/a", "", clientv3.WithIgnoreValue())
	said.Saw("put that keeps the value", same, err)
	absent, err := client.Put(ctx, "kv/none", "", clientv3.WithIgnoreValue())
	said.Saw("put that keeps no value", absent, err)
	unnamed, err := client.Put(ctx, "", "1")
	said.Saw("put without a key", unnamed, err)
	orphan, err := client.Put(ctx, "kv/a", "1", clientv3.WithLease(7))
	said.Saw("put with an unknown lease", orphan, err)
	found, err := client.Get(ctx, "kv/a")
	said.Saw("get", found, err)
	if err != nil {
		return err
	}
	if err := want("value", "2", string(found.Kvs[0].Value)); err != nil {
		return err
	}
	old, err := client.Get(ctx, "kv/a", clientv3.WithRev(first.Header.Revision))
	said.Saw("get an old revision", old, err)
	future, err := client.Get(ctx, "kv/a", clientv3.WithRev(1<<40))
	said.Saw("get a future revision", future, err)
	compacted, err := client.Compact(ctx, found.Header.Revision, clientv3.WithCompactPhysical())
	said.Saw("compact", compacted, err)
	again, err := client.Compact(ctx, found.Header.Revision)
	said.Saw("compact again", again, err)
	gone, err := client.Get(ctx, "kv/a", clientv3.WithRev(first.Header.Revision))
	said.Saw("get a compacted revision", gone, err)
	done, err := client.Do(ctx, clientv3.OpDelete("kv/", clientv3.WithPrefix(), clientv3.WithPrevKV()))
	said.Saw("delete", done.Del(), err)
	return err
}

func ranges(ctx context.Context, client *clientv3.Client) error {
	for n := range 6 {
		if err := put(ctx, client, fmt.Sprintf("r/%d", n), fmt.Sprint(9-n)); err != nil {
			return err
		}
	}
	if err := put(ctx, client, "r/1", "0"); err != nil {
		return err
	}
	middle, err := client.Get(ctx, "r/3")
	if err != nil {
		return err
	}
	at := middle.Kvs[0].ModRevision
	options := func(more ...clientv3.OpOption) []clientv3.OpOption { return append(more, clientv3.WithPrefix()) }
	for _, one := range []struct {
		name    string
		options []clientv3.OpOption
	}{
		{"prefix", options()},
		{"range", []clientv3.OpOption{clientv3.WithRange("r/3")}},
		{"from key", []clientv3.OpOption{clientv3.WithFromKey()}},
		{"limit", options(clientv3.WithLimit(2))},
		{"keys only", options(clientv3.WithKeysOnly())},
		{"count only", options(clientv3.WithCountOnly())},
		{"serializable", options(clientv3.WithSerializable())},
		{"by value, descending", options(clientv3.WithSort(clientv3.SortByValue, clientv3.SortDescend))},
		{"by version, ascending", options(clientv3.WithSort(clientv3.SortByVersion, clientv3.SortAscend))},
		{"least modification", options(clientv3.WithMinModRev(at))},
		{"greatest modification", options(clientv3.WithMaxModRev(at), clientv3.WithLimit(1))},
		{"least creation", options(clientv3.WithMinCreateRev(at))},
		{"greatest creation", options(clientv3.WithMaxCreateRev(at), clientv3.WithCountOnly())},
		{"first creation", clientv3.WithFirstCreate()},
		{"last creation", clientv3.WithLastCreate()},
		{"first key", clientv3.WithFirstKey()},
		{"last key", clientv3.WithLastKey()},
		{"first revision", clientv3.WithFirstRev()},
		{"last revision", clientv3.WithLastRev()},
		{"old revision", options(clientv3.WithRev(at))},
	} {
		found, err := client.Get(ctx, "r/", one.options...)
		said.Saw(one.name, found, err)
		if err != nil {
			return fmt.Errorf("%s: %w", one.name, err)
		}
	}
	return nil
}

// streamedRanges needs etcd 3.7 or newer.
func streamedRanges(ctx context.Context, client *clientv3.Client) error {
	for n := range 40 {
		if err := put(ctx, client, fmt.Sprintf("s/%02d", n), fmt.Sprint(n)); err != nil {
			return err
		}
	}
	for _, options := range [][]clientv3.OpOption{
		{clientv3.WithPrefix()},
		{clientv3.WithPrefix(), clientv3.WithLimit(25)},
		{clientv3.WithPrefix(), clientv3.WithCountOnly()},
	} {
		stream, err := client.GetStream(ctx, "s/", options...)
		if err != nil {
			return err
		}
		found, err := clientv3.GetStreamToGetResponse(stream)
		said.Saw("streamed", found, err)
		if err != nil {
			return err
		}
	}
	return nil
}

func transactions(ctx context.Context, client *clientv3.Client) error {
	if err := put(ctx, client, "t/a", "1"); err != nil {
		return err
	}
	for _, compare := range []clientv3.Cmp{
		clientv3.Compare(clientv3.Value("t/a"), "=", "1"),
		clientv3.Compare(clientv3.Value("t/a"), "<", "1"),
		clientv3.Compare(clientv3.Value("t/none"), "!=", "1"),
		clientv3.Compare(clientv3.Version("t/a"), ">", 0),
		clientv3.Compare(clientv3.Version("t/none"), "=", 0),
		clientv3.Compare(clientv3.CreateRevision("t/a"), "!=", 0),
		clientv3.Compare(clientv3.ModRevision("t/a"), "=", 1),
		clientv3.Compare(clientv3.LeaseValue("t/a"), "=", 0),
		clientv3.Compare(clientv3.Value("t/"), ">", "0").WithPrefix(),
		clientv3.Compare(clientv3.Value("t/"), ">", "0").WithRange("t/b"),
	} {
		answer, err := client.Txn(ctx).If(compare).Then(clientv3.OpGet("t/a")).Commit()
		said.Saw("compare", answer, err)
		if err != nil {
			return err
		}
	}
	inner := clientv3.OpTxn(
		[]clientv3.Cmp{clientv3.Compare(clientv3.Version("t/b"), "=", 0)},
		[]clientv3.Op{clientv3.OpPut("t/b", "2"), clientv3.OpGet("t/", clientv3.WithPrefix())},
		[]clientv3.Op{clientv3.OpDelete("t/b", clientv3.WithPrevKV())},
	)
	for range 2 {
		nested, err := client.Txn(ctx).Then(clientv3.OpPut("t/c", "3", clientv3.WithPrevKV()), inner).Commit()
		said.Saw("a transaction in another", nested, err)
		if err != nil {
			return err
		}
	}
	twice, err := client.Txn(ctx).Then(clientv3.OpPut("t/a", "1"), clientv3.OpPut("t/a", "2")).Commit()
	said.Saw("two puts of one key", twice, err)
	many := make([]clientv3.Op, 129)
	for n := range many {
		many[n] = clientv3.OpGet("t/a")
	}
	_, err = client.Txn(ctx).Then(many...).Commit()
	said.Saw("too many operations", nil, err)
	return nil
}

// next prints the next answer of a watch.
func next(ctx context.Context, what string, watch clientv3.WatchChan) error {
	select {
	case answer, open := <-watch:
		if !open {
			return fmt.Errorf("%s: the watch ended", what)
		}
		said.Saw(what, answer, answer.Err())
		return nil
	case <-ctx.Done():
		return fmt.Errorf("%s: %w", what, ctx.Err())
	}
}

func watches(ctx context.Context, client *clientv3.Client) error {
	first, err := client.Put(ctx, "w/a", "1")
	if err != nil {
		return err
	}
	from := clientv3.WithRev(first.Header.Revision)
	if _, err := client.Delete(ctx, "w/a"); err != nil {
		return err
	}
	if err := put(ctx, client, "w/b", "2"); err != nil {
		return err
	}
	for _, one := range []struct {
		name    string
		options []clientv3.OpOption
	}{
		{"history", []clientv3.OpOption{from, clientv3.WithPrefix(), clientv3.WithPrevKV()}},
		{"no puts", []clientv3.OpOption{from, clientv3.WithPrefix(), clientv3.WithFilterPut()}},
		{"no deletes", []clientv3.OpOption{from, clientv3.WithPrefix(), clientv3.WithFilterDelete()}},
		{"fragments", []clientv3.OpOption{from, clientv3.WithPrefix(), clientv3.WithFragment()}},
		{"created", []clientv3.OpOption{clientv3.WithPrefix(), clientv3.WithCreatedNotify()}},
	} {
		if err := next(ctx, one.name, client.Watch(ctx, "w/", one.options...)); err != nil {
			return err
		}
	}
	live := client.Watch(ctx, "w/live", clientv3.WithCreatedNotify(), clientv3.WithProgressNotify())
	if err := next(ctx, "live: created", live); err != nil {
		return err
	}
	last, err := client.Put(ctx, "w/live", "1")
	if err != nil {
		return err
	}
	if err := next(ctx, "live: event", live); err != nil {
		return err
	}
	if err := client.RequestProgress(ctx); err != nil {
		return err
	}
	if err := next(ctx, "live: progress", live); err != nil {
		return err
	}
	if _, err := client.Compact(ctx, last.Header.Revision); err != nil {
		return err
	}
	compacted := <-client.Watch(ctx, "w/a", from)
	if !errors.Is(compacted.Err(), rpctypes.ErrCompacted) {
		return fmt.Errorf("a watch of compacted history: %v", compacted.Err())
	}
	said.Saw("compacted", compacted.CompactRevision, nil)
	return nil
}

func leases(ctx context.Context, client *clientv3.Client) error {
	lease, err := client.Grant(ctx, 100)
	said.Saw("grant", lease, err)
	if err != nil {
		return err
	}
	if _, err := client.Put(ctx, "l/a", "1", clientv3.WithLease(lease.ID)); err != nil {
		return err
	}
	kept, err := client.Put(ctx, "l/a", "2", clientv3.WithIgnoreLease())
	said.Saw("put that keeps the lease", kept, err)
	once, err := client.KeepAliveOnce(ctx, lease.ID)
	said.Saw("keep alive once", once, err)
	renewals, err := client.KeepAlive(ctx, lease.ID)
	if err != nil {
		return err
	}
	said.Saw("keep alive", <-renewals, nil)
	left, err := client.TimeToLive(ctx, lease.ID, clientv3.WithAttachedKeys())
	if err != nil {
		return err
	}
	said.Saw("keys of a lease", left.Keys, nil)
	if left.TTL < 90 || left.GrantedTTL != 100 {
		return fmt.Errorf("time to live: %v", left)
	}
	all, err := client.Leases(ctx)
	said.Saw("leases", all, err)
	revoked, err := client.Revoke(ctx, lease.ID)
	said.Saw("revoke", revoked, err)
	again, err := client.Revoke(ctx, lease.ID)
	said.Saw("revoke again", again, err)
	_, err = client.KeepAliveOnce(ctx, lease.ID)
	said.Saw("keep alive what is gone", nil, err)
	gone, err := client.TimeToLive(ctx, lease.ID)
	said.Saw("time to live of what is gone", gone, err)
	found, err := client.Get(ctx, "l/a")
	said.Saw("its key", found, err)
	if err != nil {
		return err
	}
	// Without a keep-alive its key goes, too.
	short, err := client.Grant(ctx, 1)
	if err != nil {
		return err
	}
	watch := client.Watch(ctx, "l/short", clientv3.WithFilterPut(), clientv3.WithCreatedNotify())
	if err := next(ctx, "short: created", watch); err != nil {
		return err
	}
	if _, err := client.Put(ctx, "l/short", "1", clientv3.WithLease(short.ID)); err != nil {
		return err
	}
	return next(ctx, "short: ended", watch)
}
