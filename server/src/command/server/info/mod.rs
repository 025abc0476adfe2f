//! INFO: a report about the node. There is one file per group of sections.

mod clients;
mod commands;
mod cpu;
pub(crate) mod keyspace;
mod memory;
mod roles;
mod server;
mod shield;
mod stats;

use std::fmt::{Display, Write as _};

pub(super) use memory::{Figures, ratio};

use crate::command::{CommandResult, args::Args, ctx::Ctx};

/// Writes one section.
type Section = fn(&mut Report, &mut Ctx<'_, '_>);

/// The sections in order: name, title, whether INFO shows it by default, and the function that writes it.
const SECTIONS: [(&str, &str, bool, Section); 14] = [
    ("server", "Server", true, server::server),
    ("clients", "Clients", true, clients::clients),
    ("memory", "Memory", true, memory::memory),
    ("persistence", "Persistence", true, roles::persistence),
    ("stats", "Stats", true, stats::stats),
    ("shield", "Shield", true, shield::shield),
    ("replication", "Replication", true, roles::replication),
    ("cpu", "CPU", true, cpu::cpu),
    ("modules", "Modules", true, roles::modules),
    ("commandstats", "Commandstats", false, commands::commandstats),
    ("errorstats", "Errorstats", true, commands::errorstats),
    ("latencystats", "Latencystats", false, commands::latencystats),
    ("cluster", "Cluster", true, roles::cluster),
    ("keyspace", "Keyspace", true, keyspace::keyspace),
];

/// The report's text.
#[derive(Debug, Default)]
struct Report {
    text: String,
}

impl Report {
    fn title(&mut self, title: &str) {
        let gap = if self.text.is_empty() { "" } else { "\r\n" };
        self.line(format_args!("{gap}# {title}"));
    }

    fn field(&mut self, name: &str, value: impl Display) {
        self.line(format_args!("{name}:{value}"));
    }

    /// Adds fields about parts that Valkey has and this server has not. Dashboards expect them.
    fn zeros(&mut self, names: &str) {
        names.split(' ').for_each(|name| self.field(name, 0));
    }

    fn line(&mut self, line: impl Display) {
        // Writing to a String cannot fail.
        let _ = write!(self.text, "{line}\r\n");
    }
}

fn asks_for(args: &Args<'_>, word: &str) -> bool {
    args.from(1).any(|arg| arg.eq_ignore_ascii_case(word.as_bytes()))
}

/// `INFO [section …]`
pub(super) fn info(ctx: &mut Ctx<'_, '_>, args: &Args<'_>) -> CommandResult {
    let asked = |word: &str| asks_for(args, word);
    let is_all = asked("all") || asked("everything");
    let is_default = args.len() == 1 || asked("default");
    let mut report = Report::default();
    for (name, title, by_default, write) in SECTIONS {
        if is_all || is_default && by_default || asked(name) {
            report.title(title);
            write(&mut report, ctx);
        }
    }
    ctx.reply.verbatim(*b"txt", report.text.as_bytes());
    Ok(())
}
