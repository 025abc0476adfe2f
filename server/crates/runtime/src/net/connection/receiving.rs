//! Receives long arguments directly into blocks that the store can keep.
//!
//! A client that only announces a long argument does not get the memory for it: the blocks are allocated as the bytes
//! arrive.
//! ```text
//! *3 $3 SET $1 k $100000 vvvvvv…          pending:  *3 $3 SET $1 k $0
//!                        └ cut here  ──►  incoming: vvvvvv…  ◄── socket
//! ```

use std::{
    io,
    sync::Arc,
    task::{Context, Poll},
};

use rondache_commands::executor::batch::BatchEnd;
use rondache_memory::budget::SMALL_BUFFER_BYTES_MAX;
use rondache_request::args::LongArg;
use rondache_store::{entry::EMBEDDED_LEN_MAX, incoming::IncomingString};

use super::Connection;
use crate::remote::worker::Worker;

/// The size of the next read after a request with a long argument. It is small, so that another long argument can be
/// received straight into its own blocks, and need not be copied from the read buffer.
pub(super) const READ_LEN_AFTER_LONG_ARG: usize = 1024;

/// Up to this length, copying an argument from the read buffer takes less time than another read.
pub(super) const COPIED_ARG_LEN_MAX: usize = 32 * 1024;

/// The lowest index of an argument that may be received straight into the store's blocks. Earlier arguments are command
/// names and keys.
const LONG_ARG_INDEX_MIN: usize = 2;

/// A long argument that is being received.
pub(super) struct IncomingArg {
    index: usize,
    pub(super) string: IncomingString,
}

impl Connection {
    /// Whether the incomplete request ends in an argument that is long enough to be received into separate blocks.
    pub(super) fn ends_in_long_arg(&self, worker: &Worker) -> bool {
        !self.has_more
            && self.long_arg.is_none()
            && self.parser.incomplete_bulk().is_some_and(|bulk| {
                bulk.len > EMBEDDED_LEN_MAX
                    && bulk.index >= LONG_ARG_INDEX_MIN
                    && bulk.len <= worker.runner.settings.query_buffer_len_max
                    && (bulk.len <= SMALL_BUFFER_BYTES_MAX
                        || bulk.start + bulk.len <= self.node.memory.request_len_max())
            })
    }

    /// Stores received bytes that were not executed in `pending`, which must be empty. If they end in the start of a
    /// long argument, that argument goes to `incoming` instead.
    pub(super) fn buffer_unexecuted_input(&mut self, worker: &Worker, rest: &[u8]) {
        self.had_long_arg = self.ends_in_long_arg(worker);
        let Some(bulk) = self.parser.incomplete_bulk().filter(|_| self.had_long_arg) else {
            self.pending.extend_from_slice(rest);
            return;
        };

        let (head, begin) = rest.split_at(bulk.start);
        let header_at = head.iter().rposition(|&byte| byte == b'$').unwrap_or_default();
        self.pending.extend_from_slice(&head[..header_at]);
        self.pending.extend_from_slice(b"$0\r\n");

        let (begin, behind) = begin.split_at(begin.len().min(bulk.len));
        self.pending.extend_from_slice(behind);
        self.parser.restart();

        self.incoming = Some(IncomingArg { index: bulk.index, string: IncomingString::new(bulk.len, begin) });
        self.finish_long_arg_if_complete();
    }

    /// Receives more of a long argument. When it is complete, executes its request.
    pub(super) fn receive_arg(
        &mut self,
        cx: &mut Context<'_>,
        worker: &mut Worker,
        read_buf: &mut [u8],
        out: &mut Vec<u8>,
    ) -> Poll<BatchEnd> {
        let Some(IncomingArg { string, .. }) = &mut self.incoming else { return Poll::Ready(BatchEnd::Drained) };
        let missing = string.missing_len();
        let len = loop {
            if std::task::ready!(self.transport.poll_readable(cx)).is_err() {
                return Poll::Ready(BatchEnd::Close);
            }
            match self.transport.try_read_long_arg(string, read_buf) {
                Ok(0) => return Poll::Ready(BatchEnd::Close),
                Ok(len) => break len,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(_) => return Poll::Ready(BatchEnd::Close),
            }
        };

        self.count_received(worker, len);
        self.finish_long_arg_if_complete();
        if self.incoming.is_some() {
            self.session.client.note_activity(rondache_system::clock::unix_time());
            return Poll::Ready(BatchEnd::Drained);
        }

        self.pending.extend_from_slice(&read_buf[..len - missing]);
        Poll::Ready(self.execute_pending(worker, out))
    }

    pub(super) fn finish_long_arg_if_complete(&mut self) {
        if let Some(arg) = self.incoming.take_if(|arg| arg.string.missing_len() == 0) {
            self.long_arg = Some(LongArg::new(arg.index, Arc::new(arg.string.finish())));
        }
    }
}
