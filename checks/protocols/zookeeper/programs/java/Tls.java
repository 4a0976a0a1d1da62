import static org.apache.zookeeper.CreateMode.PERSISTENT;
import static org.apache.zookeeper.CreateMode.PERSISTENT_SEQUENTIAL;
import static org.apache.zookeeper.ZooDefs.Ids.CREATOR_ALL_ACL;
import static org.apache.zookeeper.ZooDefs.Ids.OPEN_ACL_UNSAFE;

import java.io.FileInputStream;
import java.io.InputStream;
import java.security.cert.CertificateFactory;
import java.security.cert.X509Certificate;
import java.util.Arrays;
import java.util.List;
import org.apache.zookeeper.KeeperException;
import org.apache.zookeeper.ZooDefs;
import org.apache.zookeeper.ZooKeeper;
import org.apache.zookeeper.client.ZKClientConfig;
import org.apache.zookeeper.data.ACL;
import org.apache.zookeeper.data.Id;
import org.apache.zookeeper.data.Stat;

/**
 * The Java client over TLS, with x509 ACLs. Arguments: the plain and the secure connect string, the CA's certificate, a client's PEM
 * file from another CA, and PEM files from this CA.
 */
public final class Tls {
    public static void main(String[] arguments) {
        Check.program(() -> {
            String servers = arguments[1];
            String authority = arguments[2];
            ZooKeeper plain = Check.connected(new ZooKeeper(arguments[0], 30_000, event -> {}));
            ZooKeeper first = Check.connected(connect(servers, authority, arguments[4]));
            for (String file : Arrays.copyOfRange(arguments, 5, arguments.length)) {
                Check.check("x509 ACL for " + subject(file), () -> {
                    ZooKeeper client = Check.connected(connect(servers, authority, file));
                    List<ACL> acl = Arrays.asList(new ACL(ZooDefs.Perms.ALL, new Id("x509", subject(file))));
                    Check.equal(acl, client.getACL(client.create("/own", null, CREATOR_ALL_ACL, PERSISTENT_SEQUENTIAL), new Stat()));
                    String path = plain.create("/granted", "text".getBytes(), acl, PERSISTENT_SEQUENTIAL);
                    Check.equal("text", new String(Check.synced(client).getData(path, false, null)));
                    Check.raises(KeeperException.NoAuthException.class, () -> plain.getData(path, false, null));
                    Check.raises(KeeperException.NoAuthException.class, () -> Check.synced(first).getData(path, false, null));
                    client.close();
                });
            }
            Check.check("whoAmI lists the subject", () -> {
                String subject = subject(arguments[4]);
                Check.require(
                        first.whoAmI().stream().anyMatch(id -> id.getAuthScheme().equals("x509") && id.getUser().equals(subject)), subject);
            });
            Check.check("a node of a megabyte", () -> {
                first.create("/large", new byte[1_000_000], OPEN_ACL_UNSAFE, PERSISTENT);
                Check.equal(1_000_000, first.getData("/large", false, null).length);
            });
            Check.check("a certificate from another CA is refused", () -> refused(connect(servers, authority, arguments[3])));
            Check.check("a client without a certificate is refused", () -> refused(connect(servers, authority, null)));
        });
    }

    private static void refused(ZooKeeper client) throws Exception {
        Check.raises(KeeperException.ConnectionLossException.class, () -> client.exists("/", false));
        Check.equal(0L, client.getSessionId());
        client.close();
    }

    /** The name as ZooKeeper's server derives it. */
    private static String subject(String pem) throws Exception {
        try (InputStream file = new FileInputStream(pem.replaceFirst("pem$", "crt"))) {
            X509Certificate certificate = (X509Certificate) CertificateFactory.getInstance("X.509").generateCertificate(file);
            return certificate.getSubjectX500Principal().getName();
        }
    }

    private static ZooKeeper connect(String servers, String authority, String pem) throws Exception {
        ZKClientConfig config = new ZKClientConfig();
        config.setProperty(ZKClientConfig.SECURE_CLIENT, "true");
        config.setProperty(ZKClientConfig.ZOOKEEPER_CLIENT_CNXN_SOCKET, "org.apache.zookeeper.ClientCnxnSocketNetty");
        config.setProperty("zookeeper.ssl.trustStore.location", authority);
        config.setProperty("zookeeper.ssl.trustStore.type", "PEM");
        if (pem != null) {
            config.setProperty("zookeeper.ssl.keyStore.location", pem);
        }
        return new ZooKeeper(servers, 30_000, event -> {}, config);
    }
}
