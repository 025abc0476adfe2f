//! Applies the scripts and libraries that this node has missed. SCRIPT LOAD, FUNCTION LOAD and the like run on every
//! reachable node. A node that joins later, or was cut off, gets their results from the catalog.

use std::sync::Arc;

use rondache_node::Node;
use rondache_peers::catalog::Kind;
use rondache_request::error::CommandError;
use rondache_script::{ScriptCache, flags::parse_shebang, parse_digest};

use super::run::load_libraries;

/// Applies the catalog's script and library changes in an endless loop. It runs on a worker, because it needs a Lua
/// interpreter.
pub async fn apply_catalog_code_forever(node: Arc<Node>) {
    loop {
        node.cluster.catalog.wait_for_code().await;
        let mut changes = node.cluster.catalog.take_code_changes();
        // Apply deletions first: a new library may reuse the function names of a deleted one.
        changes.sort_by_key(|(_, text)| text.is_some());
        for ((kind, name), text) in changes {
            if let Err(error) = apply_code_change(&node, kind, &name, text.as_deref()) {
                tracing::warn!(?kind, name, %error, "code of the cluster's catalog cannot be loaded");
            }
            tokio::task::yield_now().await;
        }
    }
}

fn apply_code_change(node: &Node, kind: Kind, name: &str, text: Option<&[u8]>) -> Result<(), CommandError> {
    match (kind, text) {
        (Kind::Library, Some(text)) => drop(load_libraries(node, &[text], None, true)?),
        (Kind::Library, None) => _ = node.scripts.libraries.delete(name.as_bytes()),
        (_, Some(text)) => {
            let (flags, code_at) = parse_shebang(text)?;
            node.scripts.texts.add(ScriptCache::digest_of(text), text, flags, code_at, true);
        }
        (_, None) => parse_digest(name.as_bytes()).iter().for_each(|digest| node.scripts.texts.remove(digest)),
    }
    Ok(())
}
