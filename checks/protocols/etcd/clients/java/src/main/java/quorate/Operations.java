package quorate;

import static quorate.Checks.refused;
import static quorate.Checks.same;
import static quorate.Checks.saw;
import static quorate.Features.bytes;

import io.etcd.jetcd.Auth;
import io.etcd.jetcd.Client;
import io.etcd.jetcd.Cluster;
import io.etcd.jetcd.Maintenance;
import io.etcd.jetcd.auth.Permission;
import java.io.OutputStream;
import java.net.URI;
import java.util.List;

/** Members, maintenance, users and roles. */
final class Operations {
  private Operations() {}

  static void members(Cluster cluster) throws Exception {
    same(3, Checks.wait(cluster.listMember()).getMembers().size());
    var urls = List.of(URI.create("http://127.0.0.1:1"));
    var added = Checks.wait(cluster.addMember(urls, true)).getMember();
    same(true, added.isLearner());
    refused("promote", () -> cluster.promoteMember(added.getId()));
    var others = List.of(URI.create("http://127.0.0.1:2"));
    same(4, Checks.wait(cluster.updateMember(added.getId(), others)).getMembers().size());
    same(3, Checks.wait(cluster.removeMember(added.getId())).getMembers().size());
    refused("remove again", () -> cluster.removeMember(added.getId()));
  }

  static void maintenance(Client client, String[] endpoints) throws Exception {
    Maintenance maintenance = client.getMaintenanceClient();
    for (String endpoint : endpoints) {
      var status = Checks.wait(maintenance.statusMember(endpoint));
      saw("version", status.getVersion());
      same(true, status.getDbSize() > 0 && status.getLeader() != 0);
      Checks.wait(maintenance.hashKV(endpoint, 0));
      saw("defragment", maintenance.defragmentMember(endpoint));
    }
    saw("alarms", maintenance.listAlarms());
  }

  static void snapshots(Maintenance maintenance) throws Exception {
    // Pages of the file, and a checksum behind them.
    same(32L, Checks.wait(maintenance.snapshot(OutputStream.nullOutputStream())) % 512);
  }

  static void users(Client client, String[] endpoints) throws Exception {
    Auth auth = client.getAuthClient();
    saw("add a role", auth.roleAdd(bytes("jobs")));
    refused("add it again", () -> auth.roleAdd(bytes("jobs")));
    var all = Permission.Type.READWRITE;
    saw("grant", auth.roleGrantPermission(bytes("jobs"), bytes("jobs/"), bytes("jobs0"), all));
    saw("role", auth.roleGet(bytes("jobs")));
    saw("roles", auth.roleList());
    for (String name : List.of("alice", "root")) {
      saw("add a user", auth.userAdd(bytes(name), bytes("old")));
      saw("change a password", auth.userChangePassword(bytes(name), bytes(name)));
    }
    saw("grant a role", auth.userGrantRole(bytes("alice"), bytes("jobs")));
    saw("make it root", auth.userGrantRole(bytes("root"), bytes("root")));
    saw("user", auth.userGet(bytes("alice")));
    saw("users", auth.userList());
    saw("enable", auth.authEnable());
    refused("nobody", () -> client.getKVClient().get(bytes("jobs/a")));
    try (Client alice = connect(endpoints, "alice");
        Client root = connect(endpoints, "root")) {
      saw("put", alice.getKVClient().put(bytes("jobs/a"), bytes("1")));
      refused("a key of others", () -> alice.getKVClient().put(bytes("other"), bytes("1")));
      saw("delete a user", root.getAuthClient().userDelete(bytes("alice")));
      saw("delete a role", root.getAuthClient().roleDelete(bytes("jobs")));
      saw("disable", root.getAuthClient().authDisable());
    }
  }

  private static Client connect(String[] endpoints, String user) {
    return Client.builder().endpoints(endpoints).user(bytes(user)).password(bytes(user)).build();
  }
}
