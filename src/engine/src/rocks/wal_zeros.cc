// Writes zeros ahead of the end of the write-ahead log (WAL).
//
// A sync after an append to a growing file also writes the file's size and extents, which on most
// file systems is a commit of their journal. After an overwrite it writes only the data.
//
// Invariant: a WAL file has no zeros at its end once a successor names its size. To recovery they
// look like a torn end, and it would drop the successor. So creating a WAL file ends the zeros of
// the previous one, and with RocksDB's option `async_wal_precreate` no file would get any.
//
// This is C++ because RocksDB's C API cannot wrap a file system. The environment registers itself,
// and `options.rs` selects it by name.

#include <fcntl.h>
#include <unistd.h>

#include <cerrno>
#include <cstdint>
#include <map>
#include <memory>
#include <mutex>
#include <string>
#include <system_error>
#include <utility>

#include "rocksdb/env.h"
#include "rocksdb/file_system.h"
#include "rocksdb/utilities/object_registry.h"

// This is defined in `file_reads.cc`.
std::shared_ptr<rocksdb::FileSystem> NewFlotillaReadFileSystem();

namespace {

using rocksdb::IODebugContext;
using rocksdb::IOOptions;
using rocksdb::IOStatus;

constexpr const char* kName = "FlotillaWalZeros";

// Zeros are written page by page, and end at the boundary of a page.
constexpr uint64_t kPageBytes = 4096;
constexpr uint64_t kAheadBytes = 128 << 10;
// Zeros double what the disk writes, so they are written only if the last `kAheadBytes` of the log
// had this many syncs.
constexpr uint64_t kSyncsMin = 8;

IOStatus LastError(const std::string& path) {
  return IOStatus::IOError(path, std::generic_category().message(errno));
}

// The zeros of one file. They have a descriptor of their own, because RocksDB's is private.
class Zeros {
 public:
  Zeros(std::string path, int descriptor) : path_(std::move(path)), descriptor_(descriptor) {}
  Zeros(const Zeros&) = delete;
  Zeros& operator=(const Zeros&) = delete;
  ~Zeros() { close(descriptor_); }

  void OnSync() {
    const std::lock_guard lock(mutex_);
    syncs_ += 1;
  }

  void OnAppended(uint64_t bytes) {
    const std::lock_guard lock(mutex_);
    log_end_ += bytes;
    if (log_end_ >= window_end_) {
      window_end_ = (log_end_ + kAheadBytes) / kPageBytes * kPageBytes;
      if (std::exchange(syncs_, 0) >= kSyncsMin && !is_removed_) {
        Fill();
      }
    }
  }

  // Cuts the zeros off for good. This is durable on return.
  IOStatus Remove() {
    const std::lock_guard lock(mutex_);
    is_removed_ = true;
    if (zeros_end_ > log_end_ &&
        (ftruncate(descriptor_, static_cast<off_t>(log_end_)) != 0 || fsync(descriptor_) != 0)) {
      return LastError(path_);
    }
    zeros_end_ = 0;
    return IOStatus::OK();
  }

 private:
  // A failure only leaves fewer zeros. If the disk is full, RocksDB's own write reports it.
  void Fill() {
    static constexpr char kPage[kPageBytes] = {};
    zeros_end_ = window_end_;
    for (uint64_t at = log_end_; at < zeros_end_;) {
      const uint64_t bytes = kPageBytes - at % kPageBytes;
      if (pwrite(descriptor_, kPage, bytes, static_cast<off_t>(at)) <= 0) {
        return;
      }
      at += bytes;
    }
  }

  const std::string path_;
  const int descriptor_;
  std::mutex mutex_;
  uint64_t log_end_ = 0;
  uint64_t zeros_end_ = 0;
  // When the log reaches this size, the syncs since the last time decide about further zeros.
  uint64_t window_end_ = 0;
  uint64_t syncs_ = 0;
  bool is_removed_ = false;
};

// RocksDB appends to a WAL file, and creates its successor, on one thread at a time. Only a sync
// runs beside that.
class WalFile final : public rocksdb::FSWritableFileOwnerWrapper {
 public:
  WalFile(std::unique_ptr<FSWritableFile> file, std::shared_ptr<Zeros> zeros)
      : FSWritableFileOwnerWrapper(std::move(file)), zeros_(std::move(zeros)) {}

  IOStatus Append(const rocksdb::Slice& data, const IOOptions& options,
                  IODebugContext* debug) override {
    const IOStatus status = target()->Append(data, options, debug);
    if (status.ok()) {
      zeros_->OnAppended(data.size());
    }
    return status;
  }

  IOStatus Append(const rocksdb::Slice& data, const IOOptions& options,
                  const rocksdb::DataVerificationInfo&, IODebugContext* debug) override {
    return Append(data, options, debug);
  }

  IOStatus Sync(const IOOptions& options, IODebugContext* debug) override {
    zeros_->OnSync();
    return target()->Sync(options, debug);
  }

  IOStatus Close(const IOOptions& options, IODebugContext* debug) override {
    const IOStatus removed = zeros_->Remove();
    const IOStatus closed = target()->Close(options, debug);
    return removed.ok() ? closed : removed;
  }

 private:
  const std::shared_ptr<Zeros> zeros_;
};

class WalFileSystem final : public rocksdb::FileSystemWrapper {
 public:
  WalFileSystem() : FileSystemWrapper(NewFlotillaReadFileSystem()) {}

  const char* Name() const override { return kName; }

  IOStatus NewWritableFile(const std::string& path, const rocksdb::FileOptions& options,
                           std::unique_ptr<rocksdb::FSWritableFile>* file,
                           IODebugContext* debug) override {
    if (!path.ends_with(".log")) {
      return target()->NewWritableFile(path, options, file, debug);
    }
    const std::string directory = path.substr(0, path.rfind('/'));
    const std::shared_ptr<Zeros> previous = Newest(directory);
    IOStatus status = previous ? previous->Remove() : IOStatus::OK();
    if (status.ok()) {
      status = target()->NewWritableFile(path, options, file, debug);
    }
    // Without a second descriptor, the file gets no zeros.
    const int descriptor = status.ok() ? open(path.c_str(), O_WRONLY | O_CLOEXEC) : -1;
    if (descriptor >= 0) {
      const auto zeros = std::make_shared<Zeros>(path, descriptor);
      *file = std::make_unique<WalFile>(std::move(*file), zeros);
      const std::lock_guard lock(mutex_);
      newest_[directory] = zeros;
    }
    return status;
  }

 private:
  std::shared_ptr<Zeros> Newest(const std::string& directory) {
    const std::lock_guard lock(mutex_);
    std::erase_if(newest_, [](const auto& entry) { return entry.second.expired(); });
    return newest_[directory].lock();
  }

  std::mutex mutex_;
  // The zeros of the newest WAL file in each directory.
  std::map<std::string, std::weak_ptr<Zeros>> newest_;
};

[[maybe_unused]] const auto& registered =
    rocksdb::ObjectLibrary::Default()->AddFactory<rocksdb::Env>(
        kName, [](const std::string&, std::unique_ptr<rocksdb::Env>*, std::string*) {
          // The environment is never destroyed, because RocksDB's threads outlive static objects.
          static rocksdb::Env* const environment =
              rocksdb::NewCompositeEnv(std::make_shared<WalFileSystem>()).release();
          return environment;
        });

}  // namespace
