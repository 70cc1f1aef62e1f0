// Stops trying to compress each block of a file while the blocks do not shrink.
//
// Values are often compressed or encrypted already, and each flush and compaction would try them
// again. After a run of blocks that did not shrink, an eighth of the run's length is stored without
// an attempt. One block that shrinks ends the run. The format of the files does not change.
//
// RocksDB's own `AutoSkipCompressorManager` gives up when half of the blocks do not shrink, which
// can nearly double the space of mixed data.
//
// This is C++ because RocksDB's C API cannot wrap a compressor. The manager registers itself, and
// `options.rs` selects it by name.

#include <algorithm>
#include <cstddef>
#include <memory>
#include <string>
#include <utility>

#include "rocksdb/advanced_compression.h"
#include "rocksdb/utilities/object_registry.h"

namespace {

using rocksdb::CompressionType;
using rocksdb::Compressor;

constexpr const char* kName = "FlotillaCompressionBackoff";

// The bytes that are skipped between two attempts are this fraction (1/n) of the run, up to a limit.
constexpr size_t kRunDivisor = 8;
constexpr size_t kSkippedBytesMax = 1 << 20;

// An instance serves one kind of block in one file. Only one thread uses it, because parallel
// compression is off.
class BackoffCompressor final : public rocksdb::CompressorWrapper {
 public:
  using CompressorWrapper::CompressorWrapper;

  const char* Name() const override { return kName; }

  std::unique_ptr<Compressor> Clone() const override {
    return std::make_unique<BackoffCompressor>(wrapped_->Clone());
  }

  std::unique_ptr<Compressor> MaybeCloneSpecialized(rocksdb::CacheEntryRole kind,
                                                    DictConfigArgs&& dictionary) const override {
    return std::make_unique<BackoffCompressor>(
        wrapped_->CloneMaybeSpecialized(kind, std::move(dictionary)));
  }

  rocksdb::Status CompressBlock(rocksdb::Slice block, char* output, size_t* output_bytes,
                                CompressionType* type, ManagedWorkingArea* area) override {
    run_bytes_ += block.size();
    if (block.size() <= bytes_to_skip_) {
      bytes_to_skip_ -= block.size();
      *type = rocksdb::kNoCompression;
      *output_bytes = 0;
      return rocksdb::Status::OK();
    }
    const rocksdb::Status status = wrapped_->CompressBlock(block, output, output_bytes, type, area);
    if (*type != rocksdb::kNoCompression) {
      run_bytes_ = 0;
    }
    bytes_to_skip_ = std::min(run_bytes_ / kRunDivisor, kSkippedBytesMax);
    return status;
  }

 private:
  // The size of the blocks since the last one that was compressed.
  size_t run_bytes_ = 0;
  size_t bytes_to_skip_ = 0;
};

class BackoffManager final : public rocksdb::CompressionManagerWrapper {
 public:
  BackoffManager() : CompressionManagerWrapper(rocksdb::GetBuiltinV2CompressionManager()) {}

  const char* Name() const override { return kName; }

  std::unique_ptr<Compressor> GetCompressorForSST(const rocksdb::FilterBuildingContext& context,
                                                  const rocksdb::CompressionOptions& options,
                                                  CompressionType type) override {
    std::unique_ptr<Compressor> builtin = wrapped_->GetCompressorForSST(context, options, type);
    return builtin ? std::make_unique<BackoffCompressor>(std::move(builtin)) : nullptr;
  }
};

[[maybe_unused]] const auto& registered =
    rocksdb::ObjectLibrary::Default()->AddFactory<rocksdb::CompressionManager>(
        kName,
        [](const std::string&, std::unique_ptr<rocksdb::CompressionManager>* owner, std::string*) {
          *owner = std::make_unique<BackoffManager>();
          return owner->get();
        });

}  // namespace
