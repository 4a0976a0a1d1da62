package quorate;

import static quorate.Checks.refused;
import static quorate.Checks.same;
import static quorate.Checks.saw;
import static quorate.Features.bytes;

import io.etcd.jetcd.ByteSequence;
import io.etcd.jetcd.Client;
import io.etcd.jetcd.Election;
import io.etcd.jetcd.Lease;
import io.etcd.jetcd.election.LeaderKey;
import io.etcd.jetcd.election.LeaderResponse;
import io.etcd.jetcd.lease.LeaseKeepAliveResponse;
import io.etcd.jetcd.options.LeaseOption;
import io.etcd.jetcd.options.PutOption;
import io.etcd.jetcd.support.Observers;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;

/** Leases, locks, elections. */
final class Coordination {
  private Coordination() {}

  static long lease(Client client) throws Exception {
    return Checks.wait(client.getLeaseClient().grant(100)).getID();
  }

  static void leases(Client client) throws Exception {
    Lease leases = client.getLeaseClient();
    long lease = lease(client);
    PutOption leased = PutOption.builder().withLeaseId(lease).build();
    Checks.wait(client.getKVClient().put(bytes("l/a"), bytes("1"), leased));
    same(100L, Checks.wait(leases.keepAliveOnce(lease)).getTTL());
    var renewals = new LinkedBlockingQueue<LeaseKeepAliveResponse>();
    try (var keeper = leases.keepAlive(lease, Observers.observer(renewals::add))) {
      same(100L, renewals.poll(Checks.PATIENCE, TimeUnit.SECONDS).getTTL());
    }
    var left = Checks.wait(leases.timeToLive(lease, LeaseOption.builder().withAttachedKeys().build()));
    same("[l/a]", left.getKeys().toString());
    saw("revoke", leases.revoke(lease));
    refused("revoke again", () -> leases.revoke(lease));
    refused("keep alive what is gone", () -> leases.keepAliveOnce(lease));
    saw("its key", client.getKVClient().get(bytes("l/a")));
  }

  static void locks(Client client) throws Exception {
    var locks = client.getLockClient();
    ByteSequence first = Checks.wait(locks.lock(bytes("lock"), lease(client))).getKey();
    var second = locks.lock(bytes("lock"), lease(client));
    same(false, second.isDone());
    Checks.wait(locks.unlock(first));
    Checks.wait(locks.unlock(Checks.wait(second).getKey()));
  }

  static void elections(Client client) throws Exception {
    Election elections = client.getElectionClient();
    ByteSequence name = bytes("election");
    refused("nobody leads", () -> elections.leader(name));
    var leaders = new LinkedBlockingQueue<LeaderResponse>();
    elections.observe(
        name,
        new Election.Listener() {
          @Override
          public void onNext(LeaderResponse leader) {
            leaders.add(leader);
          }

          @Override
          public void onError(Throwable error) {}

          @Override
          public void onCompleted() {}
        });
    LeaderKey first = Checks.wait(elections.campaign(name, lease(client), bytes("first"))).getLeader();
    sees(leaders, "first");
    saw("proclaim", elections.proclaim(first, bytes("still first")));
    sees(leaders, "still first");
    var second = elections.campaign(name, lease(client), bytes("second"));
    saw("resign", elections.resign(first));
    LeaderKey next = Checks.wait(second).getLeader();
    sees(leaders, "second");
    refused("proclaim without the lead", () -> elections.proclaim(first, bytes("first")));
    saw("resign", elections.resign(next));
  }

  private static void sees(LinkedBlockingQueue<LeaderResponse> leaders, String wanted) throws Exception {
    LeaderResponse leader = leaders.poll(Checks.PATIENCE, TimeUnit.SECONDS);
    same(bytes(wanted), leader.getKv().getValue());
  }
}
