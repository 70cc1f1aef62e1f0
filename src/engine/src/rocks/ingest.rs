//! Bulk loading: the pairs are written to an SST file, which is then moved into the database.
//!
//! File names come from a counter, never from data that a peer has sent.

use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;

use bytes::Bytes;
use rocksdb::{IngestExternalFileOptions, SstFileWriter};

use super::RocksEngine;
use super::errors::{classify, io_error};
use super::open_databases::cf_handle;
use crate::{Cf, Error, Result};

/// Directory for files that are being ingested, within the data directory.
const INGEST_DIR: &str = "ingest";

/// Why an ingest failed.
enum IngestError {
    /// The source of the pairs failed, or they are not sorted. The engine remains usable.
    Source(Error),
    /// Writing or ingesting the file failed. The engine is poisoned.
    Disk(Error),
}

impl RocksEngine {
    pub(super) fn ingest_sorted(
        &self,
        cf: Cf,
        sorted: &mut dyn Iterator<Item = Result<(Bytes, Bytes)>>,
    ) -> Result<()> {
        let number = self.ingest_number.fetch_add(1, Ordering::Relaxed);
        let file = self.path.join(INGEST_DIR).join(format!("{number}.sst"));
        let outcome = self
            .write_file(cf, sorted, &file)
            .and_then(|pairs| if pairs == 0 { Ok(()) } else { self.link_file(cf, &file) });
        match outcome {
            Ok(()) => Ok(()),
            Err(IngestError::Source(error)) => {
                // If this fails, the next start removes the file.
                let _ = std::fs::remove_file(&file);
                Err(error)
            }
            Err(IngestError::Disk(error)) => Err(self.poison(error)),
        }
    }

    /// Writes and syncs the file; returns the number of pairs. Without pairs there is no file.
    fn write_file(
        &self,
        cf: Cf,
        sorted: &mut dyn Iterator<Item = Result<(Bytes, Bytes)>>,
        file: &Path,
    ) -> std::result::Result<u64, IngestError> {
        let disk = |error| IngestError::Disk(classify("write a file to ingest", error));
        let options = self.options.family_options(cf);
        let mut writer = SstFileWriter::create(&options);
        let mut pairs = 0;
        let mut last = Bytes::new();
        for pair in sorted {
            let (key, value) = pair.map_err(IngestError::Source)?;
            if pairs == 0 {
                writer.open(file).map_err(disk)?;
            } else if key <= last {
                return Err(IngestError::Source(Error::Unsorted { position: pairs }));
            }
            writer.put(&key, &value).map_err(disk)?;
            pairs += 1;
            last = key;
        }
        if pairs > 0 {
            writer.finish().map_err(disk)?;
        }
        Ok(pairs)
    }

    fn link_file(&self, cf: Cf, file: &PathBuf) -> std::result::Result<(), IngestError> {
        let file_bytes = file.metadata().map_or(0, |file| file.len());
        let mut options = IngestExternalFileOptions::default();
        options.set_move_files(true);
        // A compaction takes a snapshot at sequence number 0 for no snapshot, and drops its data.
        // While a snapshot exists, the file gets a number, so no data are ever visible at 0.
        let _snapshot = (self.db.latest_sequence_number() == 0).then(|| self.db.snapshot());
        self.begun_ingests.fetch_add(1, Ordering::SeqCst);
        self.db
            .ingest_external_file_cf_opts(cf_handle(&self.db, cf), &options, vec![file])
            .map_err(|error| IngestError::Disk(classify("ingest a file", error)))?;
        self.ingests.fetch_add(1, Ordering::SeqCst);
        self.db.reports.written(file_bytes);
        Ok(())
    }
}

/// Removes files of bulk loads that a crash has interrupted, and creates the directory.
pub(super) fn remove_unfinished_files(path: &Path) -> Result<()> {
    let directory = path.join(INGEST_DIR);
    if directory.exists() {
        std::fs::remove_dir_all(&directory).map_err(|e| io_error("clear ingest files", &e))?;
    }
    std::fs::create_dir(&directory).map_err(|e| io_error("create the ingest directory", &e))
}
