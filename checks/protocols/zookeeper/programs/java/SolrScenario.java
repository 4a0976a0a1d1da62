import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Properties;
import java.util.Set;
import java.util.stream.Collectors;
import org.apache.solr.client.solrj.SolrClient;
import org.apache.solr.client.solrj.SolrQuery;
import org.apache.solr.client.solrj.SolrRequest;
import org.apache.solr.client.solrj.impl.CloudHttp2SolrClient;
import org.apache.solr.client.solrj.impl.CloudSolrClient;
import org.apache.solr.client.solrj.request.CollectionAdminRequest;
import org.apache.solr.client.solrj.request.GenericSolrRequest;
import org.apache.solr.cloud.ZkController;
import org.apache.solr.common.SolrInputDocument;
import org.apache.solr.common.cloud.DocCollection;
import org.apache.solr.common.cloud.Replica;
import org.apache.solr.common.cloud.SolrZkClient;
import org.apache.solr.embedded.JettyConfig;
import org.apache.solr.embedded.JettySolrRunner;
import org.apache.zookeeper.CreateMode;

/**
 * Two SolrCloud nodes in this process, with a collection of two shards and two replicas each.
 *
 * <p>Arguments: the connect string, the directory of the configuration files, and the number of times to kill the leader.
 */
public final class SolrScenario {
    private static final String COLLECTION = "documents";
    /** Solr's default. */
    private static final Duration SESSION_TIMEOUT = Duration.ofSeconds(30);

    private final List<JettySolrRunner> nodes = new ArrayList<>();
    private final Set<String> acknowledged = new HashSet<>();
    private CloudSolrClient client;

    public static void main(String[] arguments) {
        Check.program(() -> new SolrScenario().run(arguments[0], Path.of(arguments[1]), Integer.parseInt(arguments[2])));
    }

    private void run(String servers, Path files, int kills) throws Exception {
        Check.step("two nodes start", () -> start(servers, files));
        List<Long> sessions = sessions();
        Check.step("create a collection, index and query", () -> {
            for (String file : List.of("solrconfig.xml", "schema.xml")) {
                zk(0).makePath("/configs/check/" + file, Files.readAllBytes(files.resolve(file)), CreateMode.PERSISTENT, true);
            }
            Check.synced(zk(1).getZooKeeper()).exists("/configs/check", false);
            CollectionAdminRequest.createCollection(COLLECTION, "check", 2, 2).process(client);
            awaitReplicas(4);
            indexAndQuery();
        });
        Check.check("the ZooKeeper status page is green", this::status);
        Check.step("index, query and publish properties while the leader is killed; no session is lost", () ->
                Check.killLeaders(kills, SESSION_TIMEOUT, () -> {
                    publishProperty();
                    indexAndQuery();
                }, () -> Check.equal(sessions, sessions())));
        Check.check("the ZooKeeper status page is green after the kills", this::status);
        Check.step("the Overseer's node stops, the leader is killed, and the other node takes over", () -> {
            int overseer = controller(0).getOverseer().isClosed() || controller(0).getOverseer().getUpdaterThread() == null ? 1 : 0;
            JettySolrRunner stopped = nodes.remove(overseer);
            sessions.remove(overseer);
            stopped.stop();
            Check.request("replace-leader");
            awaitReplicas(2);
            indexAndQuery();
            stopped.start();
            nodes.add(stopped);
            awaitReplicas(4);
            Check.equal(sessions.get(0), sessions().get(0));
        });
        Check.step("both replicas of each shard have every acknowledged document", () -> {
            indexAndQuery();
            for (JettySolrRunner node : nodes) {
                Set<String> found = new HashSet<>();
                try (SolrClient direct = node.newClient()) {
                    for (Replica replica : collection().getReplicas(node.getNodeName())) {
                        found.addAll(ids(direct, replica.getCoreName(), false));
                    }
                }
                Check.require(found.equals(acknowledged), acknowledged.size() + " documents, got " + found.size());
            }
            Check.note(acknowledged.size() + " documents were acknowledged and found on both nodes");
        });
        Check.step("delete the collection", () -> {
            CollectionAdminRequest.deleteCollection(COLLECTION).process(client);
            Check.await("the collection's node to be deleted", () -> !zk(0).exists("/collections/" + COLLECTION, true));
        });
    }

    private void start(String servers, Path files) throws Exception {
        for (int i = 0; i < 2; i++) {
            Path home = Files.createDirectory(Path.of("node" + i).toAbsolutePath());
            Files.copy(files.resolve("solr.xml"), home.resolve("solr.xml"));
            Properties properties = new Properties();
            properties.putAll(Map.of("zkHost", servers, "zkClientTimeout", String.valueOf(SESSION_TIMEOUT.toMillis())));
            nodes.add(new JettySolrRunner(home.toString(), properties, JettyConfig.builder().setContext("/solr").build()));
            nodes.get(i).start();
        }
        client = new CloudHttp2SolrClient.Builder(List.of(servers.split(",")), Optional.empty()).build();
        Check.await("two live nodes", () -> client.getClusterState().getLiveNodes().size() == 2);
    }

    private ZkController controller(int node) {
        return nodes.get(node).getCoreContainer().getZkController();
    }

    private SolrZkClient zk(int node) {
        return controller(node).getZkClient();
    }

    /** Each node's session, which must own the node's registration. */
    private List<Long> sessions() throws Exception {
        List<Long> sessions = new ArrayList<>();
        for (int i = 0; i < nodes.size(); i++) {
            sessions.add(zk(i).getZooKeeper().getSessionId());
            Check.equal(sessions.get(i), zk(i).exists("/live_nodes/" + nodes.get(i).getNodeName(), null, true).getEphemeralOwner());
        }
        return sessions;
    }

    private DocCollection collection() {
        return client.getClusterState().getCollection(COLLECTION);
    }

    private void awaitReplicas(int count) throws Exception {
        Check.await(count + " active replicas and their leaders", () -> {
            Set<String> live = client.getClusterState().getLiveNodes();
            List<Replica> active = collection().getReplicas().stream().filter(replica -> replica.isActive(live)).toList();
            return active.size() == count && active.stream().filter(Replica::isLeader).count() == 2;
        });
    }

    /** Indexing alone does not use ZooKeeper. This write reaches both nodes through their watches. */
    private void publishProperty() throws Exception {
        String value = String.valueOf(acknowledged.size());
        CollectionAdminRequest.setClusterProperty("ext.documents", value).process(client);
        for (int i = 0; i < nodes.size(); i++) {
            ZkController controller = controller(i);
            Check.await("the property", () -> value.equals(controller.getZkStateReader().getClusterProperty("ext.documents", "")));
        }
    }

    private void indexAndQuery() throws Exception {
        for (int i = 0; i < 10; i++) {
            String id = "document" + acknowledged.size();
            client.add(COLLECTION, new SolrInputDocument("id", id));
            acknowledged.add(id);
        }
        client.commit(COLLECTION);
        Set<String> found = ids(client, COLLECTION, true);
        Check.require(found.equals(acknowledged), acknowledged.size() + " documents, got " + found.size());
    }

    private Set<String> ids(SolrClient from, String name, boolean distributed) throws Exception {
        SolrQuery query = new SolrQuery("*:*").setRows(acknowledged.size() + 1);
        query.setDistrib(distributed);
        return from.query(name, query).getResults().stream().map(document -> (String) document.get("id")).collect(Collectors.toSet());
    }

    /** A restarted member may take a moment to count as a follower. */
    private void status() throws Exception {
        Check.await("a green status (see program.log)", () -> {
            try (SolrClient direct = nodes.get(0).newClient()) {
                SolrRequest<?> request = new GenericSolrRequest(SolrRequest.METHOD.GET, "/admin/zookeeper/status");
                Map<?, ?> status = (Map<?, ?>) direct.request(request).get("zkStatus");
                List<?> summary = List.of(status.get("status"), String.valueOf(status.get("mode")), status.get("ensembleSize"));
                System.err.println("status " + summary + ", errors " + status.get("errors"));
                return summary.equals(List.of("green", "ensemble", 3)) && !status.containsKey("errors");
            }
        });
    }
}
