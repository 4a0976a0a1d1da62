// What operators do: members, maintenance, snapshots, users and roles.

package main

import (
	"context"
	"errors"
	"fmt"
	"io"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"quorate-interop-go/said"
)

func members(ctx context.Context, client *clientv3.Client) error {
	listed, err := client.MemberList(ctx)
	if err != nil {
		return err
	}
	if err := want("members", 3, len(listed.Members)); err != nil {
		return err
	}
	if err := client.Sync(ctx); err != nil {
		return err
	}
	if err := want("endpoints", 3, len(client.Endpoints())); err != nil {
		return err
	}
	// Nobody listens there: the member is never started.
	urls := []string{"http://127.0.0.1:1"}
	added, err := client.MemberAddAsLearner(ctx, urls)
	if err != nil {
		return err
	}
	said.Saw("add a learner", added.Member, nil)
	id := added.Member.ID
	_, err = client.MemberPromote(ctx, id)
	said.Saw("promote it", nil, err)
	_, err = client.MemberAdd(ctx, listed.Members[0].PeerURLs)
	said.Saw("add one that is there", nil, err)
	_, err = client.MemberUpdate(ctx, id, []string{"http://127.0.0.1:2"})
	said.Saw("update it", nil, err)
	_, err = client.MemberRemove(ctx, id)
	said.Saw("remove it", nil, err)
	if err != nil {
		return err
	}
	_, err = client.MemberRemove(ctx, id)
	said.Saw("remove it again", nil, err)
	return nil
}

func maintenance(ctx context.Context, client *clientv3.Client) error {
	var leader string
	var other uint64
	for _, endpoint := range client.Endpoints() {
		status, err := client.Status(ctx, endpoint)
		if err != nil {
			return err
		}
		said.Saw("status", []any{status.Version, status.StorageVersion, status.IsLearner, status.Errors}, nil)
		if status.Leader == status.Header.MemberId {
			leader = endpoint
		} else {
			other = status.Header.MemberId
		}
		if status.DbSize <= 0 || status.DbSizeInUse <= 0 || status.RaftIndex < status.RaftAppliedIndex {
			return fmt.Errorf("status: %v", status)
		}
		if _, err := client.HashKV(ctx, endpoint, 0); err != nil {
			return err
		}
		if _, err := client.Defragment(ctx, endpoint); err != nil {
			return err
		}
	}
	alarms, err := client.AlarmList(ctx)
	said.Saw("alarms", alarms, err)
	disarmed, err := client.AlarmDisarm(ctx, &clientv3.AlarmMember{})
	said.Saw("disarm", disarmed, err)
	direct, err := connect([]string{leader}, "", "")
	if err != nil {
		return err
	}
	defer direct.Close()
	_, err = direct.MoveLeader(ctx, other)
	said.Saw("move the leader", nil, err)
	if err != nil {
		return err
	}
	_, err = direct.MoveLeader(ctx, other)
	said.Saw("ask another to move the leader", nil, err)
	return nil
}

func snapshots(ctx context.Context, client *clientv3.Client) error {
	snapshot, err := client.SnapshotWithVersion(ctx)
	if err != nil {
		return err
	}
	defer snapshot.Snapshot.Close()
	said.Saw("version", snapshot.Version, nil)
	size, err := io.Copy(io.Discard, snapshot.Snapshot)
	if err != nil {
		return err
	}
	// Pages of the file, and a checksum behind them.
	return want("bytes beyond whole pages", int64(32), size%512)
}

func users(ctx context.Context, client *clientv3.Client) error {
	status, err := client.AuthStatus(ctx)
	said.Saw("status", status, err)
	_, err = client.AuthEnable(ctx)
	said.Saw("enable without root", nil, err)
	for _, step := range []struct {
		name string
		run  func() (any, error)
	}{
		{"add a role", func() (any, error) { return client.RoleAdd(ctx, "jobs") }},
		{"add it again", func() (any, error) { return client.RoleAdd(ctx, "jobs") }},
		{"grant a permission", func() (any, error) {
			all := clientv3.PermissionType(clientv3.PermReadWrite)
			return client.RoleGrantPermission(ctx, "jobs", "jobs/", clientv3.GetPrefixRangeEnd("jobs/"), all)
		}},
		{"grant another", func() (any, error) {
			return client.RoleGrantPermission(ctx, "jobs", "one", "", clientv3.PermissionType(clientv3.PermRead))
		}},
		{"revoke it", func() (any, error) { return client.RoleRevokePermission(ctx, "jobs", "one", "") }},
		{"revoke it again", func() (any, error) { return client.RoleRevokePermission(ctx, "jobs", "one", "") }},
		{"get the role", func() (any, error) { return client.RoleGet(ctx, "jobs") }},
		{"list roles", func() (any, error) { return client.RoleList(ctx) }},
		{"add a user", func() (any, error) { return client.UserAdd(ctx, "alice", "alice's") }},
		{"add one without a password", func() (any, error) {
			return client.UserAddWithOptions(ctx, "carol", "", &clientv3.UserAddOptions{NoPassword: true})
		}},
		{"grant a role", func() (any, error) { return client.UserGrantRole(ctx, "alice", "jobs") }},
		{"grant an unknown role", func() (any, error) { return client.UserGrantRole(ctx, "alice", "none") }},
		{"get the user", func() (any, error) { return client.UserGet(ctx, "alice") }},
		{"change a password", func() (any, error) { return client.UserChangePassword(ctx, "alice", "new") }},
		{"list users", func() (any, error) { return client.UserList(ctx) }},
		{"delete a user", func() (any, error) { return client.UserDelete(ctx, "carol") }},
		{"add root", func() (any, error) { return client.UserAdd(ctx, "root", "root's") }},
		{"make it root", func() (any, error) { return client.UserGrantRole(ctx, "root", "root") }},
		{"enable", func() (any, error) { return client.AuthEnable(ctx) }},
		{"get as nobody", func() (any, error) { return client.Get(ctx, "jobs/a") }},
	} {
		answer, err := step.run()
		said.Saw(step.name, answer, err)
	}
	root, err := connect(client.Endpoints(), "root", "root's")
	if err != nil {
		return err
	}
	defer root.Close()
	alice, err := connect(client.Endpoints(), "alice", "new")
	if err != nil {
		return err
	}
	defer alice.Close()
	if err := put(ctx, alice, "jobs/a", "1"); err != nil {
		return err
	}
	if err := put(ctx, alice, "other", "1"); !errors.Is(err, rpctypes.ErrPermissionDenied) {
		return fmt.Errorf("a key of others: %v", err)
	}
	if _, err := root.RoleDelete(ctx, "jobs"); err != nil {
		return err
	}
	if _, err := alice.Get(ctx, "jobs/a"); !errors.Is(err, rpctypes.ErrPermissionDenied) {
		return fmt.Errorf("a role that is gone: %v", err)
	}
	_, err = root.AuthDisable(ctx)
	return err
}
