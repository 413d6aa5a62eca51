// ConnectionForTest: an HttpConnection over memory, with a clock that only Pass advances. Its
// client reads everything at once unless `reading` is false. For tests and the fuzz target.
// Thread: one.
#ifndef KVASIR_HTTP_CONNECTION_FOR_TEST_H_
#define KVASIR_HTTP_CONNECTION_FOR_TEST_H_

#include <deque>
#include <functional>
#include <memory>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "base/check.h"
#include "http/connection.h"

namespace kvasir {

inline constexpr std::string_view kGet = "GET /hello HTTP/1.1\r\nHost: h\r\n\r\n";

class ConnectionForTest final : public HttpConnection {
 public:
  static std::shared_ptr<HttpService> Service(HttpServer::Options options,
                                              std::vector<HttpRoute> routes) {
    auto service = HttpService::Create(std::move(options), std::move(routes));
    KV_CHECK(service.ok());
    return *std::move(service);
  }

  explicit ConnectionForTest(std::shared_ptr<HttpService> service)
      : HttpConnection(std::move(service), "test:1") {}

  void Open() {
    OnOpen();
    Settle();
  }

  void Receive(std::string_view bytes) {
    OnBytes(bytes);
    Settle();
  }

  // Runs posted functions and, if the client reads, takes the output, until neither is left.
  void Settle() {
    while (true) {
      if (!posted_.empty()) {
        const std::function<void()> function = std::move(posted_.front());
        posted_.pop_front();
        function();
      } else if (reading && has_output()) {
        const std::string bytes = TakeOutput();
        sent += bytes;
        OnWritten(bytes.size());
      } else {
        return;
      }
    }
  }

  // Advances the clock and calls OnTime at every deadline on the way.
  void Pass(TimeUs duration) {
    const TimeUs end = now_ + duration;
    while (deadline() <= end) {
      now_ = std::max(now_, deadline());
      const TimeUs before = deadline();
      OnTime();
      Settle();
      KV_CHECK(deadline() > before || deadline() > now_);  // Or it would never end.
    }
    now_ = end;
  }

  std::string TakeSent() { return std::exchange(sent, std::string()); }

  void Post(std::function<void()> function) override { posted_.push_back(std::move(function)); }

  std::string sent;     // Received by the client.
  bool reading = true;  // false: the client does not read.

 private:
  TimeUs Now() const override { return now_; }
  bool ClientHasClosed() override { return false; }
  void Pump() override {}

  TimeUs now_ = 1'000'000;
  std::deque<std::function<void()>> posted_;
};

}  // namespace kvasir

#endif  // KVASIR_HTTP_CONNECTION_FOR_TEST_H_
