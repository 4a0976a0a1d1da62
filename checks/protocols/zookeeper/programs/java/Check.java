import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.time.Duration;
import java.util.Objects;
import java.util.Random;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.Callable;
import java.util.concurrent.FutureTask;
import java.util.concurrent.TimeUnit;
import org.apache.zookeeper.ZooKeeper;

/** Assertions, waiting, and the Java side of the line protocol that harness.py describes. */
final class Check {
    /** The limit of every wait, in seconds. It only ends a check that has failed. */
    static final int TIMEOUT = 120;

    private static final BufferedReader INPUT = new BufferedReader(new InputStreamReader(System.in));

    interface Body {
        void run() throws Exception;
    }

    /** Runs a program's checks, and exits even if a library's threads remain. */
    static void program(Body body) {
        try {
            body.run();
        } catch (Throwable error) {
            fail("the remaining checks were not run", error);
        }
        System.out.println("done");
        Runtime.getRuntime().halt(0);
    }

    /** A check that later ones do not depend on. */
    static void check(String name, Body body) {
        try {
            step(name, body);
        } catch (Throwable error) {
            fail(name, error);
        }
    }

    /** A check that ends the program if it fails. */
    static void step(String name, Body body) throws Exception {
        body.run();
        System.out.println("ok " + name);
    }

    private static void fail(String name, Throwable error) {
        error.printStackTrace();
        System.out.println("FAIL " + name + ": " + error.toString().replace('\n', ' '));
    }

    static void note(String text) {
        System.out.println("note " + text);
    }

    /** Asks the harness for an action, and waits until it is done. */
    static void request(String action) throws IOException {
        System.out.println("request " + action);
        if (INPUT.readLine() == null) {
            Runtime.getRuntime().halt(1);
        }
    }

    /**
     * Replaces the leader during each `round`, but not during `afterRound`. A new leader restarts all session timeouts, so both then go
     * on without kills for long enough that a session which is no longer renewed expires.
     */
    static void killLeaders(int kills, Duration sessionTimeout, Body round, Body afterRound) throws Exception {
        Random random = new Random();
        for (int i = 0; i < kills; i++) {
            FutureTask<Void> work = spawn(round);
            // Varies the request that the kill interrupts.
            Thread.sleep(random.nextInt(200));
            request("replace-leader");
            join(work);
            afterRound.run();
        }
        note("the leader was killed " + kills + " times");
        for (long start = System.nanoTime(); System.nanoTime() - start < sessionTimeout.toNanos() * 3 / 2; ) {
            round.run();
            afterRound.run();
        }
    }

    static void require(boolean condition, String expectation) {
        if (!condition) {
            throw new AssertionError("expected " + expectation);
        }
    }

    static void equal(Object expected, Object actual) {
        require(Objects.equals(expected, actual), expected + ", got " + actual);
    }

    static void raises(Class<? extends Exception> expected, Body body) throws Exception {
        try {
            body.run();
        } catch (Exception error) {
            if (expected.isInstance(error)) {
                return;
            }
            throw error;
        }
        throw new AssertionError("expected " + expected.getSimpleName());
    }

    static void await(String what, Callable<Boolean> condition) throws Exception {
        long start = System.nanoTime();
        while (!condition.call()) {
            require(System.nanoTime() - start < TimeUnit.SECONDS.toNanos(TIMEOUT), what + " within " + TIMEOUT + " s");
            Thread.sleep(50);
        }
    }

    static <T> T next(BlockingQueue<T> queue) throws InterruptedException {
        T item = queue.poll(TIMEOUT, TimeUnit.SECONDS);
        require(item != null, "an event within " + TIMEOUT + " s");
        return item;
    }

    /** Runs the body on a thread of its own. `join` rethrows its failure. */
    static FutureTask<Void> spawn(Body body) {
        FutureTask<Void> task = new FutureTask<>(() -> {
            body.run();
            return null;
        });
        new Thread(task).start();
        return task;
    }

    static void join(FutureTask<Void> task) throws Exception {
        task.get(TIMEOUT, TimeUnit.SECONDS);
    }

    static ZooKeeper connected(ZooKeeper client) throws Exception {
        await("a connection", () -> client.getState().isConnected());
        return client;
    }

    /** Orders the client's next read after all completed writes, as requests execute in order. */
    static ZooKeeper synced(ZooKeeper client) {
        client.sync("/", (code, path, context) -> {}, null);
        return client;
    }
}
