//! A cluster as the store of another cluster's witness.

use std::time::Duration;

use quorate::WitnessStore;
use quorate_backup::witness::{Credentials, Stores};

use crate::cluster::Three;

#[tokio::test]
async fn the_record_is_written_conditionally_and_read_only_with_a_quorum() {
    let mut three = Three::start().await;
    let url = format!("http://{}/record", three.servers[0].addresses()[0]);
    let store = Stores::new(Credentials::default());
    let write = async |expected: Option<&str>, content: &'static str| {
        store.write(&url, expected, content.into()).await.unwrap()
    };
    assert_eq!(store.read(&url).await.unwrap(), None);
    let first = write(None, "first").await.expect("the key is new");
    assert_eq!(write(None, "rival").await, None);
    let second = write(Some(&first), "second")
        .await
        .expect("the version is current");
    assert_eq!(write(Some(&first), "rival").await, None);
    assert_eq!(store.read(&url).await.unwrap(), Some(("second".into(), second)));

    for server in three.servers.drain(1..) {
        server.shutdown().await.unwrap();
    }
    let read = tokio::time::timeout(Duration::from_secs(3), store.read(&url)).await;
    assert!(!matches!(read, Ok(Ok(_))), "a minority has answered: {read:?}");
}
