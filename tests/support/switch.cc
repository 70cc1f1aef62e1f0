// The network between the machines of tests/support/machines.py: forwards IPv4 packets between TUN
// devices after a delay. The kernel's netem could delay them too, but many kernels lack it.
//
// The arguments are the descriptors of the devices. The device at index N belongs to the address
// that ends in N + 1. Each line of stdin is a command, which is acknowledged by a line on stdout:
//
//     delay MICROSECONDS    sets the time that a packet takes in one direction
//     disconnect INDEX      drops all packets from and to that device
//     connect INDEX         forwards them again
//
// The caller waits for each acknowledgement. The program ends when stdin ends.

#include <netinet/ip.h>
#include <poll.h>
#include <sys/prctl.h>
#include <unistd.h>

#include <algorithm>
#include <chrono>
#include <deque>
#include <iostream>
#include <vector>

namespace {

using Clock = std::chrono::steady_clock;

constexpr ssize_t kHeaderBytes = 20;
constexpr size_t kLastByteOfDestination = 19;

struct Port {
  int device;
  bool is_connected = true;
};

struct Packet {
  Clock::time_point arrival;
  size_t destination;
  std::vector<unsigned char> bytes;
};

class Switch {
 public:
  void AddPort(int device) { ports_.push_back({device}); }

  void Run() {
    std::vector<pollfd> inputs;
    for (const Port& port : ports_) inputs.push_back({port.device, POLLIN, 0});
    inputs.push_back({STDIN_FILENO, POLLIN, 0});
    while (true) {
      DeliverArrivedPackets();
      WaitForInputOrArrival(inputs);
      for (size_t index = 0; index < ports_.size(); index++) {
        if (inputs[index].revents != 0) Receive(ports_[index]);
      }
      if (inputs.back().revents != 0 && !ExecuteCommand()) return;
    }
  }

 private:
  void DeliverArrivedPackets() {
    while (!in_flight_.empty() && in_flight_.front().arrival <= Clock::now()) {
      const Packet& packet = in_flight_.front();
      const Port& port = ports_[packet.destination];
      if (port.is_connected && write(port.device, packet.bytes.data(), packet.bytes.size()) < 0) {
        perror("the switch has lost a packet");
      }
      in_flight_.pop_front();
    }
  }

  void WaitForInputOrArrival(std::vector<pollfd>& inputs) const {
    std::chrono::nanoseconds wait = std::chrono::milliseconds(500);
    if (!in_flight_.empty()) {
      wait = std::clamp(in_flight_.front().arrival - Clock::now(), wait.zero(), wait);
    }
    const timespec timeout{0, wait.count()};
    ppoll(inputs.data(), inputs.size(), &timeout, nullptr);
  }

  void Receive(const Port& source) {
    unsigned char bytes[IP_MAXPACKET];
    const ssize_t length = read(source.device, bytes, sizeof bytes);
    const bool is_ipv4 = length >= kHeaderBytes && bytes[0] >> 4 == IPVERSION;
    if (!is_ipv4 || !source.is_connected) return;
    const size_t host = bytes[kLastByteOfDestination];
    if (host == 0 || host > ports_.size()) return;
    in_flight_.push_back({Clock::now() + delay_, host - 1, {bytes, bytes + length}});
  }

  // Returns false at the end of stdin, and for an unknown command.
  bool ExecuteCommand() {
    std::string verb;
    unsigned number = 0;
    if (!(std::cin >> verb >> number)) return false;
    if (verb == "delay") {
      delay_ = std::chrono::microseconds(number);
    } else if (verb == "connect" || verb == "disconnect") {
      ports_.at(number).is_connected = verb == "connect";
    } else {
      return false;
    }
    std::cout << "done" << std::endl;
    return true;
  }

  std::vector<Port> ports_;
  // One queue keeps the packets in order, also when the delay shrinks.
  std::deque<Packet> in_flight_;
  std::chrono::microseconds delay_{0};
};

}  // namespace

int main(int count, char** arguments) {
  // By default, the kernel may end each wait 50 microseconds late.
  prctl(PR_SET_TIMERSLACK, 1);
  Switch network;
  for (int index = 1; index < count; index++) network.AddPort(std::stoi(arguments[index]));
  network.Run();
}
