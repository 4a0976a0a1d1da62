// The NodeHost, its configuration and its groups. The timings, pre-vote and quorum check are Quorate's defaults;
// everything else is dragonboat's default unless a comment gives a reason.

package main

import (
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"strings"
	"sync"
	"time"

	"github.com/lni/dragonboat/v4"
	"github.com/lni/dragonboat/v4/client"
	"github.com/lni/dragonboat/v4/config"
	"github.com/lni/dragonboat/v4/logger"
	"github.com/lni/dragonboat/v4/statemachine"
)

const (
	// Quorate's default request timeout.
	requestTimeout = 7 * time.Second
	// Dragonboat drops a proposal at once if the group has no leader.
	retryInterval = 200 * time.Millisecond
)

var command = []byte("0123456789abcdef")

type options struct {
	id, groups     uint64
	dir, peers     string
	quiesce, tuned bool
}

type host struct {
	options
	nodes   *dragonboat.NodeHost
	members map[uint64]dragonboat.Target
	load    load
}

func start(o options) (*host, error) {
	for _, name := range []string{"config", "dragonboat", "logdb", "pebblekv", "raft", "rsm", "transport"} {
		logger.GetLogger(name).SetLevel(logger.ERROR)
	}
	members := map[uint64]dragonboat.Target{}
	for i, address := range strings.Split(o.peers, ",") {
		members[uint64(i+1)] = address
	}
	expert := config.GetDefaultExpertConfig()
	if o.tuned {
		// The defaults spread the groups over 16 logs and workers, which suits a large server. With few cores,
		// one of each puts more writes into every sync.
		expert.LogDB.Shards = 1
		expert.Engine.ExecShards = 1
		expert.Engine.CommitShards = 1
		expert.Engine.ApplyShards = 1
	}
	nodes, err := dragonboat.NewNodeHost(config.NodeHostConfig{
		NodeHostDir:    o.dir,
		RaftAddress:    members[o.id],
		RTTMillisecond: 100,
		Expert:         expert,
	})
	return &host{options: o, nodes: nodes, members: members}, err
}

// create starts this host's replica of every group.
func (h *host) create() error {
	open := func(_, _ uint64) statemachine.IStateMachine { return &counter{} }
	for group := uint64(1); group <= h.groups; group++ {
		err := h.nodes.StartReplica(h.members, false, open, config.Config{
			ShardID:      group,
			ReplicaID:    h.id,
			HeartbeatRTT: 1,
			ElectionRTT:  10,
			CheckQuorum:  true,
			PreVote:      true,
			Quiesce:      h.quiesce,
			// Rare enough to cost no more than Quorate's checkpoints.
			SnapshotEntries:    1_000_000,
			CompactionOverhead: 50_000,
		})
		if err != nil {
			return fmt.Errorf("group %d: %w", group, err)
		}
	}
	return nil
}

// write proposes the command through the asynchronous API and waits until it is applied on this host.
func (h *host) write(session *client.Session) error {
	request, err := h.nodes.Propose(session, command, requestTimeout)
	if err != nil {
		return err
	}
	result := <-request.ResultC()
	request.Release()
	if !result.Completed() {
		return fmt.Errorf("not completed: timeout %t, dropped %t", result.Timeout(), result.Dropped())
	}
	return nil
}

// touch writes to each group of a share until it succeeds. The harness limits the time.
func (h *host) touch(share, shares uint64) {
	var writers sync.WaitGroup
	for group := share + 1; group <= h.groups; group += shares {
		writers.Go(func() {
			for h.write(h.nodes.GetNoOPSession(group)) != nil {
				time.Sleep(retryInterval)
			}
		})
	}
	writers.Wait()
}

// led returns the groups that this host leads.
func (h *host) led() []uint64 {
	var led []uint64
	for group := uint64(1); group <= h.groups; group++ {
		if leader, _, known, err := h.nodes.GetLeaderID(group); err == nil && known && leader == h.id {
			led = append(led, group)
		}
	}
	return led
}

// balance asks for the transfers that spread the leaders evenly, which dragonboat leaves to the application.
func (h *host) balance() error {
	for _, group := range h.led() {
		if target := group%uint64(len(h.members)) + 1; target != h.id {
			// Busy means that the previous request is still queued.
			if err := h.nodes.RequestLeaderTransfer(group, target); err != nil && !dragonboat.IsTempError(err) {
				return err
			}
		}
	}
	return nil
}

// applied returns the number of commands in all groups, by linearizable reads on this host.
func (h *host) applied() (uint64, error) {
	var sum uint64
	for group := uint64(1); group <= h.groups; group++ {
		count, err := h.read(group)
		for dragonboat.IsTempError(err) {
			time.Sleep(retryInterval)
			count, err = h.read(group)
		}
		if err != nil {
			return 0, fmt.Errorf("group %d: %w", group, err)
		}
		sum += count.(uint64)
	}
	return sum, nil
}

func (h *host) read(group uint64) (any, error) {
	ctx, cancel := context.WithTimeout(context.Background(), requestTimeout)
	defer cancel()
	return h.nodes.SyncRead(ctx, group, nil)
}

// counter counts its commands.
type counter struct{ count uint64 }

func (c *counter) Update(statemachine.Entry) (statemachine.Result, error) {
	c.count++
	return statemachine.Result{Value: c.count}, nil
}

func (c *counter) Lookup(any) (any, error) { return c.count, nil }

func (c *counter) SaveSnapshot(w io.Writer, _ statemachine.ISnapshotFileCollection, _ <-chan struct{}) error {
	return binary.Write(w, binary.LittleEndian, c.count)
}

func (c *counter) RecoverFromSnapshot(r io.Reader, _ []statemachine.SnapshotFile, _ <-chan struct{}) error {
	return binary.Read(r, binary.LittleEndian, &c.count)
}

func (c *counter) Close() error { return nil }
