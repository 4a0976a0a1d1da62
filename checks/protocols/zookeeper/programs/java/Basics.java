import static org.apache.zookeeper.CreateMode.EPHEMERAL;
import static org.apache.zookeeper.CreateMode.PERSISTENT;
import static org.apache.zookeeper.CreateMode.PERSISTENT_SEQUENTIAL;
import static org.apache.zookeeper.ZooDefs.Ids.CREATOR_ALL_ACL;
import static org.apache.zookeeper.ZooDefs.Ids.OPEN_ACL_UNSAFE;

import java.util.List;
import java.util.Set;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.LinkedBlockingQueue;
import org.apache.zookeeper.KeeperException;
import org.apache.zookeeper.Op;
import org.apache.zookeeper.OpResult;
import org.apache.zookeeper.Watcher;
import org.apache.zookeeper.ZooKeeper;
import org.apache.zookeeper.data.Stat;

/** The Java client's operations, watches and sessions, using only the API of 3.4. Argument: the connect string. */
public final class Basics {
    private static final int SESSION_TIMEOUT = 30_000;

    public static void main(String[] arguments) {
        Check.program(() -> {
            String[] members = arguments[0].split(",");
            ZooKeeper first = connect(members[1]);
            ZooKeeper second = connect(members[2]);
            Check.check("nodes and their stats", () -> nodes(first));
            Check.check("multi", () -> multi(first));
            Check.check("pipelined requests execute in order", () -> pipeline(first));
            Check.check("digest ACL", () -> acl(first, second));
            Check.check("closing a session deletes its nodes", () -> close(connect(members[0]), second));
            Check.check("a wrong session password is reported as expiry", () -> wrongPassword(members[0], first));
            Check.check("a session moves with its nodes, watches and credentials", () -> move(members));
        });
    }

    private static ZooKeeper connect(String address) throws Exception {
        return Check.connected(new ZooKeeper(address, SESSION_TIMEOUT, event -> {}));
    }

    private static Watcher recorder(BlockingQueue<String> events) {
        return event -> {
            if (event.getPath() != null) {
                events.add(event.getType() + " " + event.getPath());
            }
        };
    }

    private static void nodes(ZooKeeper client) throws Exception {
        client.create("/nodes", null, OPEN_ACL_UNSAFE, PERSISTENT);
        Check.equal(null, client.getData("/nodes", false, null));
        Check.equal("/nodes/n0000000000", client.create("/nodes/n", new byte[0], OPEN_ACL_UNSAFE, PERSISTENT_SEQUENTIAL));
        client.setData("/nodes", new byte[1_000_000], 0);
        Check.raises(KeeperException.BadVersionException.class, () -> client.setData("/nodes", null, 0));
        Check.raises(KeeperException.NotEmptyException.class, () -> client.delete("/nodes", -1));
        Stat stat = new Stat();
        Check.equal(1_000_000, client.getData("/nodes", false, stat).length);
        Check.equal(List.of(1, 1, 1), List.of(stat.getVersion(), stat.getCversion(), stat.getNumChildren()));
        Check.require(stat.getCzxid() < stat.getPzxid() && stat.getPzxid() < stat.getMzxid(), "zxids in the order of the writes");
    }

    private static void multi(ZooKeeper client) throws Exception {
        Op create = Op.create("/multi", null, OPEN_ACL_UNSAFE, PERSISTENT);
        Op set = Op.setData("/multi", null, 0);
        Check.raises(KeeperException.BadVersionException.class, () -> client.multi(List.of(create, Op.check("/multi", 1), set)));
        Check.equal(null, client.exists("/multi", false));
        List<OpResult> results = client.multi(List.of(create, set, Op.check("/multi", 1)));
        Stat stat = ((OpResult.SetDataResult) results.get(1)).getStat();
        Check.equal(stat.getCzxid(), stat.getMzxid());
    }

    private static void pipeline(ZooKeeper client) throws Exception {
        BlockingQueue<String> replies = new LinkedBlockingQueue<>();
        client.create("/pipeline", null, OPEN_ACL_UNSAFE, PERSISTENT);
        for (int i = 0; i < 200; i++) {
            client.setData("/pipeline", null, i, (code, path, context, stat) -> replies.add("set " + code), null);
            if (i % 5 == 0) {
                client.exists("/pipeline", false, (code, path, context, stat) -> replies.add("version " + stat.getVersion()), null);
            }
        }
        for (int i = 0; i < 200; i++) {
            Check.equal("set 0", Check.next(replies));
            if (i % 5 == 0) {
                Check.equal("version " + (i + 1), Check.next(replies));
            }
        }
    }

    private static void acl(ZooKeeper owner, ZooKeeper other) throws Exception {
        owner.addAuthInfo("digest", "alice:secret".getBytes());
        owner.create("/acl", "text".getBytes(), CREATOR_ALL_ACL, PERSISTENT);
        Check.raises(KeeperException.NoAuthException.class, () -> Check.synced(other).getData("/acl", false, null));
        other.addAuthInfo("digest", "alice:secret".getBytes());
        Check.equal("text", new String(other.getData("/acl", false, null)));
    }

    private static void close(ZooKeeper owner, ZooKeeper observer) throws Exception {
        BlockingQueue<String> events = new LinkedBlockingQueue<>();
        owner.create("/closed", null, OPEN_ACL_UNSAFE, EPHEMERAL);
        Check.equal(owner.getSessionId(), Check.synced(observer).exists("/closed", recorder(events)).getEphemeralOwner());
        owner.close();
        Check.equal("NodeDeleted /closed", Check.next(events));
    }

    private static void wrongPassword(String address, ZooKeeper owner) throws Exception {
        BlockingQueue<Watcher.Event.KeeperState> states = new LinkedBlockingQueue<>();
        new ZooKeeper(address, SESSION_TIMEOUT, event -> states.add(event.getState()), owner.getSessionId(), new byte[16]);
        Check.equal(Watcher.Event.KeeperState.Expired, Check.next(states));
        Check.require(owner.exists("/", false) != null, "the session to survive");
    }

    /** The client knows two members, of which only the first runs when it connects. That one is then killed. */
    private static void move(String[] members) throws Exception {
        Check.request("kill " + members[1]);
        ZooKeeper client = connect(members[0] + "," + members[1]);
        long session = client.getSessionId();
        client.addAuthInfo("digest", "bob:secret".getBytes());
        client.create("/owned", "text".getBytes(), CREATOR_ALL_ACL, EPHEMERAL);
        BlockingQueue<String> events = new LinkedBlockingQueue<>();
        Watcher watcher = recorder(events);
        for (String path : List.of("/changed", "/parent", "/unchanged")) {
            client.create(path, null, OPEN_ACL_UNSAFE, PERSISTENT);
        }
        client.getData("/changed", watcher, null);
        client.getData("/unchanged", watcher, null);
        client.getChildren("/parent", watcher);
        client.exists("/parent/child", watcher);

        Check.request("start " + members[1]);
        ZooKeeper writer = connect(members[2]);
        Check.request("kill " + members[0]);
        Check.await("a write", () -> succeeds(() -> writer.setData("/changed", null, -1)));
        Check.await("a write", () -> succeeds(() -> {
            if (Check.synced(writer).exists("/parent/child", false) == null) {
                writer.create("/parent/child", null, OPEN_ACL_UNSAFE, PERSISTENT);
            }
        }));
        Check.equal(
                Set.of("NodeDataChanged /changed", "NodeChildrenChanged /parent", "NodeCreated /parent/child"),
                Set.of(Check.next(events), Check.next(events), Check.next(events)));
        writer.delete("/unchanged", -1);
        Check.equal("NodeDeleted /unchanged", Check.next(events));
        Stat stat = new Stat();
        Check.equal("text", new String(client.getData("/owned", false, stat)));
        Check.equal(List.of(session, session), List.of(client.getSessionId(), stat.getEphemeralOwner()));
    }

    /** ZooKeeper closes all client connections during an election. */
    private static boolean succeeds(Check.Body body) throws Exception {
        try {
            body.run();
            return true;
        } catch (KeeperException.ConnectionLossException lost) {
            return false;
        }
    }
}
