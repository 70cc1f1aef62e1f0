//! How long writers have waited for flushes and compactions.

use std::time::Duration;

use rocksdb::properties::DBSTATS;

use super::open_databases::Db;

/// The time for which RocksDB has delayed or stopped writers. Its C API has this sum only in the
/// text of a property.
pub(super) fn write_stalls(db: &Db) -> Option<Duration> {
    parse_stalls(&db.property_value(DBSTATS).ok()??)
}

fn parse_stalls(text: &str) -> Option<Duration> {
    let (_, rest) = text.split_once("Cumulative stall: ")?;
    let (time, _) = rest.split_once(" H:M:S")?;
    let mut seconds = 0.0;
    for part in time.split(':') {
        seconds = 60.0 * seconds + part.parse::<f64>().ok()?;
    }
    Duration::try_from_secs_f64(seconds).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_of_stalls_is_read_from_the_statistics() {
        let directory = tempfile::tempdir().unwrap();
        let db = Db::open_default(directory.path()).unwrap();
        assert_eq!(write_stalls(&db), Some(Duration::ZERO));
        let text = "Cumulative stall: 01:02:3.500 H:M:S, 0.4 percent\n";
        assert_eq!(parse_stalls(text), Some(Duration::from_millis(3_723_500)));
    }
}
