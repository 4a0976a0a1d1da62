//! The word `dump`: all sessions, and how many ephemeral nodes each has. Unlike ZooKeeper's, it has no paths, and no
//! IDs from which a password follows.

use quorate_kv::ListError;
use quorate_kv::zookeeper::import::session_password;
use quorate_kv::zookeeper::{Limit, Tree};
use quorate_member::Error;
use ring::digest::{SHA256, digest};

use crate::Frontend;

pub(super) async fn answer(frontend: &Frontend) -> Result<String, Error> {
    let _turn = frontend.shared.dumping.lock().await;
    let (view, ()) = frontend.handle.tree_view(|| ()).await?;
    let (text, _memory) = frontend.handle.read_tree_view(view, render).await?;
    Ok(String::from_utf8(text).expect("it was a string"))
}

fn render(tree: Tree<'_>, mut limit: Limit) -> Result<Vec<u8>, ListError> {
    let sessions = tree.sessions(&mut limit)?;
    let mut text = format!("SessionTracker dump:\nGlobal Sessions({}):\n", sessions.len());
    let mut owners = Vec::new();
    for (id, password_hash) in sessions {
        let is_imported = digest(&SHA256, &session_password(id)).as_ref() == password_hash;
        let name = if is_imported {
            "(imported)".to_owned()
        } else {
            format!("{id:#x}")
        };
        text += &format!("{name}\n");
        if let count @ 1.. = tree.ephemerals(id, b"", &mut { limit })?.len() {
            owners.push(format!("{name}:\n\t(nodes: {count})\n"));
        }
    }
    text += &format!(
        "ephemeral nodes dump:\nSessions with Ephemerals ({}):\n",
        owners.len()
    );
    Ok((text + &owners.concat()).into_bytes())
}
