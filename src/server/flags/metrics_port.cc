#include "server/flags/metrics_port.h"

#include <utility>

#include "base/prometheus_text.h"

namespace kvasir {

StatusOr<std::unique_ptr<HttpServer>> MetricsPort::Serve(const std::string& host,
                                                         const FileWatch& files, Source source,
                                                         std::vector<HttpRoute> routes) const {
  if (!port.has_value()) return nullptr;
  HttpServer::Options options;
  options.host = host;
  options.port = static_cast<uint16_t>(*port);
  options.threads = 1;
  const auto answer = [&files,
                       source = std::move(source)](const std::shared_ptr<HttpExchange>& exchange) {
    PrometheusText own;
    own.Gauge("kvasir_files_failing",
              "Files of keys, passwords, certificates or named prompts that are wrong or hang",
              files.failing_count());
    source([exchange, end = own.Take()](const std::string& text) {
      exchange->Post([exchange, all = text + end] {
        exchange->Reply(200, PrometheusText::kContentType, all);
      });
    });
  };
  routes.push_back({"GET", "/metrics", answer});
  StatusOr<std::unique_ptr<HttpServer>> server =
      HttpServer::Create(std::move(options), std::move(routes));
  if (!server.ok()) return WithPrefix(server.status(), "--metrics-port");
  (*server)->Start();
  return server;
}

}  // namespace kvasir
