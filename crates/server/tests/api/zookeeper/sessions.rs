//! Sessions, watches and expiry on one member.

use futures_util::future::join_all;

use super::client::*;
use super::{address, disconnects, metric_becomes, start_one, start_with};

#[tokio::test]
async fn pipelined_reads_see_the_earlier_writes_and_no_later_one() {
    let (_one, address) = start_one().await;
    let mut client = Client::connect(address).await;
    assert_eq!(client.call(get_data("/a", false)).await.error, NO_NODE);
    assert_eq!(client.ok(create("/a", "", PERSISTENT)).await.string(), "/a");
    client
        .send((0..50).flat_map(|n| [set_data("/a", n.to_string()), get_data("/a", false)]))
        .await;
    for n in 0..50 {
        assert_eq!(client.receive().await.unwrap().error, 0);
        assert_eq!(client.receive().await.unwrap().string(), n.to_string());
    }
}

#[tokio::test]
async fn a_watch_fires_once_and_before_a_reply_shows_the_change() {
    let (_one, address) = start_one().await;
    let (mut writer, mut watcher) = (Client::connect(address).await, Client::connect(address).await);
    writer.ok(create("/a", "0", PERSISTENT)).await;
    watcher.ok(get_data("/a", true)).await;
    writer.ok(set_data("/a", "1")).await;
    writer.ok(set_data("/a", "2")).await;
    assert_eq!(watcher.ok(get_data("/a", false)).await.string(), "2");
    assert_eq!(watcher.notifications, [(DATA_CHANGED, "/a".to_owned())]);
}

#[tokio::test]
async fn closing_a_session_deletes_its_ephemeral_nodes() {
    let (_one, address) = start_one().await;
    let (mut owner, mut watcher) = (Client::connect(address).await, Client::connect(address).await);
    owner.ok(create("/lock", "", EPHEMERAL)).await;
    watcher.ok(exists("/lock", true)).await;
    owner.ok(close_session()).await;
    assert!(owner.receive().await.is_none());
    assert_eq!(watcher.notification().await, (DELETED, "/lock".to_owned()));
    assert_eq!(Client::resume(address, owner.session).await.session.timeout_ms, 0);
}

#[tokio::test]
async fn a_silent_session_expires() {
    let (one, address) = start_one().await;
    let (mut owner, mut watcher) = (Client::connect(address).await, Client::connect(address).await);
    owner.ok(create("/lock", "", EPHEMERAL)).await;
    watcher.ok(exists("/lock", true)).await;
    // The timeout is shortened only now, so that a slow machine cannot expire the session too early.
    let session = Session {
        timeout_ms: 1,
        ..owner.session
    };
    let mut owner = Client::resume(address, session.clone()).await;
    // On a slow machine the session may expire before the handshake is answered.
    assert!(matches!(owner.session.timeout_ms, 4000 | 0));
    assert_eq!(watcher.notification().await, (DELETED, "/lock".to_owned()));
    assert!(owner.receive().await.is_none());
    assert_eq!(Client::resume(address, session).await.session.timeout_ms, 0);
    metric_becomes(&one.server, "sessions", 1).await;
    assert_eq!(
        Client::resume(address, Session::new(1)).await.session.timeout_ms,
        4000
    );
}

#[tokio::test]
async fn a_wrong_password_or_a_future_zxid_is_refused() {
    let (one, address) = start_one().await;
    let mut owner = Client::connect(address).await;
    let wrong = Session {
        password: vec![1; 16].into(),
        ..owner.session.clone()
    };
    assert_eq!(Client::resume(address, wrong).await.session.timeout_ms, 0);
    let ahead = Session {
        last_zxid: 1 << 40,
        ..Session::new(LONG_TIMEOUT_MS)
    };
    assert!(Client::handshake(dial(address).await, ahead).await.is_none());
    metric_becomes(&one.server, &disconnects("future_zxid"), 1).await;
    owner.ok(create("/a", "", EPHEMERAL)).await;
}

#[tokio::test]
async fn six_client_threads_keep_the_order_of_replies_and_notifications() {
    const CLIENTS: usize = 12;
    const ROUNDS: usize = 40;
    let (one, _) = start_with(|config| config.client_threads = 6).await;
    let mut clients = join_all((0..CLIENTS).map(|_| Client::connect(address(&one.server)))).await;
    clients[0].ok(create("/shared", "", PERSISTENT)).await;
    let run = async |(id, client): (usize, &mut Client)| {
        let round = |n| {
            [
                get_data("/shared", true),
                set_data("/shared", format!("{id}.{n}")),
            ]
        };
        client.send((0..ROUNDS).flat_map(round)).await;
        let mut zxids = Vec::new();
        for n in 0..ROUNDS {
            assert_eq!(client.receive().await.unwrap().error, 0);
            assert_eq!(
                client.notifications.len(),
                n,
                "a watch fires after the reply that sets it"
            );
            zxids.push(client.receive().await.unwrap().zxid);
            assert_eq!(
                client.notifications.len(),
                n + 1,
                "and before the reply to a write that fires it"
            );
        }
        zxids
    };
    let mut zxids = join_all(clients.iter_mut().enumerate().map(run)).await.concat();
    zxids.sort_unstable();
    zxids.dedup();
    assert_eq!(zxids.len(), CLIENTS * ROUNDS);
}
