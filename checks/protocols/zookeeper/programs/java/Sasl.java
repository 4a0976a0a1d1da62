import static org.apache.zookeeper.CreateMode.PERSISTENT;
import static org.apache.zookeeper.ZooDefs.Ids.CREATOR_ALL_ACL;

import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.LinkedBlockingQueue;
import javax.security.auth.login.AppConfigurationEntry;
import javax.security.auth.login.Configuration;
import org.apache.zookeeper.KeeperException;
import org.apache.zookeeper.Watcher.Event.KeeperState;
import org.apache.zookeeper.ZooDefs;
import org.apache.zookeeper.ZooKeeper;
import org.apache.zookeeper.client.ZKClientConfig;
import org.apache.zookeeper.data.ACL;
import org.apache.zookeeper.data.Id;
import org.apache.zookeeper.data.Stat;

/** The Java client with SASL DIGEST-MD5. Argument: the connect string. */
public final class Sasl {
    private static final String LOGIN = "jaasuser:jaas_password";

    public static void main(String[] arguments) {
        Configuration.setConfiguration(new Logins());
        Check.program(() -> {
            String servers = arguments[0];
            BlockingQueue<KeeperState> states = new LinkedBlockingQueue<>();
            ZooKeeper user = connect(servers, LOGIN, states);
            Check.step("the right password is accepted", () -> {
                Check.equal(KeeperState.SyncConnected, Check.next(states));
                Check.equal(KeeperState.SaslAuthenticated, Check.next(states));
                Check.require(
                        user.whoAmI().stream().anyMatch(id -> id.getAuthScheme().equals("sasl") && id.getUser().equals("jaasuser")),
                        "whoAmI to list the user");
            });
            Check.step("the auth scheme stands for the SASL user", () -> {
                user.create("/mine", "text".getBytes(), CREATOR_ALL_ACL, PERSISTENT);
                Check.equal(List.of(new ACL(ZooDefs.Perms.ALL, new Id("sasl", "jaasuser"))), user.getACL("/mine", new Stat()));
            });
            Check.check("a sasl ACL excludes anonymous clients and other users", () -> {
                ZooKeeper anonymous = Check.connected(connect(servers, "Anonymous", new LinkedBlockingQueue<>()));
                Check.raises(KeeperException.NoAuthException.class, () -> Check.synced(anonymous).getData("/mine", false, null));
                user.create("/theirs", null, Arrays.asList(new ACL(ZooDefs.Perms.ALL, new Id("sasl", "other"))), PERSISTENT);
                Check.raises(KeeperException.NoAuthException.class, () -> user.getData("/theirs", false, null));
            });
            Check.check("a wrong password is refused", () -> refused(servers, "jaasuser:wrong"));
            Check.check("an unknown user is refused", () -> refused(servers, "unknown:jaas_password"));
            Check.check("the client authenticates again after a reconnect", () -> {
                String member = servers.split(",")[0];
                BlockingQueue<KeeperState> changes = new LinkedBlockingQueue<>();
                ZooKeeper client = connect(member, LOGIN, changes);
                awaitState(changes, KeeperState.SaslAuthenticated);
                Check.request("kill " + member);
                awaitState(changes, KeeperState.Disconnected);
                Check.request("start " + member);
                awaitState(changes, KeeperState.SaslAuthenticated);
                Check.equal("text", new String(client.getData("/mine", false, null)));
            });
        });
    }

    private static ZooKeeper connect(String servers, String login, BlockingQueue<KeeperState> states) throws Exception {
        ZKClientConfig config = new ZKClientConfig();
        config.setProperty(ZKClientConfig.ENABLE_CLIENT_SASL_KEY, String.valueOf(login.contains(":")));
        config.setProperty(ZKClientConfig.LOGIN_CONTEXT_NAME_KEY, login);
        return new ZooKeeper(servers, 30_000, event -> states.add(event.getState()), config);
    }

    private static void awaitState(BlockingQueue<KeeperState> states, KeeperState wanted) throws Exception {
        for (KeeperState state = Check.next(states); state != wanted; state = Check.next(states)) {
            Check.require(state == KeeperState.SyncConnected || state == KeeperState.Disconnected, wanted + ", got " + state);
        }
    }

    private static void refused(String servers, String login) throws Exception {
        BlockingQueue<KeeperState> states = new LinkedBlockingQueue<>();
        ZooKeeper client = connect(servers, login, states);
        awaitState(states, KeeperState.AuthFailed);
        Check.raises(KeeperException.AuthFailedException.class, () -> client.getData("/mine", false, null));
    }

    /** A JAAS configuration in which a section's name is USER:PASSWORD. */
    private static final class Logins extends Configuration {
        @Override
        public AppConfigurationEntry[] getAppConfigurationEntry(String name) {
            String[] login = name.split(":");
            if (login.length != 2) {
                return null;
            }
            return new AppConfigurationEntry[] {
                new AppConfigurationEntry(
                        "org.apache.zookeeper.server.auth.DigestLoginModule",
                        AppConfigurationEntry.LoginModuleControlFlag.REQUIRED,
                        Map.of("username", login[0], "password", login[1]))
            };
        }
    }
}
