//! Executes commands on a node in the same process, without the network.

/// A node in this process. `rondache_server`'s `RunningNode::local` returns a suitable executor. This crate does not
/// depend on the server.
///
/// Closures with the same arguments implement this trait too:
///
/// ```
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # use rondache_client::Client;
/// # use rondache_server::{Node, Settings};
/// # let settings = Settings { listen: vec!["127.0.0.1:0".parse()?], threads: 1, ..Default::default() };
/// let node = Node::start(settings)?;
/// let local = node.local();
/// let client = Client::builder()
///     .seed(node.addr().to_string())
///     .local(move |name: &[u8], request: &[u8], reply: &mut Vec<u8>| local.execute(name, request, reply))
///     .build()
///     .await?;
/// client.set("greeting", "hello").await?; // in this thread, if the node owns the key
/// assert_eq!(client.get::<String>("greeting").await?, "hello");
/// # Ok(()) }
/// ```
pub trait LocalExecutor: Send + Sync {
    /// Executes a command. `name` is the command's name, and `request` the complete encoded request. Appends the reply
    /// in RESP3 to `reply`.
    ///
    /// Returns `false` if the command was not executed. The client then sends it to a node.
    fn execute(&self, name: &[u8], request: &[u8], reply: &mut Vec<u8>) -> bool;
}

impl<F: Fn(&[u8], &[u8], &mut Vec<u8>) -> bool + Send + Sync> LocalExecutor for F {
    fn execute(&self, name: &[u8], request: &[u8], reply: &mut Vec<u8>) -> bool {
        self(name, request, reply)
    }
}
