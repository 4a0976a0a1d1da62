import java.time.Duration;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.TreeMap;
import java.util.TreeSet;
import java.util.concurrent.Callable;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.FutureTask;
import java.util.stream.Collectors;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.AlterConfigOp;
import org.apache.kafka.clients.admin.ConfigEntry;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.clients.producer.RecordMetadata;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.errors.RetriableException;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;
import org.apache.zookeeper.KeeperException;
import org.apache.zookeeper.ZooKeeper;
import org.apache.zookeeper.data.Stat;

/**
 * Produces to three Kafka brokers throughout a scenario, and then consumes every acknowledged record.
 *
 * <p>Arguments: the connect string, the brokers' addresses, their session timeout in seconds, the scenario (failover or migration),
 * and the number of times to kill the leader.
 */
public final class KafkaScenario {
    private static final String TOPIC = "records";
    private static final int PARTITIONS = 3;

    private final String bootstrap;
    private final Duration sessionTimeout;
    private final ZooKeeper observer;
    private final Admin admin;
    private final Set<String> topics = new TreeSet<>();
    /** The value at each acknowledged partition and offset. */
    private final Map<String, String> acknowledged = new ConcurrentHashMap<>();
    /** The session of each running broker when it started. */
    private final Map<Integer, Long> sessions = new TreeMap<>();
    private FutureTask<Void> producer;
    private volatile boolean stopping;
    private int created;

    private KafkaScenario(String[] arguments) throws Exception {
        bootstrap = arguments[1];
        sessionTimeout = Duration.ofSeconds(Integer.parseInt(arguments[2]));
        observer = Check.connected(new ZooKeeper(arguments[0], 40_000, event -> {}));
        Check.await("three brokers", () -> owner("/brokers/ids") != null && registrations().size() == 3 && owner("/controller") != null);
        sessions.putAll(registrations());
        admin = Admin.create(Map.of("bootstrap.servers", bootstrap));
    }

    public static void main(String[] arguments) {
        Check.program(() -> new KafkaScenario(arguments).run(arguments[3].equals("migration"), Integer.parseInt(arguments[4])));
    }

    private void run(boolean migration, int kills) throws Exception {
        Check.step("create topics and produce", () -> {
            createTopic(TOPIC);
            createTopic("topic" + ++created);
            producer = Check.spawn(this::produce);
            progress();
        });
        if (migration) {
            Check.step("the brokers continue on the new servers, and the tree is unchanged", () -> {
                changeMetadata();
                Map<String, String> before = tree("/");
                Check.request("migrate");
                Map<String, String> after = tree("/");
                // Partition states may change at any time, and with them the notifications about them.
                before.keySet().removeIf(path -> path.endsWith("/state") || path.startsWith("/isr_change_notification"));
                before.forEach((path, node) -> Check.equal(path + node, path + after.get(path)));
                Check.note(before.size() + " nodes have the same data, stat and ACL");
                changeMetadata();
            });
        }
        Check.step("topics and settings change while the leader is killed; no session is lost", () -> {
            long controller = owner("/controller");
            // Topics are created between kills. If a controller loses its connection while it creates a partition's state, it repeats
            // the request, treats NodeExists as an error, and leaves the partition without a leader. That happens on ZooKeeper too.
            Check.killLeaders(kills, sessionTimeout, () -> {
                FutureTask<Void> deletion = Check.spawn(this::deleteTopic);
                changeSetting();
                Check.join(deletion);
                progress();
            }, () -> {
                createTopic("topic" + ++created);
                Check.equal(sessions, registrations());
            });
            Check.equal(controller, owner("/controller"));
        });
        Check.step("controller failover while the leader is killed", this::replaceController);
        Check.step("the brokers' topics match the tree", () -> {
            changeMetadata();
            Check.await("the topics in the tree", () -> topics.equals(new TreeSet<>(children("/brokers/topics"))));
            Check.await("the brokers' topics", () -> topics.equals(admin.listTopics().names().get()));
        });
        Check.step("every acknowledged record is consumed once", () -> {
            stopping = true;
            Check.join(producer);
            consume();
            Check.note(acknowledged.size() + " records were acknowledged and consumed");
        });
        Check.step("no running broker has lost its session", () -> Check.equal(sessions, registrations()));
    }

    /** Repeats a read of the tree until it completes without a connection loss. */
    private <T> T read(Callable<T> read) throws Exception {
        List<T> result = new ArrayList<>();
        Check.await("a connection", () -> {
            try {
                Check.synced(observer);
                return result.add(read.call());
            } catch (KeeperException.ConnectionLossException lost) {
                return false;
            }
        });
        return result.get(0);
    }

    private List<String> children(String path) throws Exception {
        return read(() -> observer.getChildren(path, false));
    }

    /** The session that owns a node, or null if the node does not exist. */
    private Long owner(String path) throws Exception {
        Stat stat = read(() -> observer.exists(path, false));
        return stat == null ? null : stat.getEphemeralOwner();
    }

    private Map<Integer, Long> registrations() throws Exception {
        Map<Integer, Long> owners = new TreeMap<>();
        for (String id : children("/brokers/ids")) {
            owners.put(Integer.valueOf(id), owner("/brokers/ids/" + id));
        }
        return owners;
    }

    /** The data, stat and ACL of each of Kafka's nodes below a path. */
    private Map<String, String> tree(String parent) throws Exception {
        Map<String, String> nodes = new TreeMap<>();
        for (String child : children(parent)) {
            String path = parent.equals("/") ? "/" + child : parent + "/" + child;
            if (!path.equals("/zookeeper")) {
                Stat stat = new Stat();
                byte[] data = read(() -> observer.getData(path, false, stat));
                nodes.put(path, " " + (data == null ? null : new String(data)) + " " + stat + read(() -> observer.getACL(path, null)));
                nodes.putAll(tree(path));
            }
        }
        return nodes;
    }

    private void createTopic(String name) throws Exception {
        admin.createTopics(List.of(new NewTopic(name, PARTITIONS, (short) 3))).all().get();
        topics.add(name);
        awaitInSync(name);
    }

    /** Waits until each partition has a running leader, and all running brokers are in sync. */
    private void awaitInSync(String topic) throws Exception {
        Check.await("the replicas of " + topic, () -> {
            try {
                return admin.describeTopics(List.of(topic)).allTopicNames().get().get(topic).partitions().stream().allMatch(partition ->
                        partition.leader() != null
                                && sessions.containsKey(partition.leader().id())
                                && partition.isr().stream().map(node -> node.id()).collect(Collectors.toSet()).equals(sessions.keySet()));
            } catch (ExecutionException error) {
                if (error.getCause() instanceof RetriableException) {
                    return false;
                }
                throw error;
            }
        });
    }

    private void deleteTopic() throws Exception {
        String name = "topic" + created;
        admin.deleteTopics(List.of(name)).all().get();
        topics.remove(name);
        Check.await("the deletion of " + name, () -> owner("/brokers/topics/" + name) == null);
    }

    /** Changes a cluster-wide setting. Each broker learns of it through a watch. */
    private void changeSetting() throws Exception {
        ConfigEntry setting = new ConfigEntry("log.retention.ms", String.valueOf(Duration.ofDays(1).toMillis() + created));
        AlterConfigOp change = new AlterConfigOp(setting, AlterConfigOp.OpType.SET);
        admin.incrementalAlterConfigs(Map.of(new ConfigResource(ConfigResource.Type.BROKER, ""), List.of(change))).all().get();
        for (int id : sessions.keySet()) {
            ConfigResource broker = new ConfigResource(ConfigResource.Type.BROKER, String.valueOf(id));
            Check.await("the setting on broker " + id, () ->
                    setting.value().equals(admin.describeConfigs(List.of(broker)).all().get().get(broker).get(setting.name()).value()));
        }
    }

    private void changeMetadata() throws Exception {
        deleteTopic();
        changeSetting();
        createTopic("topic" + ++created);
        progress();
    }

    private void replaceController() throws Exception {
        Long session = owner("/controller");
        int broker = sessions.keySet().stream().filter(id -> sessions.get(id).equals(session)).findFirst().orElseThrow();
        Check.request("kill-broker " + broker);
        sessions.remove(broker);
        // Not repeatedly: each new leader restarts the timeouts of all sessions.
        Check.request("replace-leader");
        Check.await("the controller's session to expire", () -> owner("/brokers/ids/" + broker) == null);
        Check.request("replace-leader");
        Check.await("a new controller", () -> sessions.containsValue(owner("/controller")));
        awaitInSync(TOPIC);
        progress();
        Check.request("start-broker " + broker);
        Check.await("the broker to register", () -> owner("/brokers/ids/" + broker) != null);
        sessions.put(broker, owner("/brokers/ids/" + broker));
        Check.request("replace-leader");
        awaitInSync(TOPIC);
    }

    private void progress() throws Exception {
        int goal = acknowledged.size() + 10 * PARTITIONS;
        Check.await("more acknowledgements", () -> acknowledged.size() >= goal || producer.isDone());
        if (producer.isDone()) {
            Check.join(producer);
        }
    }

    private void produce() throws Exception {
        Map<String, Object> config = Map.of("bootstrap.servers", bootstrap, "acks", "all", "delivery.timeout.ms", 300_000);
        try (KafkaProducer<String, String> client = new KafkaProducer<>(config, new StringSerializer(), new StringSerializer())) {
            for (int i = 0; !stopping; i++) {
                RecordMetadata written = client.send(new ProducerRecord<>(TOPIC, i % PARTITIONS, null, "value" + i)).get();
                Check.equal(null, acknowledged.put(written.partition() + "@" + written.offset(), "value" + i));
                // Limits the load.
                Thread.sleep(20);
            }
        }
    }

    private void consume() throws Exception {
        Map<String, Object> config = Map.of("bootstrap.servers", bootstrap, "group.id", "check", "auto.offset.reset", "earliest");
        Map<String, String> consumed = new HashMap<>();
        try (KafkaConsumer<String, String> client = new KafkaConsumer<>(config, new StringDeserializer(), new StringDeserializer())) {
            client.subscribe(List.of(TOPIC));
            Check.await("all records", () -> {
                for (ConsumerRecord<String, String> record : client.poll(Duration.ofSeconds(1))) {
                    consumed.put(record.partition() + "@" + record.offset(), record.value());
                }
                return consumed.keySet().containsAll(acknowledged.keySet());
            });
            client.commitSync();
        }
        Check.require(consumed.equals(acknowledged), "exactly the acknowledged records, at their offsets");
    }
}
