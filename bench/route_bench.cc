// What the router costs: a request of 4 KB to a server that answers at once, directly and through
// the router, one after the other over a kept connection. The counter cpu_us is the time that the
// router's only thread works for a request; a million divided by it is the requests a second that
// one core carries.
#include <benchmark/benchmark.h>
#include <time.h>

#include <memory>
#include <string>
#include <utility>

#include "base/check.h"
#include "http/client.h"
#include "route/door.h"

namespace kvasir {
namespace {

double ThreadCpuUs() {
  timespec now = {};
  KV_CHECK_EQ(clock_gettime(CLOCK_THREAD_CPUTIME_ID, &now), 0);
  return static_cast<double>(now.tv_sec) * 1e6 + static_cast<double>(now.tv_nsec) * 1e-3;
}

std::unique_ptr<HttpServer> StartServer(std::vector<HttpRoute> routes) {
  HttpServer::Options options;
  options.threads = 1;
  auto server = HttpServer::Create(options, std::move(routes));
  KV_CHECK(server.ok());
  return *std::move(server);
}

class RouteForBench {
 public:
  RouteForBench() : door_(Quiet(), clock_) {
    engine_ = StartServer({{"POST", "/v1/completions", [](const std::shared_ptr<HttpExchange>& x) {
                              x->Reply(200, "application/json", R"({"choices": [{"text": "a"}]})");
                            }}});
    engine_->Start();
    std::vector<HttpRoute> routes = door_.Routes();
    routes.push_back({"GET", "/cpu", [](const std::shared_ptr<HttpExchange>& x) {
                        x->Reply(200, "text/plain", std::to_string(ThreadCpuUs()));
                      }});
    router_ = StartServer(std::move(routes));
    door_.Attach(*router_);
    door_.SetEngines({*ParseEngineAddress("http://" + engine_->address())});
    router_->Start();
  }
  ~RouteForBench() {
    door_.Close();
    router_->Stop();
  }

  uint16_t port(bool routed) const { return routed ? router_->port() : engine_->port(); }

  double CpuUs() const {
    HttpClient client("127.0.0.1", router_->port(), {});
    HttpClientRequest request;
    request.target = "/cpu";
    const auto reply = client.Send(request);
    KV_CHECK(reply.ok());
    return std::stod(reply->body);
  }

 private:
  std::unique_ptr<HttpServer> engine_;
  static RouteDoor::Options Quiet() {
    RouteDoor::Options options;
    options.log = [](std::string_view) {};
    return options;
  }

  const SteadyClock clock_;
  RouteDoor door_;
  std::unique_ptr<HttpServer> router_;
};

void BM_Request(benchmark::State& state, bool routed) {
  const RouteForBench route;
  HttpClient client("127.0.0.1", route.port(routed), {});
  HttpClientRequest request;
  request.method = "POST";
  request.target = "/v1/completions";
  request.body = R"({"model": "m", "prompt": ")" + std::string(4000, 'a') + "\"}";
  const double before = route.CpuUs();
  for (auto _ : state) {
    const auto reply = client.Send(request);
    KV_CHECK(reply.ok());
    KV_CHECK_EQ(reply->status, 200);
  }
  if (!routed) return;
  state.counters["cpu_us"] = (route.CpuUs() - before) / static_cast<double>(state.iterations());
}

BENCHMARK_CAPTURE(BM_Request, direct, false)->UseRealTime()->Unit(benchmark::kMicrosecond);
BENCHMARK_CAPTURE(BM_Request, routed, true)->UseRealTime()->Unit(benchmark::kMicrosecond);

}  // namespace
}  // namespace kvasir

BENCHMARK_MAIN();
