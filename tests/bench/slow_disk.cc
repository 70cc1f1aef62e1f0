// A library for LD_PRELOAD that simulates a slow disk without a page cache under RocksDB's table
// files. Each read takes a fixed time, and any number of reads can be under way.
//
// SLOW_DISK_STATE names a file with a `State`, which growth_disk.py reads and writes.

#include <dlfcn.h>
#include <fcntl.h>
#include <sys/mman.h>
#include <sys/uio.h>
#include <unistd.h>

#include <atomic>
#include <cerrno>
#include <chrono>
#include <cstdint>
#include <cstdio>
#include <cstdlib>
#include <filesystem>
#include <string>
#include <thread>

namespace {

struct State {
  std::atomic<int64_t> delay_ms;
  std::atomic<int64_t> reads;
  std::atomic<int64_t> under_way;
  std::atomic<int64_t> under_way_max;
};

State& MapState() {
  const char* path = getenv("SLOW_DISK_STATE");
  const int file = open(path ? path : "", O_RDWR);
  void* memory = mmap(nullptr, sizeof(State), PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
  if (memory == MAP_FAILED) {
    perror("cannot map the file that SLOW_DISK_STATE names");
    abort();
  }
  close(file);
  return *static_cast<State*>(memory);
}

bool IsTable(int file) {
  std::error_code ignored;
  const auto path = std::filesystem::read_symlink("/proc/self/fd/" + std::to_string(file), ignored);
  return path.extension() == ".sst";
}

void CountAndDelay() {
  static State& state = MapState();
  const int64_t under_way = ++state.under_way;
  int64_t highest = state.under_way_max;
  while (highest < under_way && !state.under_way_max.compare_exchange_weak(highest, under_way)) {
  }
  std::this_thread::sleep_for(std::chrono::milliseconds(state.delay_ms.load()));
  --state.under_way;
  ++state.reads;
}

}  // namespace

extern "C" ssize_t pread(int file, void* buffer, size_t bytes, off_t offset) {
  static const auto original = reinterpret_cast<decltype(&pread)>(dlsym(RTLD_NEXT, "pread"));
  if (IsTable(file)) {
    CountAndDelay();
  }
  return original(file, buffer, bytes, offset);
}

extern "C" ssize_t preadv2(int file, const iovec* buffers, int count, off_t offset, int flags) {
  static const auto original = reinterpret_cast<decltype(&preadv2)>(dlsym(RTLD_NEXT, "preadv2"));
  if (IsTable(file)) {
    if (flags & RWF_NOWAIT) {
      errno = EAGAIN;
      return -1;
    }
    CountAndDelay();
  }
  return original(file, buffers, count, offset, flags);
}

// Code that is compiled with _FILE_OFFSET_BITS=64 calls these names.
extern "C" [[gnu::alias("pread")]] ssize_t pread64(int, void*, size_t, off64_t);
extern "C" [[gnu::alias("preadv2")]] ssize_t preadv64v2(int, const iovec*, int, off64_t, int);
