import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static java.util.concurrent.TimeUnit.SECONDS;

import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.FutureTask;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.stream.Collectors;
import org.apache.curator.RetryPolicy;
import org.apache.curator.framework.CuratorFramework;
import org.apache.curator.framework.CuratorFrameworkFactory;
import org.apache.curator.framework.recipes.atomic.DistributedAtomicLong;
import org.apache.curator.framework.recipes.barriers.DistributedBarrier;
import org.apache.curator.framework.recipes.barriers.DistributedDoubleBarrier;
import org.apache.curator.framework.recipes.cache.ChildData;
import org.apache.curator.framework.recipes.cache.CuratorCache;
import org.apache.curator.framework.recipes.cache.CuratorCacheListener;
import org.apache.curator.framework.recipes.leader.LeaderLatch;
import org.apache.curator.framework.recipes.leader.LeaderSelector;
import org.apache.curator.framework.recipes.leader.LeaderSelectorListenerAdapter;
import org.apache.curator.framework.recipes.locks.InterProcessMutex;
import org.apache.curator.framework.recipes.locks.InterProcessReadWriteLock;
import org.apache.curator.framework.recipes.locks.InterProcessSemaphoreV2;
import org.apache.curator.framework.recipes.locks.Lease;
import org.apache.curator.framework.recipes.nodes.PersistentNode;
import org.apache.curator.framework.recipes.nodes.PersistentTtlNode;
import org.apache.curator.retry.RetryUntilElapsed;
import org.apache.zookeeper.CreateMode;

/** Apache Curator's recipes, with one client for each of three members. Argument: the connect string. */
public final class CuratorRecipes {
    private static final RetryPolicy RETRY = new RetryUntilElapsed(Check.TIMEOUT * 1000, 100);
    /** How long an acquisition that must fail is given to succeed, in milliseconds. */
    private static final int ATTEMPT = 200;

    private final List<CuratorFramework> clients = new ArrayList<>();
    private final CuratorFramework a;
    private final CuratorFramework b;
    private final CuratorFramework c;

    private CuratorRecipes(String[] connectStrings) throws Exception {
        for (String connectString : connectStrings) {
            CuratorFramework client = CuratorFrameworkFactory.newClient(connectString, 30_000, 30_000, RETRY);
            client.start();
            Check.require(client.blockUntilConnected(Check.TIMEOUT, SECONDS), "a connection");
            clients.add(client);
        }
        a = clients.get(0);
        b = clients.get(1);
        c = clients.get(2);
    }

    public static void main(String[] arguments) {
        Check.program(() -> {
            CuratorRecipes recipes = new CuratorRecipes(arguments[0].split(","));
            Check.check("InterProcessMutex", recipes::mutex);
            Check.check("InterProcessReadWriteLock", recipes::readWriteLock);
            Check.check("InterProcessSemaphoreV2", recipes::semaphore);
            Check.check("LeaderLatch", recipes::leaderLatch);
            Check.check("LeaderSelector", recipes::leaderSelector);
            Check.check("CuratorCache", recipes::cache);
            Check.check("DistributedAtomicLong", recipes::atomicLong);
            Check.check("DistributedBarrier", recipes::barrier);
            Check.check("DistributedDoubleBarrier", recipes::doubleBarrier);
            Check.check("PersistentNode", recipes::persistentNode);
            Check.check("PersistentTtlNode", recipes::persistentTtlNode);
            // Clients that know all members move; the first three can only wait for their member to return.
            CuratorRecipes moving = new CuratorRecipes(new String[] {arguments[0], arguments[0], arguments[0]});
            recipes.clients.addAll(moving.clients);
            Check.check("mutual exclusion, sessions and a cache while the leader is killed", recipes::failover);
            Check.check("empty containers and expired TTL nodes are removed", () -> {
                Check.await("the container's removal", () -> !exists(recipes.a, "/mutex"));
                Check.await("the TTL node's removal", () -> !exists(recipes.a, "/ttl"));
            });
        });
    }

    private static CuratorFramework synced(CuratorFramework client) throws Exception {
        Check.synced(client.getZookeeperClient().getZooKeeper());
        return client;
    }

    private static boolean exists(CuratorFramework client, String path) throws Exception {
        return synced(client).checkExists().forPath(path) != null;
    }

    private interface Work {
        void run(CuratorFramework client) throws Exception;
    }

    private List<FutureTask<Void>> onEachClient(Work work) {
        return clients.stream().map(client -> Check.spawn(() -> work.run(client))).collect(Collectors.toList());
    }

    private static void joinAll(List<FutureTask<Void>> tasks) throws Exception {
        for (FutureTask<Void> task : tasks) {
            Check.join(task);
        }
    }

    private void mutex() throws Exception {
        InterProcessMutex first = new InterProcessMutex(a, "/mutex");
        InterProcessMutex second = new InterProcessMutex(b, "/mutex");
        Check.require(first.acquire(Check.TIMEOUT, SECONDS), "a free lock");
        Check.require(!second.acquire(ATTEMPT, MILLISECONDS), "a held lock to be unavailable");
        FutureTask<Void> waiter = Check.spawn(() -> {
            second.acquire();
            second.release();
        });
        Check.await("a waiter", () -> first.getParticipantNodes().size() == 2);
        first.release();
        Check.join(waiter);
    }

    private void readWriteLock() throws Exception {
        InterProcessMutex first = new InterProcessReadWriteLock(a, "/rw").readLock();
        InterProcessMutex second = new InterProcessReadWriteLock(b, "/rw").readLock();
        InterProcessMutex writer = new InterProcessReadWriteLock(c, "/rw").writeLock();
        Check.require(first.acquire(Check.TIMEOUT, SECONDS) && second.acquire(Check.TIMEOUT, SECONDS), "two readers");
        first.release();
        Check.require(!writer.acquire(ATTEMPT, MILLISECONDS), "a reader to exclude the writer");
        second.release();
        Check.require(writer.acquire(Check.TIMEOUT, SECONDS), "a free lock");
        Check.require(!first.acquire(ATTEMPT, MILLISECONDS), "the writer to exclude readers");
        writer.release();
    }

    private void semaphore() throws Exception {
        Lease first = new InterProcessSemaphoreV2(a, "/semaphore", 2).acquire(Check.TIMEOUT, SECONDS);
        Lease second = new InterProcessSemaphoreV2(b, "/semaphore", 2).acquire(Check.TIMEOUT, SECONDS);
        Check.require(first != null && second != null, "two leases");
        InterProcessSemaphoreV2 third = new InterProcessSemaphoreV2(c, "/semaphore", 2);
        Check.equal(null, third.acquire(ATTEMPT, MILLISECONDS));
        first.close();
        Check.require(third.acquire(Check.TIMEOUT, SECONDS) != null, "the returned lease");
    }

    private void leaderLatch() throws Exception {
        List<LeaderLatch> latches = new ArrayList<>();
        for (CuratorFramework client : clients) {
            LeaderLatch latch = new LeaderLatch(client, "/latch");
            latch.start();
            latches.add(latch);
            Check.await("the participant's node", () -> latch.getOurPath() != null);
        }
        while (!latches.isEmpty()) {
            LeaderLatch oldest = latches.remove(0);
            Check.require(oldest.await(Check.TIMEOUT, SECONDS), "the oldest participant to lead");
            Check.require(latches.stream().noneMatch(LeaderLatch::hasLeadership), "one leader");
            oldest.close();
        }
    }

    private void leaderSelector() throws Exception {
        AtomicInteger leaders = new AtomicInteger();
        BlockingQueue<Integer> terms = new LinkedBlockingQueue<>();
        for (CuratorFramework client : clients) {
            new LeaderSelector(client, "/selector", new LeaderSelectorListenerAdapter() {
                @Override
                public void takeLeadership(CuratorFramework leader) throws Exception {
                    int concurrent = leaders.incrementAndGet();
                    leader.setData().forPath("/selector", new byte[0]);
                    leaders.decrementAndGet();
                    terms.add(concurrent);
                }
            }).start();
        }
        Check.equal(List.of(1, 1, 1), List.of(Check.next(terms), Check.next(terms), Check.next(terms)));
    }

    private void cache() throws Exception {
        BlockingQueue<String> events = new LinkedBlockingQueue<>();
        try (CuratorCache cache = CuratorCache.build(a, "/cache")) {
            a.create().forPath("/cache", "0".getBytes());
            cache.listenable().addListener(CuratorCacheListener.builder()
                    .forCreates(node -> events.add("created " + describe(node)))
                    .forChanges((old, node) -> events.add("changed " + describe(node)))
                    .forDeletes(node -> events.add("deleted " + describe(node)))
                    .forInitialized(() -> events.add("initialized"))
                    .build());
            cache.start();
            Check.equal(List.of("created /cache=0", "initialized"), List.of(Check.next(events), Check.next(events)));
            b.create().forPath("/cache/a", "1".getBytes());
            Check.equal("created /cache/a=1", Check.next(events));
            b.create().forPath("/cache/a/b", "2".getBytes());
            Check.equal("created /cache/a/b=2", Check.next(events));
            c.setData().forPath("/cache/a/b", "3".getBytes());
            Check.equal("changed /cache/a/b=3", Check.next(events));
            b.delete().forPath("/cache/a/b");
            Check.equal("deleted /cache/a/b=3", Check.next(events));
        }
    }

    private static String describe(ChildData node) {
        return node.getPath() + "=" + new String(node.getData());
    }

    private void atomicLong() throws Exception {
        List<Long> values = Collections.synchronizedList(new ArrayList<>());
        joinAll(onEachClient(client -> {
            DistributedAtomicLong counter = new DistributedAtomicLong(client, "/counter", RETRY);
            for (int i = 0; i < 10; i++) {
                values.add(counter.increment().postValue());
            }
        }));
        Check.equal(30L, values.stream().distinct().count());
        Check.equal(30L, new DistributedAtomicLong(synced(a), "/counter", RETRY).get().postValue());
    }

    private void barrier() throws Exception {
        DistributedBarrier barrier = new DistributedBarrier(a, "/barrier");
        barrier.setBarrier();
        DistributedBarrier other = new DistributedBarrier(synced(b), "/barrier");
        FutureTask<Void> waiter = Check.spawn(other::waitOnBarrier);
        Check.require(!new DistributedBarrier(synced(c), "/barrier").waitOnBarrier(ATTEMPT, MILLISECONDS), "the barrier to hold");
        Check.require(!waiter.isDone(), "the barrier to hold");
        barrier.removeBarrier();
        Check.join(waiter);
    }

    private void doubleBarrier() throws Exception {
        AtomicInteger arrived = new AtomicInteger();
        AtomicInteger finished = new AtomicInteger();
        CountDownLatch entered = new CountDownLatch(3);
        joinAll(onEachClient(client -> {
            DistributedDoubleBarrier barrier = new DistributedDoubleBarrier(client, "/double", 3);
            arrived.incrementAndGet();
            barrier.enter();
            Check.equal(3, arrived.get());
            // Curator's `enter` can miss its notification if the other clients are already leaving.
            entered.countDown();
            entered.await();
            finished.incrementAndGet();
            barrier.leave();
            Check.equal(3, finished.get());
        }));
    }

    private void persistentNode() throws Exception {
        try (PersistentNode node = new PersistentNode(a, CreateMode.EPHEMERAL, false, "/member", new byte[0])) {
            node.start();
            Check.require(node.waitForInitialCreate(Check.TIMEOUT, SECONDS), "the node");
            b.delete().forPath("/member");
            Check.await("the node to be created again", () -> exists(b, "/member"));
        }
        Check.require(!exists(b, "/member"), "the node to be deleted");
    }

    private void persistentTtlNode() throws Exception {
        try (PersistentTtlNode node = new PersistentTtlNode(a, "/ttl", 2000, new byte[0])) {
            node.start();
            Check.require(node.waitForInitialCreate(Check.TIMEOUT, SECONDS), "the node");
            Check.await("the child that keeps the node alive", () -> exists(b, "/ttl/" + PersistentTtlNode.DEFAULT_CHILD_NODE_NAME));
        }
    }

    private List<Long> sessions() throws Exception {
        List<Long> sessions = new ArrayList<>();
        for (CuratorFramework client : clients) {
            sessions.add(client.getZookeeperClient().getZooKeeper().getSessionId());
        }
        return sessions;
    }

    /** All clients increment a counter with unconditional writes, so only the lock and the order of reads protect it. */
    private void failover() throws Exception {
        List<Long> sessions = sessions();
        a.create().forPath("/total", "0".getBytes());
        CuratorCache cache = CuratorCache.build(a, "/total");
        cache.start();
        AtomicBoolean stop = new AtomicBoolean();
        AtomicInteger holders = new AtomicInteger();
        AtomicInteger total = new AtomicInteger();
        List<FutureTask<Void>> workers = onEachClient(client -> {
            InterProcessMutex lock = new InterProcessMutex(client, "/contended");
            while (!stop.get()) {
                Check.require(lock.acquire(Check.TIMEOUT, SECONDS), "the lock");
                Check.require(holders.incrementAndGet() == 1, "one holder");
                Check.equal(String.valueOf(total.get()), new String(client.getData().forPath("/total")));
                client.setData().forPath("/total", String.valueOf(total.incrementAndGet()).getBytes());
                holders.decrementAndGet();
                lock.release();
            }
        });
        try {
            for (int round = 0; round < 5; round++) {
                Check.request("replace-leader");
                int goal = total.get() + 2 * clients.size();
                Check.await("progress", () -> total.get() >= goal || workers.stream().anyMatch(FutureTask::isDone));
                joinAll(workers.stream().filter(FutureTask::isDone).collect(Collectors.toList()));
            }
        } finally {
            stop.set(true);
        }
        joinAll(workers);
        Check.equal(sessions, sessions());
        Check.await("the cache to catch up", () -> cache.get("/total").map(CuratorRecipes::describe).orElse("").equals("/total=" + total));
        Check.note(total + " critical sections across 5 kills of the leader");
    }
}
