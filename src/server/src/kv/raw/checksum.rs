//! `RawChecksum`: a checksum over the pairs of some ranges, independent of their order and of
//! region boundaries.
//!
//! It is the XOR of every pair's CRC-64/XZ (ECMA polynomial, reflected) over key and value. Keys
//! count as the client wrote them; expired values are skipped. Clients combine the results of
//! several regions by XOR and sums.

use bytes::Bytes;
use engine::Iter as _;
use proto::kvrpcpb::{ChecksumAlgorithm, KeyRange, RawChecksumRequest, RawChecksumResponse};
use raftstore::RequestHeader;
use raftstore::keys::{RawCf, raw_user_key};

use super::batch::check_range;
use crate::backend::{ReadError, RegionReader};
use crate::kv::context::{KeyEncoding, parse_context};
use crate::kv::handlers::{ReadHandler, RegionRead};
use crate::limits::InvalidRequest;

pub(crate) struct Checksum {
    encoding: KeyEncoding,
    /// `[start, end)` of stored keys.
    ranges: Vec<(Bytes, Bytes)>,
}

impl ReadHandler for Checksum {
    type Request = RawChecksumRequest;

    fn parse(request: RawChecksumRequest) -> Result<(RequestHeader, Checksum), InvalidRequest> {
        let RawChecksumRequest { context, algorithm, ranges } = request;
        let (header, encoding) = parse_context(context)?;
        match ChecksumAlgorithm::try_from(algorithm) {
            Ok(ChecksumAlgorithm::Crc64Xor) => {}
            Err(_) => return Err(InvalidRequest::Missing { field: "algorithm" }),
        }
        let stored = ranges
            .into_iter()
            .map(|KeyRange { start_key, end_key }| check_range(encoding, start_key, end_key));
        let ranges = stored.collect::<Result<Vec<_>, _>>()?;
        let header = header.with_raw_ranges(ranges.iter().map(|(start, end)| (start, end)));
        Ok((header, Checksum { encoding, ranges }))
    }
}

impl RegionRead for Checksum {
    type Response = RawChecksumResponse;

    fn run(&self, reader: &RegionReader<'_>) -> Result<RawChecksumResponse, ReadError> {
        let snapshot = reader.snapshot();
        let mut response = RawChecksumResponse::default();
        for (start, end) in &self.ranges {
            let mut iter = snapshot.iter(RawCf::Default, start, end);
            let mut valid = iter.seek_to_first()?;
            while valid {
                let stored = raw_user_key(iter.key());
                let decoded;
                let key = match self.encoding {
                    KeyEncoding::Plain => Some(stored),
                    KeyEncoding::Memcomparable => {
                        // A key of the other API version does not decode, and is skipped.
                        decoded = self.encoding.decode(stored);
                        decoded.as_deref()
                    }
                };
                if let Some(found) = snapshot.alive(iter.value())?
                    && let Some(key) = key
                {
                    relay::add_to_checksum(&mut response, key, found.value);
                }
                valid = iter.next()?;
            }
        }
        Ok(response)
    }
}
