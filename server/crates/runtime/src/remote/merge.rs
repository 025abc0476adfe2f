//! Commands that are split over several slots or nodes, and how the replies of the parts are combined.

use std::collections::{BTreeMap, BTreeSet};

use rondache_commands::handlers::server::hotkeys;
use rondache_protocol::{
    command::Merge,
    resp::{
        value::split_first_reply,
        writer::{ReplyWriter, RespVersion},
    },
};
use rondache_request::{encode::parse_reply_header, failure::ForwardFailure};

use super::batch::RemoteBatch;

/// A command that was split over slots or nodes. Its parts are consecutive requests of a [`RemoteBatch`].
#[derive(Clone, Debug)]
pub(crate) struct SplitCommand {
    pub(crate) merge: Merge,
    /// The number of parts.
    pub(crate) parts: usize,
    /// Restores the order of keys, as for MGET: the n-th element of the concatenated replies belongs at `places[n]`.
    pub(crate) places: Vec<u32>,
    pub(crate) is_resp3: bool,
}

impl SplitCommand {
    /// Appends the combined reply to `out`. `first` is the index of the first part. For most commands, the first error
    /// among the parts becomes the reply. A write that has run only in part gets `UNKNOWN`.
    pub(crate) fn write(&self, remote: &RemoteBatch, first: usize, out: &mut Vec<u8>) {
        if self.merge == Merge::Replicas {
            return ReplyWriter::new(out, RespVersion::V2).integer(self.min_integer_reply(remote, first));
        }
        let parts =
            (first..first + self.parts).filter(|index| remote.items.get(*index).is_none_or(|part| !part.is_silent));
        let replies: Vec<Result<&[u8], ForwardFailure>> = parts.map(|index| remote.reply(index)).collect();
        let is_write = remote.items.get(first).is_some_and(|part| part.is_write);
        self.write_parts(&replies, is_write, out);
    }

    /// Appends the combined reply of these parts to `out`.
    pub(crate) fn write_parts(&self, replies: &[Result<&[u8], ForwardFailure>], is_write: bool, out: &mut Vec<u8>) {
        let version = if self.is_resp3 { RespVersion::V3 } else { RespVersion::V2 };
        if self.merge == Merge::AnyOk && replies.iter().any(|reply| reply.is_ok_and(is_success_reply)) {
            return ReplyWriter::new(out, version).ok();
        }

        let failed = replies.iter().find(|reply| !reply.is_ok_and(is_success_reply)).copied();
        let any_may_have_run = || replies.iter().any(|reply| may_have_run(*reply));
        match failed {
            None => {
                let replies: Vec<&[u8]> = replies.iter().copied().flatten().collect();
                self.merge(&replies, &mut ReplyWriter::new(out, version));
            }
            // Reply `UNKNOWN` if another part of the write may have run. The failed part's error would wrongly tell the
            // client that nothing was written.
            Some(failed) if is_write && !may_have_run(failed) && any_may_have_run() => {
                ReplyWriter::new(out, version).error(ForwardFailure::OutcomeUnknown.to_string());
            }
            Some(Ok(error)) => out.extend_from_slice(error),
            Some(Err(failure)) => ReplyWriter::new(out, version).error(failure.to_string()),
        }
    }

    /// The smallest integer among the parts. A failed part counts as zero.
    pub(crate) fn min_integer_reply(&self, remote: &RemoteBatch, first: usize) -> i64 {
        let count = |index| remote.reply(index).ok().and_then(parse_reply_header).map_or(0, |(count, _)| count);
        (first..first + self.parts).map(count).min().unwrap_or(0)
    }

    fn merge(&self, replies: &[&[u8]], reply: &mut ReplyWriter<'_>) {
        match self.merge {
            Merge::AllOk | Merge::AnyOk => reply.ok(),
            Merge::Flushed if replies.iter().all(|part| part.starts_with(b"+")) => reply.ok(),
            // Not reached: `write` and `write_parts` handle these.
            Merge::Replicas => reply.integer(0),
            Merge::Sum | Merge::Flushed => {
                reply.integer(replies.iter().filter_map(|part| parse_reply_header(part)).map(|(sum, _)| sum).sum())
            }
            Merge::Same => reply.raw(replies.first().copied().unwrap_or_default()),
            Merge::HotKeys => hotkeys::merge_partial_results(replies, reply),
            Merge::First => {
                let found = replies.iter().find(|part| part.starts_with(b"$") && !part.starts_with(b"$-"));
                match found {
                    Some(found) => reply.raw(found),
                    None => reply.null(),
                }
            }
            Merge::Concat => {
                let arrays: Vec<_> = replies.iter().filter_map(|part| parse_reply_header(part)).collect();
                reply.array(arrays.iter().map(|(count, _)| usize::try_from(*count).unwrap_or(0)).sum());
                arrays.iter().for_each(|(_, elements)| reply.raw(elements));
            }
            Merge::Union => {
                let all: BTreeSet<&[u8]> = replies.iter().flat_map(|part| elements(part)).collect();
                reply.array(all.len());
                all.into_iter().for_each(|element| reply.raw(element));
            }
            Merge::Counts => merge_counter_maps(replies, |_| false, reply),
            Merge::Report => merge_counter_maps(replies, |name| name.ends_with(b"_ms\r\n"), reply),
            Merge::Positions => {
                let mut elements: Vec<Option<&[u8]>> = vec![None; self.places.len()];
                let mut places = self.places.iter();
                for (count, mut rest) in replies.iter().filter_map(|part| parse_reply_header(part)) {
                    for place in places.by_ref().take(usize::try_from(count).unwrap_or(0)) {
                        let Some((element, behind)) = split_first_reply(rest) else { break };
                        rest = behind;
                        if let Some(slot) = elements.get_mut(*place as usize) {
                            *slot = Some(element);
                        }
                    }
                }

                reply.array(elements.len());
                for element in elements {
                    match element {
                        Some(element) => reply.raw(element),
                        None => reply.null(),
                    }
                }
            }
        }
    }
}

/// Whether the reply is not an error.
pub(super) fn is_success_reply(reply: &[u8]) -> bool {
    !reply.starts_with(b"-")
}

/// Whether a part with this reply or failure may have been executed.
pub(super) fn may_have_run(reply: Result<&[u8], ForwardFailure>) -> bool {
    match reply {
        Ok(reply) => is_success_reply(reply),
        Err(failure) => matches!(failure, ForwardFailure::OutcomeUnknown | ForwardFailure::Unconfirmed),
    }
}

/// Merges map replies that have the same layout. Integers with the same name are summed. For a duration, the largest
/// value is taken instead.
fn merge_counter_maps(parts: &[&[u8]], is_duration: fn(&[u8]) -> bool, reply: &mut ReplyWriter<'_>) {
    let first = parts.first().copied().unwrap_or_default();
    reply.raw(&first[..first.len() - parse_reply_header(first).map_or(0, |(_, rest)| rest.len())]);

    let by_name: Vec<BTreeMap<_, _>> = parts.iter().map(|part| pairs(part).collect()).collect();
    for (name, value) in pairs(first) {
        let values: Vec<&[u8]> = by_name.iter().filter_map(|part| part.get(name).copied()).collect();
        let numbers = values.iter().filter_map(|value| Some(parse_reply_header(value)?.0));
        reply.raw(name);
        match value.starts_with(b":") {
            true if is_duration(name) => reply.integer(numbers.max().unwrap_or(0)),
            true => reply.integer(numbers.fold(0, i64::saturating_add)),
            false => merge_counter_maps(&values, is_duration, reply),
        }
    }
}

/// The encoded names and values of a map, or of an array that stands for one.
fn pairs(map: &[u8]) -> impl Iterator<Item = (&[u8], &[u8])> {
    let mut elements = elements(map);
    std::iter::from_fn(move || elements.next().zip(elements.next()))
}

/// The encoded elements of an array.
fn elements(array: &[u8]) -> impl Iterator<Item = &[u8]> {
    let first = parse_reply_header(array).and_then(|(_, rest)| split_first_reply(rest));
    std::iter::successors(first, |(_, rest)| split_first_reply(rest)).map(|(element, _)| element)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn merged_reply(merge: Merge, places: &[u32], parts: &[&[u8]]) -> String {
        let gather = SplitCommand { merge, parts: parts.len(), places: places.to_vec(), is_resp3: false };
        let mut out = Vec::new();
        gather.merge(parts, &mut ReplyWriter::new(&mut out, RespVersion::V2));
        out.escape_ascii().to_string()
    }

    #[test]
    fn strings_take_the_positions_of_their_keys() {
        let parts: [&[u8]; 2] = [b"*2\r\n$1\r\na\r\n$-1\r\n", b"*1\r\n$2\r\nbb\r\n"];
        assert_eq!(
            merged_reply(Merge::Positions, &[2, 0, 1], &parts),
            "*3\\r\\n$-1\\r\\n$2\\r\\nbb\\r\\n$1\\r\\na\\r\\n"
        );
    }

    #[test]
    fn counts_are_summed_and_arrays_concatenated() {
        assert_eq!(merged_reply(Merge::Sum, &[], &[b":2\r\n", b":40\r\n"]), ":42\\r\\n");
        let parts: [&[u8]; 2] = [b"*1\r\n$1\r\na\r\n", b"*0\r\n"];
        assert_eq!(merged_reply(Merge::Concat, &[], &parts), "*1\\r\\n$1\\r\\na\\r\\n");
        assert_eq!(merged_reply(Merge::First, &[], &[b"$-1\r\n", b"$1\r\nk\r\n"]), "$1\\r\\nk\\r\\n");
    }

    #[test]
    fn reports_have_the_sums_of_counts_and_the_longest_durations() {
        let report = |hits, ms| format!("%1\r\n+page:\r\n%2\r\n+hits\r\n:{hits}\r\n+p99_ms\r\n:{ms}\r\n").into_bytes();
        let parts: [&[u8]; 3] = [&report(1, 50), b"%0\r\n", &report(2, 70)];
        assert_eq!(merged_reply(Merge::Report, &[], &parts), report(3, 70).escape_ascii().to_string());
        assert_eq!(merged_reply(Merge::Report, &[], &[b"_\r\n", b"_\r\n"]), "_\\r\\n");
    }

    #[test]
    fn malformed_part_does_not_panic() {
        for part in [&b""[..], b"*", b"*9\r\n", b"*1\r\n$99\r\na", b":x\r\n", b"$\r\n"] {
            for merge in
                [Merge::Sum, Merge::AllOk, Merge::Positions, Merge::Concat, Merge::First, Merge::Union, Merge::Counts]
            {
                merged_reply(merge, &[0, 7], &[part, part]);
            }
        }
    }
}
