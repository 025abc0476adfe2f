//! Pipelines: several commands that are sent together.

use std::{time::Instant, vec};

use rondache_protocol::resp::value::Value;

use crate::{Client, Cmd, TypedCmd, convert::FromValue, error::ClientError, trace, tuples::for_tuples};

/// One or more commands that are sent together. This can be a [`TypedCmd`], a [`Cmd`], a tuple of up to twelve, an
/// array, a `Vec` or an `Option`. All of these can be nested.
///
/// | commands | replies |
/// |---|---|
/// | `TypedCmd<T>` | `T` |
/// | `Cmd` | [`Value`] |
/// | `(A, B)` … | a tuple of the replies |
/// | `Vec<C>`, `[C; N]` | a `Vec` of the replies |
/// | `Option<C>` | an `Option` of the reply, `None` if there was no command |
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not a command, nor a tuple or list of commands",
    note = "tuples hold up to twelve commands, and may be nested"
)]
pub trait Commands: Sized {
    /// The type of all replies together.
    type Replies;
    /// Like `Replies`, but with each reply wrapped in a `Result`.
    type Results;

    /// Appends the commands to a list.
    #[doc(hidden)]
    fn move_to(&mut self, cmds: &mut Vec<Cmd>);

    /// Takes one reply for each of these commands from the front of `replies`, and converts it.
    #[doc(hidden)]
    fn results(self, replies: &mut RawReplies) -> Self::Results;

    /// Returns all replies, or the first error.
    #[doc(hidden)]
    fn all(results: Self::Results) -> Result<Self::Replies, ClientError>;
}

/// The replies of a pipeline, in the order of the commands.
pub(crate) type RawReplies = vec::IntoIter<Result<Value, ClientError>>;

fn next_reply(replies: &mut RawReplies) -> Result<Value, ClientError> {
    // There is one reply for each command, so this error does not occur.
    replies.next().unwrap_or(Err(ClientError::Closed))
}

impl Commands for Cmd {
    type Replies = Value;
    type Results = Result<Value, ClientError>;

    fn move_to(&mut self, cmds: &mut Vec<Cmd>) {
        cmds.push(self.take());
    }

    fn results(self, replies: &mut RawReplies) -> Self::Results {
        next_reply(replies)
    }

    fn all(result: Self::Results) -> Result<Value, ClientError> {
        result
    }
}

impl<T: FromValue> Commands for TypedCmd<T> {
    type Replies = T;
    type Results = Result<T, ClientError>;

    fn move_to(&mut self, cmds: &mut Vec<Cmd>) {
        cmds.push(self.cmd.take());
    }

    fn results(self, replies: &mut RawReplies) -> Self::Results {
        next_reply(replies).and_then(|value| Ok(T::from_value(value)?))
    }

    fn all(result: Self::Results) -> Result<T, ClientError> {
        result
    }
}

impl<C: Commands> Commands for Vec<C> {
    type Replies = Vec<C::Replies>;
    type Results = Vec<C::Results>;

    fn move_to(&mut self, cmds: &mut Vec<Cmd>) {
        self.iter_mut().for_each(|commands| commands.move_to(cmds));
    }

    fn results(self, replies: &mut RawReplies) -> Self::Results {
        self.into_iter().map(|commands| commands.results(replies)).collect()
    }

    fn all(results: Self::Results) -> Result<Self::Replies, ClientError> {
        results.into_iter().map(C::all).collect()
    }
}

impl<C: Commands, const N: usize> Commands for [C; N] {
    type Replies = Vec<C::Replies>;
    type Results = Vec<C::Results>;

    fn move_to(&mut self, cmds: &mut Vec<Cmd>) {
        self.iter_mut().for_each(|commands| commands.move_to(cmds));
    }

    fn results(self, replies: &mut RawReplies) -> Self::Results {
        self.into_iter().map(|commands| commands.results(replies)).collect()
    }

    fn all(results: Self::Results) -> Result<Self::Replies, ClientError> {
        Vec::<C>::all(results)
    }
}

impl<C: Commands> Commands for Option<C> {
    type Replies = Option<C::Replies>;
    type Results = Option<C::Results>;

    fn move_to(&mut self, cmds: &mut Vec<Cmd>) {
        self.iter_mut().for_each(|commands| commands.move_to(cmds));
    }

    fn results(self, replies: &mut RawReplies) -> Self::Results {
        self.map(|commands| commands.results(replies))
    }

    fn all(results: Self::Results) -> Result<Self::Replies, ClientError> {
        results.map(C::all).transpose()
    }
}

macro_rules! tuples {
    ($len:tt: $($type:ident $part:ident),*) => {
        impl<$($type: Commands),*> Commands for ($($type,)*) {
            type Replies = ($($type::Replies,)*);
            type Results = ($($type::Results,)*);

            fn move_to(&mut self, cmds: &mut Vec<Cmd>) {
                let ($($part,)*) = self;
                $($part.move_to(cmds);)*
            }

            fn results(self, replies: &mut RawReplies) -> Self::Results {
                let ($($part,)*) = self;
                ($($part.results(replies),)*)
            }

            fn all(results: Self::Results) -> Result<Self::Replies, ClientError> {
                let ($($part,)*) = results;
                Ok(($($type::all($part)?,)*))
            }
        }
    };
}

for_tuples!(tuples);

impl Client {
    /// Sends several commands at the same time, with one request to each node, and returns their replies in the order
    /// of the commands. The commands are not atomic: see [`transaction`](Self::transaction).
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let settings = rondache_server::Settings { listen: vec!["127.0.0.1:0".parse()?], threads: 1, ..Default::default() };
    /// # let node = rondache_server::Node::start(settings)?;
    /// # let client = rondache_client::Client::builder().seeds([node.addr().to_string()]).build().await?;
    /// use rondache_client::cmd;
    ///
    /// // Each reply has the type that belongs to its command.
    /// let (visits, name) = client.pipeline((cmd::incr("visits"), cmd::get::<Option<String>>("user:7"))).await?;
    /// assert_eq!((visits, name), (1, None));
    ///
    /// // As many commands as there are users.
    /// let ages = [7, 8, 9].map(|id| cmd::hget::<Option<u32>>(format!("user:{id}"), "age"));
    /// assert_eq!(client.pipeline(ages).await?, [None, None, None]);
    /// # Ok(()) }
    /// ```
    ///
    /// Returns the error of the first command that failed. The other commands may have been executed.
    /// [`pipeline_each`](Self::pipeline_each) returns their results too.
    pub async fn pipeline<C: Commands>(&self, commands: C) -> Result<C::Replies, ClientError> {
        C::all(self.pipeline_each(commands).await)
    }

    /// Like [`pipeline`](Self::pipeline), but returns a `Result` for each command. Commands that are safe to retry are
    /// retried until the deadline. A retried command may be executed after later commands of the pipeline.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let settings = rondache_server::Settings { listen: vec!["127.0.0.1:0".parse()?], threads: 1, ..Default::default() };
    /// # let node = rondache_server::Node::start(settings)?;
    /// # let client = rondache_client::Client::builder().seeds([node.addr().to_string()]).build().await?;
    /// use rondache_client::cmd;
    ///
    /// let (set, pushed) = client.pipeline_each((cmd::set("a", "text"), cmd::rpush("a", "element"))).await;
    /// assert!(set.is_ok());
    /// assert_eq!(pushed.unwrap_err().code(), Some("WRONGTYPE"));
    /// # Ok(()) }
    /// ```
    pub async fn pipeline_each<C: Commands>(&self, mut commands: C) -> C::Results {
        let mut cmds = Vec::new();
        commands.move_to(&mut cmds);
        commands.results(&mut self.execute_pipeline(&cmds).await.into_iter())
    }

    async fn execute_pipeline(&self, cmds: &[Cmd]) -> Vec<Result<Value, ClientError>> {
        let started = Instant::now();
        let work = self.inner.execute_batch(cmds, started, started + self.deadline);
        if trace::is_enabled() {
            Box::pin(trace::in_pipeline_span(self.inner.config.link.db, cmds.len(), work)).await
        } else {
            work.await
        }
    }
}
