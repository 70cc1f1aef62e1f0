// Lets a thread decide whether it waits for the disk, and tells it how much of a log it has read.
//
// The thread is asked (`file_reads.rs`) unless a read of a data file is served by the page cache.
// That takes two system calls:
//
// 1. `mincore` tells whether the pages are cached. RWF_NOWAIT alone would start to read missing
//    ones, and so wait for the file's extents and for a place in the queue of the disk.
// 2. The read has RWF_NOWAIT, because a page may be evicted in between.
//
// On a file system that lacks either, the thread is asked before every read. On other systems than
// Linux it is asked only before a file is opened.

#include <fcntl.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <sys/uio.h>
#include <unistd.h>

#include <algorithm>
#include <atomic>
#include <cerrno>
#include <cstdint>
#include <memory>
#include <string>
#include <system_error>
#include <utility>
#include <vector>

#include "rocksdb/file_system.h"

namespace {

using rocksdb::IODebugContext;
using rocksdb::IOOptions;
using rocksdb::IOStatus;

// This is `Wait` of `reads.rs`.
enum class Wait : uint8_t { kBlock = 0, kLargeBlock = 1, kFile = 2 };

// These are set once, before the first database is opened.
struct {
  bool (*is_attempt)();
  bool (*ask_to_wait)(Wait);
  void (*on_log_read)(uint64_t);
} reader;

IOStatus Refusal() { return IOStatus::IOError("the read would wait for the disk"); }

#ifdef RWF_NOWAIT
constexpr size_t kLargeBytes = 256 << 10;

// Tells which parts of a file are in the page cache. `mincore` needs a mapping for that, which is
// never accessed and so takes no memory.
class CachedPages {
 public:
  explicit CachedPages(int descriptor) {
    struct stat status = {};
    if (fstat(descriptor, &status) == 0) {
      bytes_ = static_cast<size_t>(status.st_size);
      mapping_ = mmap(nullptr, bytes_, PROT_NONE, MAP_SHARED, descriptor, 0);
    }
  }
  CachedPages(const CachedPages&) = delete;
  CachedPages& operator=(const CachedPages&) = delete;
  ~CachedPages() {
    if (mapping_ != MAP_FAILED) {
      munmap(mapping_, bytes_);
    }
  }

  bool Contain(uint64_t offset, size_t bytes) const {
    if (mapping_ == MAP_FAILED || offset + bytes > bytes_) {
      return false;
    }
    static const auto page_bytes = static_cast<size_t>(sysconf(_SC_PAGESIZE));
    const size_t start = offset - offset % page_bytes;
    const size_t length = offset + bytes - start;
    std::vector<unsigned char> states((length + page_bytes - 1) / page_bytes);
    return mincore(static_cast<char*>(mapping_) + start, length, states.data()) == 0 &&
           std::ranges::all_of(states, [](unsigned char state) { return (state & 1) != 0; });
  }

 private:
  void* mapping_ = MAP_FAILED;
  size_t bytes_ = 0;
};

// This replaces RocksDB's own file, whose descriptor is private.
class DataFile final : public rocksdb::FSRandomAccessFile {
 public:
  DataFile(std::string path, int descriptor)
      : path_(std::move(path)), descriptor_(descriptor), cached_pages_(descriptor) {}
  DataFile(const DataFile&) = delete;
  DataFile& operator=(const DataFile&) = delete;
  ~DataFile() override { close(descriptor_); }

  IOStatus Read(uint64_t offset, size_t bytes, const IOOptions&, rocksdb::Slice* result,
                char* buffer, IODebugContext*) const override {
    *result = rocksdb::Slice(buffer, 0);
    // A large block takes much memory even if it is cached, so a thread that may wait is asked.
    const bool is_large = bytes > kLargeBytes;
    size_t done = is_large && !reader.is_attempt() ? 0 : ReadCached(offset, {buffer, bytes});
    if (done < bytes && !reader.ask_to_wait(is_large ? Wait::kLargeBlock : Wait::kBlock)) {
      return Refusal();
    }
    while (done < bytes) {
      const auto position = static_cast<off_t>(offset + done);
      const ssize_t more = pread(descriptor_, buffer + done, bytes - done, position);
      if (more > 0) {
        done += static_cast<size_t>(more);
      } else if (more == 0) {
        break;
      } else if (errno != EINTR) {
        return LastError();
      }
    }
    *result = rocksdb::Slice(buffer, done);
    return IOStatus::OK();
  }

  // Reading ahead may wait for the file's extents, or for the queue of the disk.
  IOStatus Prefetch(uint64_t offset, size_t bytes, const IOOptions&, IODebugContext*) override {
    if (!reader.is_attempt() && readahead(descriptor_, static_cast<off_t>(offset), bytes) != 0) {
      return LastError();
    }
    return IOStatus::OK();
  }

  void Hint(AccessPattern pattern) override {
    posix_fadvise(descriptor_, 0, 0, pattern == kRandom ? POSIX_FADV_RANDOM : POSIX_FADV_NORMAL);
  }

  IOStatus GetFileSize(uint64_t* bytes) override {
    struct stat status = {};
    if (fstat(descriptor_, &status) != 0) {
      return LastError();
    }
    *bytes = static_cast<uint64_t>(status.st_size);
    return IOStatus::OK();
  }

 private:
  // Returns how many of the first bytes the page cache has served. Errors are left to a plain read.
  size_t ReadCached(uint64_t offset, iovec buffer) const {
    if (!has_nowait_.load(std::memory_order_relaxed) ||
        !cached_pages_.Contain(offset, buffer.iov_len)) {
      return 0;
    }
    const ssize_t done = preadv2(descriptor_, &buffer, 1, static_cast<off_t>(offset), RWF_NOWAIT);
    if (done < 0 && errno == EOPNOTSUPP) {
      has_nowait_.store(false, std::memory_order_relaxed);
    }
    return done < 0 ? 0 : static_cast<size_t>(done);
  }

  IOStatus LastError() const {
    return IOStatus::IOError(path_, std::generic_category().message(errno));
  }

  const std::string path_;
  const int descriptor_;
  const CachedPages cached_pages_;
  mutable std::atomic<bool> has_nowait_ = true;
};
#endif

class ReplayedLog final : public rocksdb::FSSequentialFileOwnerWrapper {
 public:
  using FSSequentialFileOwnerWrapper::FSSequentialFileOwnerWrapper;

  IOStatus Read(size_t bytes, const IOOptions& options, rocksdb::Slice* result, char* buffer,
                IODebugContext* debug) override {
    const IOStatus status = target()->Read(bytes, options, result, buffer, debug);
    reader.on_log_read(result->size());
    return status;
  }
};

class ReadFileSystem final : public rocksdb::FileSystemWrapper {
 public:
  ReadFileSystem() : FileSystemWrapper(FileSystem::Default()) {}

  const char* Name() const override { return "FlotillaReads"; }

  IOStatus NewRandomAccessFile(const std::string& path, const rocksdb::FileOptions& options,
                               std::unique_ptr<rocksdb::FSRandomAccessFile>* file,
                               IODebugContext* debug) override {
    // RocksDB does not remember the failure, so the next reader opens the file.
    if (!reader.ask_to_wait(Wait::kFile)) {
      return Refusal();
    }
#ifdef RWF_NOWAIT
    // After a failure RocksDB tries itself, because it tells the causes apart.
    if (const int descriptor = open(path.c_str(), O_RDONLY | O_CLOEXEC); descriptor >= 0) {
      // An update of the access time may wait for the disk. Only the file's owner can turn it off.
      fcntl(descriptor, F_SETFL, O_NOATIME);
      *file = std::make_unique<DataFile>(path, descriptor);
      return IOStatus::OK();
    }
#endif
    return target()->NewRandomAccessFile(path, options, file, debug);
  }

  IOStatus NewSequentialFile(const std::string& path, const rocksdb::FileOptions& options,
                             std::unique_ptr<rocksdb::FSSequentialFile>* file,
                             IODebugContext* debug) override {
    const IOStatus status = target()->NewSequentialFile(path, options, file, debug);
    if (status.ok() && path.ends_with(".log")) {
      *file = std::make_unique<ReplayedLog>(std::move(*file));
    }
    return status;
  }
};

}  // namespace

extern "C" void flotilla_observe_reads(bool (*is_attempt)(), bool (*ask_to_wait)(Wait),
                                       void (*on_log_read)(uint64_t)) {
  reader = {is_attempt, ask_to_wait, on_log_read};
}

std::shared_ptr<rocksdb::FileSystem> NewFlotillaReadFileSystem() {
  return std::make_shared<ReadFileSystem>();
}
