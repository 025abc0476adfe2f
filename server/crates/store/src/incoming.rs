//! Receives a long string: the socket writes directly into the blocks that the store will keep.
#![allow(unsafe_code)]

use std::{io, mem::MaybeUninit, ptr};

use smallvec::SmallVec;
use socket2::{MaybeUninitSlice, SockRef};

use super::string::{LongString, next_piece_len};

/// The memory that is allocated before any bytes have arrived. After that, the buffer grows with the received bytes, so
/// a client that only announces a long string costs little memory.
const PREALLOCATED_LEN: usize = 128 * 1024;

/// A string that has not been received completely.
#[derive(Debug)]
pub struct IncomingString {
    /// Each piece is filled to its capacity before the next one.
    string: LongString,
    missing: usize,
}

impl IncomingString {
    /// Starts a string of `len` bytes. `begin` contains its first bytes.
    pub fn new(len: usize, begin: &[u8]) -> Self {
        let mut incoming = Self { string: LongString::default(), missing: len };
        incoming.append(begin);
        incoming
    }

    /// Appends bytes that have already been received. Returns how many of them belong to the string.
    pub fn append(&mut self, bytes: &[u8]) -> usize {
        let len = bytes.len().min(self.missing);
        let mut rest = &bytes[..len];
        while !rest.is_empty() {
            self.make_room();
            for piece in self.string.pieces_mut() {
                let (now, later) = rest.split_at(rest.len().min(piece.capacity() - piece.len()));
                piece.extend_from_slice(now);
                self.missing -= now.len();
                rest = later;
            }
        }
        len
    }

    /// The number of bytes that are still missing.
    pub fn missing_len(&self) -> usize {
        self.missing
    }

    /// The number of received bytes.
    pub fn received_len(&self) -> usize {
        self.string.len()
    }

    /// The allocated bytes.
    pub fn memory_usage(&self) -> usize {
        self.string.memory_usage()
    }

    /// Returns the string, which must be complete.
    pub fn finish(self) -> LongString {
        debug_assert_eq!(self.missing, 0);
        self.string
    }

    /// Reserves as much free space as has been received so far (128 KiB at first), or enough for the rest of the
    /// string.
    fn make_room(&mut self) {
        let pieces = self.string.pieces_mut();
        let ahead = pieces.iter().map(Vec::len).sum::<usize>().max(PREALLOCATED_LEN);
        let mut room = pieces.iter().map(|piece| piece.capacity() - piece.len()).sum::<usize>();
        while room < ahead && room < self.missing {
            let len = next_piece_len((self.missing - room).min(ahead));
            pieces.push(Vec::with_capacity(len));
            room += len;
        }
    }

    /// Reads from the socket into the string. Any bytes after the string's end go into `behind`. Returns the number of
    /// bytes read, and whether the socket may have more.
    pub fn receive(&mut self, socket: &SockRef<'_>, behind: &mut [u8]) -> io::Result<(usize, bool)> {
        self.make_room();
        let mut slices: SmallVec<[MaybeUninitSlice<'_>; 8]> = SmallVec::new();
        let mut room = 0;
        for piece in self.string.pieces_mut() {
            let spare = piece.spare_capacity_mut();
            let len = spare.len().min(self.missing - room);
            if len > 0 {
                slices.push(MaybeUninitSlice::new(&mut spare[..len]));
                room += len;
            }
        }

        if room == self.missing {
            room += behind.len();
            // SAFETY: `MaybeUninit<u8>` has the layout of `u8`, and the kernel writes only initialised bytes to the
            // slice.
            let behind = unsafe { &mut *(ptr::from_mut(behind) as *mut [MaybeUninit<u8>]) };
            slices.push(MaybeUninitSlice::new(behind));
        }

        let (received, _) = socket.recv_vectored(&mut slices)?;
        drop(slices);

        let mut left = received.min(self.missing);
        self.missing -= left;
        for piece in self.string.pieces_mut() {
            let len = left.min(piece.capacity() - piece.len());
            // SAFETY: the kernel has filled the slices in order with `received` bytes. The first slices are the pieces'
            // spare capacity, in the same order as here.
            unsafe { piece.set_len(piece.len() + len) };
            left -= len;
        }

        Ok((received, received == room))
    }
}

#[cfg(test)]
mod tests {
    use std::{io::Write, os::unix::net::UnixStream};

    use super::*;

    #[test]
    fn string_is_received_separately_from_what_follows_it() {
        let (mut client, server) = UnixStream::pair().unwrap();
        // One thread writes and reads, so each write must fit into the buffers. Those of macOS hold 8 KiB by default.
        SockRef::from(&client).set_send_buffer_size(128 << 10).unwrap();
        SockRef::from(&server).set_recv_buffer_size(128 << 10).unwrap();

        for len in [20_000, 100_000, 131_072, 131_075, 1_000_000, 1_048_576] {
            let bytes: Vec<u8> = (0..=250).cycle().take(len).collect();
            let mut incoming = IncomingString::new(len, &bytes[..777]);
            let mut behind = [0; 16];
            let mut sent = 777;
            let mut behind_len = 0;

            while sent < len {
                let end = len.min(sent + 50_000);
                client.write_all(&bytes[sent..end]).unwrap();
                if end == len {
                    client.write_all(b"\r\n").unwrap();
                }

                let mut due = end - sent + if end == len { 2 } else { 0 };
                sent = end;
                while due > 0 {
                    let missing = incoming.missing_len();
                    let (received, _) = incoming.receive(&SockRef::from(&server), &mut behind).unwrap();
                    behind_len += received.saturating_sub(missing);
                    due -= received;
                }
            }

            assert_eq!((incoming.missing_len(), behind_len, &behind[..2]), (0, 2, &b"\r\n"[..]));
            let string = incoming.finish();
            assert_eq!(string.pieces().collect::<Vec<_>>().concat(), bytes);
            assert!(string.memory_usage() < len + len / 20, "{} for {len}", string.memory_usage());
        }
    }

    #[test]
    fn announced_string_allocates_little_memory() {
        let incoming = IncomingString::new(512 << 20, b"x");
        assert!(incoming.string.memory_usage() <= 2 * PREALLOCATED_LEN);
    }
}
