//! `# Keyspace`: the number of keys in each database.
//!
//! At the main port these are the keys of the whole cluster, like those of DBSIZE: the entry node adds up the reports
//! of all owners. At the redirect port they are the keys of this node, as in Redis Cluster.

use std::collections::BTreeMap;

use super::Report;
use crate::command::{args::Args, ctx::Ctx};

/// The section's title. The section must be the last of a report.
const TITLE: &str = "# Keyspace\r\n";

/// The numbers of keys, of keys with a TTL, and of hashes with a field that has one.
type Counts = [usize; 3];

pub(super) fn keyspace(report: &mut Report, ctx: &mut Ctx<'_, '_>) {
    for (db, size) in ctx.ks.db_sizes().iter().enumerate() {
        write(report, db, [size.keys, size.volatile, size.hashes_with_field_deadlines]);
    }
}

fn write(report: &mut Report, db: usize, [keys, volatile, hashes]: Counts) {
    if keys > 0 {
        // Computing the average TTL would require reading every key.
        report.line(format_args!("db{db}:keys={keys},expires={volatile},avg_ttl=0,keys_with_volatile_items={hashes}"));
    }
}

/// Whether a call of INFO includes this section.
pub(crate) fn is_asked_for(args: &Args<'_>) -> bool {
    args.len() == 1 || ["keyspace", "default", "all", "everything"].iter().any(|word| super::asks_for(args, word))
}

/// Returns the first report, with the keys of all `reports` added up.
pub(crate) fn merge(reports: &[&str]) -> String {
    let mut sizes: BTreeMap<usize, Counts> = BTreeMap::new();
    let sections = reports.iter().filter_map(|report| report.split_once(TITLE));
    for (db, counts) in sections.flat_map(|(_, section)| section.lines().filter_map(read)) {
        sizes.entry(db).or_default().iter_mut().zip(counts).for_each(|(sum, count)| *sum += count);
    }
    let own = reports.first().and_then(|report| report.split_once(TITLE)).map_or("", |(before, _)| before);
    let mut merged = Report { text: format!("{own}{TITLE}") };
    sizes.into_iter().for_each(|(db, counts)| write(&mut merged, db, counts));
    merged.text
}

/// Parses the line of a database.
fn read(line: &str) -> Option<(usize, Counts)> {
    let (db, fields) = line.strip_prefix("db")?.split_once(':')?;
    let count = |name| fields.split(',').find_map(|field| field.strip_prefix(name)?.parse().ok()).unwrap_or(0);
    Some((db.parse().ok()?, ["keys=", "expires=", "keys_with_volatile_items="].map(count)))
}

#[cfg(test)]
mod tests {
    use super::merge;

    #[test]
    fn first_report_gets_the_sum_of_all_keys() {
        let own =
            "# Server\r\nport:1\r\n\r\n# Keyspace\r\ndb0:keys=2,expires=1,avg_ttl=0,keys_with_volatile_items=1\r\n";
        let other = "# Keyspace\r\ndb0:keys=3,expires=0,avg_ttl=0\r\ndb9:keys=1,expires=1,avg_ttl=0\r\n";
        let merged = "# Server\r\nport:1\r\n\r\n# Keyspace\r\n\
            db0:keys=5,expires=1,avg_ttl=0,keys_with_volatile_items=1\r\n\
            db9:keys=1,expires=1,avg_ttl=0,keys_with_volatile_items=0\r\n";
        assert_eq!(merge(&[own, other, "-ERR", ""]), merged);
    }
}
