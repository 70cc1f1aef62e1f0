// Ends the output files of a compaction at gaps in the key space, and at a largest size.
//
// Rows are often appended under several prefixes. A file that holds the end of one prefix and the
// beginning of the next overlaps all later rows of the first, so compactions rewrite it again and
// again. If files end at these gaps, new files overlap nothing and move down the levels unread.
//
// Many small prefixes would make as many small files, so a compaction ends only its first few files
// at gaps. Later compactions find the other gaps that matter, because rows arrive there. A manual
// compaction ignores gaps: the cleaner joins small files with it.
//
// This is C++ because RocksDB's C API has a partitioner only for prefixes of a fixed length. The
// factory registers itself, and `options.rs` selects it by name:
// `FlotillaGaps:<least bytes of a file>:<most bytes>`.

#include <algorithm>
#include <cstdint>
#include <memory>
#include <string>

#include "rocksdb/sst_partitioner.h"
#include "rocksdb/utilities/object_registry.h"

namespace {

constexpr const char* kName = "FlotillaGaps";

// Two keys have a gap between them if they share this many bytes fewer than all keys of the file
// do. A difference of one byte is the usual carry of a counter, or the next of random keys.
constexpr size_t kGapBytesMin = 2;

// Most data are in the last level, and nothing moves down from there.
constexpr int kLastLevel = 6;
constexpr int kLastLevelGapsMax = 2;
constexpr int kGapsMax = 32;

struct FileBytes {
  // Smaller files go on across a gap.
  uint64_t min;
  uint64_t max;
};

class GapPartitioner final : public rocksdb::SstPartitioner {
 public:
  GapPartitioner(FileBytes limits, int gaps_max) : limits_(limits), gaps_left_(gaps_max) {}

  const char* Name() const override { return kName; }

  rocksdb::PartitionerResult ShouldPartition(const rocksdb::PartitionerRequest& request) override {
    const size_t shared = request.prev_user_key->difference_offset(*request.current_user_key);
    // RocksDB also ends files for reasons of its own, and only the size shows it.
    const bool is_new_file = request.current_output_file_size < file_bytes_;
    file_bytes_ = request.current_output_file_size;
    const bool is_gap = !is_new_file && shared + kGapBytesMin <= file_prefix_;
    const bool ends_at_gap = is_gap && gaps_left_ > 0 && file_bytes_ >= limits_.min;
    if (ends_at_gap || (!is_new_file && file_bytes_ >= limits_.max)) {
      gaps_left_ -= ends_at_gap ? 1 : 0;
      file_bytes_ = UINT64_MAX;
      return rocksdb::kRequired;
    }
    file_prefix_ = is_new_file ? shared : std::min(file_prefix_, shared);
    return rocksdb::kNotRequired;
  }

  bool CanDoTrivialMove(const rocksdb::Slice&, const rocksdb::Slice&) override { return true; }

 private:
  const FileBytes limits_;
  int gaps_left_;
  // The size of the current file, or the maximum before a file begins.
  uint64_t file_bytes_ = UINT64_MAX;
  // The length of the prefix that all keys of the current file share.
  size_t file_prefix_ = 0;
};

class GapPartitionerFactory final : public rocksdb::SstPartitionerFactory {
 public:
  explicit GapPartitionerFactory(const std::string& id)
      : id_(id),
        limits_{std::stoull(id.substr(id.find(':') + 1)),
                std::stoull(id.substr(id.rfind(':') + 1))} {}

  const char* Name() const override { return kName; }

  // RocksDB writes this to its options file, and reads it back to verify that file.
  std::string GetId() const override { return id_; }

  std::unique_ptr<rocksdb::SstPartitioner> CreatePartitioner(
      const rocksdb::SstPartitioner::Context& context) const override {
    const int gaps_max = context.output_level == kLastLevel ? kLastLevelGapsMax : kGapsMax;
    return std::make_unique<GapPartitioner>(limits_, context.is_manual_compaction ? 0 : gaps_max);
  }

 private:
  const std::string id_;
  const FileBytes limits_;
};

[[maybe_unused]] const auto& registered =
    rocksdb::ObjectLibrary::Default()->AddFactory<rocksdb::SstPartitionerFactory>(
        rocksdb::ObjectLibrary::PatternEntry(kName, false).AddNumber(":").AddNumber(":"),
        [](const std::string& id, std::unique_ptr<rocksdb::SstPartitionerFactory>* owner,
           std::string*) {
          *owner = std::make_unique<GapPartitionerFactory>(id);
          return owner->get();
        });

}  // namespace
