//! Optimistic locking: a change that depends on the current value is executed only if that value has not changed
//! meanwhile.

use std::time::Instant;

use crate::{
    Bytes, Client, Cmd, Commands, Expiry, ToArg, ToArgs, Value,
    conn::{Conn, Outcome, Payload, refusal_error, request_error},
    convert::FromValue,
    error::{ClientError, RequestError},
    pool::PooledConn,
    request::{ResendRule, Routing, bytes_of},
    transaction::{KeySlots, MultiExec, replies_to_results, unpack_exec_reply},
};

/// Watched keys of one slot (WATCH). A [`transaction`](Self::transaction) is executed only if no other client has
/// changed the keys since the watch began. The watch has a connection of its own. Dropping it ends the watch.
pub struct Watch {
    client: Client,
    loan: PooledConn,
    slot: u16,
}

impl Client {
    /// Watches keys of one slot. To change a single value, [`update`](Self::update) is simpler and faster.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let settings = rondache_server::Settings { listen: vec!["127.0.0.1:0".parse()?], threads: 1, ..Default::default() };
    /// # let node = rondache_server::Node::start(settings)?;
    /// # let client = rondache_client::Client::builder().seeds([node.addr().to_string()]).build().await?;
    /// # client.set("{show}.seats", 2).await?;
    /// use rondache_client::cmd;
    ///
    /// let is_booked = loop {
    ///     let watch = client.watch("{show}.seats").await?;
    ///     let seats: u32 = watch.read(cmd::get("{show}.seats")).await?;
    ///     if seats == 0 {
    ///         break false;
    ///     }
    ///     let book = (cmd::decr("{show}.seats"), cmd::rpush("{show}.guests", "Ann"));
    ///     if watch.transaction(book).await?.is_some() {
    ///         break true;
    ///     }
    ///     // Somebody else booked a seat meanwhile: look again.
    /// };
    /// assert!(is_booked);
    /// # Ok(()) }
    /// ```
    ///
    /// Returns a [`ClientError`], for example [`RequestError::CrossSlot`] if the keys are in several slots.
    pub async fn watch(&self, keys: impl ToArgs) -> Result<Watch, ClientError> {
        let cmd = Cmd::new("WATCH").add_args(keys);
        let started = Instant::now();
        let deadline = started + self.deadline;
        self.inner.wait_until_ready(deadline).await?;
        let Routing::Slot(slot) = cmd.routing(self.inner.database())? else {
            return Err(RequestError::Arguments("WATCH".into()).into());
        };

        loop {
            let (_, loan) = self
                .inner
                .call_on_dedicated_connection(&cmd, ResendRule::Always, Some(slot), started, deadline)
                .await?;
            // Pin the connection: after a reconnect the keys would no longer be watched.
            if loan.conn().is_some_and(Conn::pin) {
                return Ok(Watch { client: self.clone(), loan, slot });
            }
        }
    }

    /// Changes a value atomically. `change` gets the present value, or `None` if the key is missing. It returns the new
    /// value, or `None` to change nothing. If another client changes the value in between, `change` is called again.
    ///
    /// Returns the new value, or `None` if nothing was changed.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let settings = rondache_server::Settings { listen: vec!["127.0.0.1:0".parse()?], threads: 1, ..Default::default() };
    /// # let node = rondache_server::Node::start(settings)?;
    /// # let client = rondache_client::Client::builder().seeds([node.addr().to_string()]).build().await?;
    /// use rondache_client::Expiry;
    ///
    /// client.set("stock:7", 1).await?;
    /// let sell = |stock: Option<u32>| stock?.checked_sub(1);
    /// assert_eq!(client.update("stock:7", Expiry::Keep, sell).await?, Some(0));
    /// assert_eq!(client.update("stock:7", Expiry::Keep, sell).await?, None);
    /// # Ok(()) }
    /// ```
    ///
    /// This takes a GET and a `SET … IFEQ`, which needs Rondache, Valkey 8.1 or Redis 8.4.
    ///
    /// # Errors
    /// Returns a [`ClientError`]. If its [`may_have_executed`](ClientError::may_have_executed) is true, the value may
    /// have been changed.
    pub async fn update<T: FromValue, N: ToArg>(
        &self,
        key: impl ToArg,
        expiry: Expiry,
        mut change: impl FnMut(Option<T>) -> Option<N>,
    ) -> Result<Option<N>, ClientError> {
        let key = bytes_of(key);
        let deadline = Instant::now() + self.deadline;
        loop {
            // Retry until the deadline, without a back-off: the SET only fails if another client's write has succeeded.
            let client = self.with_deadline(deadline.saturating_duration_since(Instant::now()));
            let old: Option<Bytes> = client.get(&key).await?;
            let typed = old.clone().map(|old| T::from_value(Value::Bulk(old))).transpose()?;
            let Some(new) = change(typed) else {
                return Ok(None);
            };

            let cmd = Cmd::new("SET").arg(&key).arg(&new);
            let cmd = match &old {
                Some(old) => cmd.arg("IFEQ").arg(old),
                None => cmd.arg("NX"),
            };
            if client.query(expiry.add_to(cmd)).await? {
                return Ok(Some(new));
            }
        }
    }
}

impl Watch {
    /// Sends commands at once, outside the transaction. Use this to read the values that the change depends on.
    ///
    /// # Errors
    /// Returns the error of the first command that failed. If [`is_retry_safe`](ClientError::is_retry_safe) is true,
    /// start a new watch. This happens if the slot has moved or the connection was lost.
    pub async fn read<C: Commands>(&self, mut commands: C) -> Result<C::Replies, ClientError> {
        let mut cmds = Vec::new();
        commands.move_to(&mut cmds);
        self.check_same_slot(&cmds)?;
        let replies = self.send(Payload::Many(&cmds.iter().collect::<Vec<_>>())).await?;
        C::all(commands.results(&mut replies_to_results(replies)))
    }

    /// Executes commands as a transaction if the watched keys have not changed. Returns `None` if they may have
    /// changed. Then nothing was executed, and the caller should start a new watch.
    ///
    /// # Errors
    /// Returns the errors of [`Client::transaction`].
    pub async fn transaction<C: Commands>(self, mut commands: C) -> Result<Option<C::Replies>, ClientError> {
        let mut cmds = Vec::new();
        commands.move_to(&mut cmds);
        self.check_same_slot(&cmds)?;

        let framed = MultiExec::new();
        let outcome = self.send(Payload::Transaction(&framed.wrap(&cmds))).await.and_then(|replies| {
            if matches!(replies.last(), Some(Value::Null)) { Ok(None) } else { unpack_exec_reply(replies).map(Some) }
        });

        let replies = match outcome {
            Ok(replies) => {
                if let Some(conn) = self.loan.conn() {
                    conn.unpin();
                }
                self.loan.give_back();
                replies
            }
            // Nothing was executed, for example because the slot has moved. Report a conflict, so that the caller
            // starts over.
            Err(error) if error.is_retry_safe() => None,
            Err(error) => return Err(error),
        };

        replies.map(|replies| C::all(commands.results(&mut replies_to_results(replies)))).transpose()
    }

    /// Returns an error if a command has a key outside the slot of the watched keys.
    fn check_same_slot(&self, cmds: &[Cmd]) -> Result<(), ClientError> {
        let slots = self.client.inner.common_slot(cmds)?;
        if slots == KeySlots::None || slots == KeySlots::One(self.slot) {
            return Ok(());
        }
        Err(RequestError::CrossSlot("a transaction on watched keys".into()).into())
    }

    async fn send(&self, payload: Payload<'_>) -> Result<Vec<Value>, ClientError> {
        let conn = self.loan.conn().ok_or(ClientError::Closed)?;
        let started = Instant::now();
        match conn.request(payload, started + self.client.deadline).await {
            Ok(Outcome::Many(replies)) => Ok(replies),
            Ok(Outcome::One(reply)) => Ok(vec![reply]),
            Ok(Outcome::Failed(failure)) => Err(request_error(conn.name(), &failure, started.elapsed())),
            Err(refusal) => Err(refusal_error(conn.name(), refusal)),
        }
    }
}

impl std::fmt::Debug for Watch {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Watch").field("slot", &self.slot).finish_non_exhaustive()
    }
}
