package quorate;

import static io.etcd.jetcd.op.Cmp.Op.EQUAL;
import static io.etcd.jetcd.op.Cmp.Op.GREATER;
import static quorate.Checks.check;
import static quorate.Checks.refused;
import static quorate.Checks.same;
import static quorate.Checks.saw;

import io.etcd.jetcd.ByteSequence;
import io.etcd.jetcd.Client;
import io.etcd.jetcd.KV;
import io.etcd.jetcd.Watch;
import io.etcd.jetcd.kv.GetResponse;
import io.etcd.jetcd.op.Cmp;
import io.etcd.jetcd.op.CmpTarget;
import io.etcd.jetcd.op.Op;
import io.etcd.jetcd.options.CompactOption;
import io.etcd.jetcd.options.DeleteOption;
import io.etcd.jetcd.options.GetOption;
import io.etcd.jetcd.options.PutOption;
import io.etcd.jetcd.options.WatchOption;
import io.etcd.jetcd.watch.WatchEvent;
import java.nio.charset.StandardCharsets;
import java.util.List;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;

/** Uses all that jetcd offers, one feature a check. ../../../../../table.py calls it. */
public final class Features {
  private Features() {}

  static ByteSequence bytes(String text) {
    return ByteSequence.from(text, StandardCharsets.UTF_8);
  }

  static GetOption.Builder all() {
    return GetOption.builder().isPrefix(true);
  }

  public static void main(String[] endpoints) {
    try (Client client = Client.builder().endpoints(endpoints).build()) {
      check("kv", () -> keys(client.getKVClient()));
      check("ranges", () -> ranges(client.getKVClient()));
      check("txn", () -> transactions(client.getKVClient()));
      check("watch", () -> watches(client));
      check("lease", () -> Coordination.leases(client));
      check("lock", () -> Coordination.locks(client));
      check("election", () -> Coordination.elections(client));
      check("namespace", () -> namespaces(client, endpoints));
      check("members", () -> Operations.members(client.getClusterClient()));
      check("maintenance", () -> Operations.maintenance(client, endpoints));
      check("snapshot", () -> Operations.snapshots(client.getMaintenanceClient()));
      check("auth", () -> Operations.users(client, endpoints));
    }
    // Threads of the library must not keep the process alive.
    System.exit(0);
  }

  static void keys(KV kv) throws Exception {
    saw("put", kv.put(bytes("kv/a"), bytes("1")));
    PutOption previous = PutOption.builder().withPrevKV().build();
    saw("put with the previous pair", kv.put(bytes("kv/a"), bytes("2"), previous));
    GetResponse found = saw("get", kv.get(bytes("kv/a")));
    same(bytes("2"), found.getKvs().get(0).getValue());
    saw("an old revision", kv.get(bytes("kv/a"), GetOption.builder().withRevision(2).build()));
    GetOption future = GetOption.builder().withRevision(1_000_000).build();
    refused("a future revision", () -> kv.get(bytes("kv/a"), future));
    refused("no key", () -> kv.put(bytes(""), bytes("1")));
    PutOption orphan = PutOption.builder().withLeaseId(77).build();
    refused("an unknown lease", () -> kv.put(bytes("kv/a"), bytes("1"), orphan));
    saw("compact", kv.compact(3, CompactOption.builder().withCompactPhysical(true).build()));
    refused("compact again", () -> kv.compact(3));
    DeleteOption prefix = DeleteOption.builder().isPrefix(true).withPrevKV(true).build();
    saw("delete", kv.delete(bytes("kv/"), prefix));
  }

  static void ranges(KV kv) throws Exception {
    for (int n = 0; n < 5; n++) {
      Checks.wait(kv.put(bytes("r/" + n), bytes("" + (9 - n))));
    }
    long middle = Checks.wait(kv.get(bytes("r/2"))).getKvs().get(0).getModRevision();
    for (GetOption.Builder option :
        List.of(
            all(),
            all().withLimit(2),
            all().withKeysOnly(true),
            all().withCountOnly(true),
            all().withSerializable(true),
            all().withMinModRevision(middle),
            all().withMaxModRevision(middle),
            all().withMinCreateRevision(middle),
            all().withMaxCreateRevision(middle),
            GetOption.builder().withRange(bytes("r/3")))) {
      saw("range", kv.get(bytes("r/"), option.build()));
    }
    for (GetOption.SortTarget target : GetOption.SortTarget.values()) {
      for (GetOption.SortOrder order : GetOption.SortOrder.values()) {
        GetOption sorted = all().withSortField(target).withSortOrder(order).build();
        saw(order + " by " + target, kv.get(bytes("r/"), sorted));
      }
    }
  }

  static void transactions(KV kv) throws Exception {
    Checks.wait(kv.put(bytes("t/a"), bytes("1")));
    for (CmpTarget<?> target :
        List.of(
            CmpTarget.value(bytes("1")),
            CmpTarget.version(0),
            CmpTarget.createRevision(1),
            CmpTarget.modRevision(1))) {
      for (Cmp.Op compare : List.of(EQUAL, GREATER)) {
        Op put = Op.put(bytes("t/b"), bytes("2"), PutOption.builder().withPrevKV().build());
        Op get = Op.get(bytes("t/"), all().build());
        Op delete = Op.delete(bytes("t/b"), DeleteOption.builder().withPrevKV(true).build());
        Op inner = Op.txn(new Cmp[0], new Op[] {put, get}, new Op[0]);
        Cmp condition = new Cmp(bytes("t/a"), compare, target);
        var answer = kv.txn().If(condition).Then(inner).Else(delete, get).commit();
        saw(compare + " " + target.getTarget(), answer);
      }
    }
  }

  static void watches(Client client) throws Exception {
    KV kv = client.getKVClient();
    long first = Checks.wait(kv.put(bytes("w/a"), bytes("1"))).getHeader().getRevision();
    Checks.wait(kv.delete(bytes("w/a")));
    var events = new LinkedBlockingQueue<WatchEvent>();
    WatchOption option =
        WatchOption.builder().isPrefix(true).withRevision(first).withPrevKV(true).build();
    try (Watch.Watcher watcher =
        client
            .getWatchClient()
            .watch(bytes("w/"), option, answer -> events.addAll(answer.getEvents()))) {
      Checks.wait(kv.put(bytes("w/b"), bytes("2")));
      for (String wanted : List.of("PUT w/a 1", "DELETE w/a ", "PUT w/b 2")) {
        WatchEvent event = events.poll(Checks.PATIENCE, TimeUnit.SECONDS);
        var pair = event.getKeyValue();
        same(wanted, event.getEventType() + " " + pair.getKey() + " " + pair.getValue());
        saw("previous value", event.getPrevKV().getValue());
      }
    }
    // What was compacted cannot be watched.
    Checks.wait(kv.compact(Checks.wait(kv.get(bytes("w/b"))).getHeader().getRevision()));
    var errors = new LinkedBlockingQueue<Throwable>();
    try (Watch.Watcher watcher =
        client.getWatchClient().watch(bytes("w/"), option, answer -> {}, errors::add)) {
      saw("compacted", errors.poll(Checks.PATIENCE, TimeUnit.SECONDS));
    }
  }

  static void namespaces(Client client, String[] endpoints) throws Exception {
    try (Client inside =
        Client.builder().endpoints(endpoints).namespace(bytes("space/")).build()) {
      Checks.wait(inside.getKVClient().put(bytes("a"), bytes("1")));
      saw("inside", inside.getKVClient().get(bytes("a")));
    }
    saw("outside", client.getKVClient().get(bytes("space/a")));
  }
}
