//! The part of the records that a restricted client gets.

use bytes::Bytes;
use proto::flotillapb::HistoryResponse;
use proto::keys::prefix_end;

use super::ranges::{ends_before, prefixes_overlap};

/// Removes all that does not concern the keys with this prefix, and the locations of backups.
pub fn restrict_history(response: &mut HistoryResponse, prefix: &[u8]) {
    let end = prefix_end(prefix);
    if let Some(record) = &mut response.breaks {
        record.breaks.retain(|one| one.overlaps(prefix, &end));
        for one in &mut record.breaks {
            if one.start_key < prefix {
                one.start_key = Bytes::copy_from_slice(prefix);
            }
            if ends_before(&end, &one.end_key) {
                one.end_key = end.clone();
            }
        }
    }
    if let Some(record) = &mut response.registrations {
        record.gateways.retain(|gateway| prefixes_overlap(&gateway.prefix, prefix));
        record.backups.retain(|backup| prefixes_overlap(&backup.prefix, prefix));
        for backup in &mut record.backups {
            backup.location.clear();
        }
    }
}
