//! The checksum of raw pairs: the XOR of each pair's CRC-64/XZ over its key and value.

use client::ScanOptions;
use crc::{CRC_64_XZ, Crc};
use proto::kvrpcpb::{ChecksumAlgorithm, KeyRange, RawChecksumRequest, RawChecksumResponse};

use super::{Execution, Stop};

/// Adds one pair to a checksum and its totals.
pub fn add_to_checksum(sum: &mut RawChecksumResponse, key: &[u8], value: &[u8]) {
    static CRC64: Crc<u64> = Crc::<u64>::new(&CRC_64_XZ);
    let mut digest = CRC64.digest();
    digest.update(key);
    digest.update(value);
    sum.checksum ^= digest.finalize();
    sum.total_kvs += 1;
    sum.total_bytes += (key.len() + value.len()) as u64;
}

pub(super) async fn of_ranges(
    execution: &Execution<'_>,
    RawChecksumRequest { context, algorithm, ranges }: RawChecksumRequest,
) -> Result<RawChecksumResponse, Stop> {
    if algorithm != ChecksumAlgorithm::Crc64Xor as i32 {
        return Err(Stop::invalid("the algorithm must be Crc64_Xor"));
    }
    let client = execution.client(context, "").await?;
    let mut sum = RawChecksumResponse::default();
    for KeyRange { start_key, end_key } in ranges {
        let mut scanner = client.scan(ScanOptions::range(start_key, end_key));
        while let Some(page) = scanner.next_page().await? {
            execution.cover(page.iter().map(|(key, value)| key.len() + value.len()).sum())?;
            for (key, value) in page {
                add_to_checksum(&mut sum, &key, &value);
            }
        }
    }
    Ok(sum)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_pair_has_the_published_check_value_of_the_algorithm() {
        let mut sum = RawChecksumResponse::default();
        add_to_checksum(&mut sum, b"1234", b"56789");
        assert_eq!((sum.checksum, sum.total_kvs, sum.total_bytes), (0x995d_c9bb_df19_39fa, 1, 9));
    }
}
