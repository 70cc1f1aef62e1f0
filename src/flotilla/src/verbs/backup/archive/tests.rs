//! Round trips of the file format, and damage of every byte and frame.

use proptest::collection::vec;
use proptest::prelude::any;
use proptest::sample::Index;
use proptest::test_runner::{Config, TestRng, TestRunner};

use super::*;

fn entry(key: &str) -> Entry {
    Entry { key: key.to_owned().into(), value: "value".into(), expires_at_ms: 7 }
}

fn block(plain: &[u8]) -> Vec<u8> {
    let mut encoder = ZlibEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(plain).unwrap();
    encoder.finish().unwrap()
}

fn writer() -> Writer<Vec<u8>> {
    let header = Header { cluster_id: 1, created: 3, timestamp: 2, prefix: "k".into() };
    Writer::start(Vec::new(), header).unwrap()
}

/// A file with a block in each section, and the offsets of the blocks.
fn small_file() -> (Vec<u8>, [usize; 4]) {
    let mut writer = writer();
    let offsets = Section::ALL.map(|section| {
        let offset = writer.output.len();
        writer.append(section, &[entry("k1"), entry("k2")]).unwrap();
        offset
    });
    writer.finish().unwrap();
    assert_eq!(read(&writer.output).unwrap().0, writer.summary);
    (writer.output, offsets)
}

fn read(file: &[u8]) -> Result<(Summary, Vec<Entry>), ReadError> {
    let (mut reader, mut entries) = (Reader::start(file)?, Vec::new());
    while let Some(block) = reader.next_block()? {
        entries.extend(block.entries);
    }
    Ok((reader.summary, entries))
}

#[test]
fn entries_and_totals_do_not_depend_on_pages() {
    let entries: Vec<Entry> = (0..2500).map(|number| entry(&format!("k{number:04}"))).collect();
    let [whole, paged] = [2500, 700].map(|page| {
        let mut writer = writer();
        entries.chunks(page).for_each(|page| writer.append(Section::Raw, page).unwrap());
        writer.finish().unwrap();
        let (summary, found) = read(&writer.output).unwrap();
        assert_eq!(found, entries);
        assert!(summary.file_bytes < summary.data_bytes(), "compressed: {summary:?}");
        summary.totals
    });
    assert_eq!(whole, paged);
}

#[test]
fn every_truncation_and_every_flipped_bit_is_found() {
    let (file, _) = small_file();
    for at in 0..file.len() {
        assert!(matches!(read(&file[..at]), Err(ReadError::Incomplete)), "{at} bytes");
        for bit in 0..8 {
            let mut damaged = file.clone();
            damaged[at] ^= 1 << bit;
            assert!(read(&damaged).is_err(), "byte {at}, bit {bit}");
        }
    }
}

#[test]
fn missing_repeated_and_additional_frames_are_found() {
    let (file, [_, second, third, _]) = small_file();
    for (end, start) in [(second, third), (third, second), (file.len(), 0)] {
        let damaged = [&file[..end], &file[start..]].concat();
        assert!(matches!(read(&damaged), Err(ReadError::Damaged(..))), "{end}, {start}");
    }
}

#[test]
fn invalid_frames_with_right_checksums_are_refused() {
    let record = |key: u8| [&[0, 0, 0, 1, key][..], &[0; 12]].concat();
    for (what, kind, payload) in [
        ("an unknown section", 4, block(&record(b'k'))),
        ("not compressed", 1, record(b'k')),
        ("outside the prefix", 1, block(&record(b'x'))),
        ("a key twice", 1, block(&record(b'k').repeat(2))),
        ("a length beyond the block", 1, block(&[0xff; 20])),
        ("wrong totals", END_FRAME, vec![1; 80]),
    ] {
        let mut writer = writer();
        writer.frame(kind, &payload).unwrap();
        assert!(matches!(read(&writer.output), Err(ReadError::Damaged(..))), "{what}");
    }
    let mut newer = Writer::resume(MAGIC.to_vec(), Summary::default());
    newer.frame(HEADER_FRAME, &2_u32.to_be_bytes()).unwrap();
    assert!(matches!(read(&newer.output), Err(ReadError::Version(2))));
}

/// Damage below the checksums reaches the parsers of the header, of zlib and of the entries.
#[test]
fn mutated_payloads_with_right_checksums_give_an_error_or_the_saved_pairs() {
    let (file, _) = small_file();
    let pairs = |entries: Vec<Entry>| entries.into_iter().map(|entry| (entry.key, entry.value));
    let (_, saved) = read(&file).unwrap();
    let mut reader = Reader { input: &file[MAGIC.len()..], summary: Summary::default() };
    let frames: Vec<_> = std::iter::from_fn(|| reader.frame().ok()).collect();
    let edits = vec((any::<Index>(), 0..3_usize, vec(any::<u8>(), 0..3)), 1..3);
    let config = Config { cases: 3000, failure_persistence: None, ..Config::default() };
    let rng = TestRng::deterministic_rng(config.rng_algorithm);
    let damage = (0..frames.len(), any::<bool>(), edits);
    let outcome = TestRunner::new_with_rng(config, rng).run(&damage, |(frame, unpack, edits)| {
        let (mut frames, mut bytes) = (frames.clone(), Vec::new());
        let payload = &mut frames[frame].1;
        let is_unpacked = unpack && ZlibDecoder::new(&payload[..]).read_to_end(&mut bytes).is_ok();
        if !is_unpacked {
            bytes = payload.to_vec();
        }
        for (at, removed, inserted) in edits {
            let at = at.index(bytes.len());
            bytes.splice(at..bytes.len().min(at + removed), inserted);
        }
        *payload = if is_unpacked { block(&bytes) } else { bytes }.into();
        let mut writer = Writer::resume(MAGIC.to_vec(), Summary::default());
        frames.iter().for_each(|(kind, payload)| writer.frame(*kind, payload).unwrap());
        if let Ok((_, found)) = read(&writer.output) {
            assert!(pairs(found).eq(pairs(saved.clone())));
        }
        Ok(())
    });
    outcome.unwrap();
}
