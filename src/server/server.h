// Server: loads one model, serves it, and drains. Call Listen, Load, Run and Close, in this order.
//
// Thread: one, which waits for SIGINT and SIGTERM. Loading, the engine and HTTP have their own threads.
// A signal during Load or Close, or a second one during Run, ends the process at once.
#ifndef KVASIR_SERVER_SERVER_H_
#define KVASIR_SERVER_SERVER_H_

#include <future>
#include <memory>
#include <optional>
#include <string>
#include <vector>

#include "api/cache/next_turns.h"
#include "api/cache/prompt_keeper.h"
#include "cluster/announcement.h"
#include "io/media_fetcher.h"
#include "library/text_sweeper.h"
#include "server/parent_link.h"
#include "server/store_opener.h"
#include "stages/chain.h"

namespace kvasir {

class Server {
 public:
  // REQUIRES: `config` has passed its Check, its model is on this machine, and it has a served name.
  // `parent` is null unless this process is a child; it must outlive the server.
  explicit Server(const ServerConfig& config, const ParentLink* parent = nullptr)
      : config_(config), parent_(parent), opener_(config.stores) {}

  // Blocks the signals, and answers 503 until the model is loaded.
  Status Listen(const ClientAccess& access);
  Status Load();
  // Serves until a signal, or until a stage or the GPU fails. Then lets running requests end, or move to other servers.
  void Run(FileWatch& files);
  // Saves the KV, the pins and the responses that are left.
  void Close();
  // Why Run has ended, if that was the fault of a stage or the GPU.
  Status runner_failure() const;

  ApiService& service() { return *service_; }
  const HttpServer& http() const { return *http_; }
  const OpenedModel& opened() const { return opened_; }
  const OpenedStores& stores() const { return stores_; }

 private:
  Status LoadEngine(ServedModel* served);
  StatusOr<OpenedModel> OpenWithStages(OpenNeeds needs);
  Status ServeEncoder(ServedModel* served);
  Status ServeDecoder(ServedModel* served);
  // The decoder as the requests for `choice` see it.
  Status DescribeDecoder(Engine& engine, const AdapterChoice& choice, ServedModel* served);
  void FinishDescription(ServedModel* served) const;  // For both kinds of model.
  void WarnOfShortContext() const;
  Status CheckPrompt(const NamedPrompt& prompt) const;
  Status OpenPrompts();
  void Drain(std::optional<Announcement>& announcement, const std::future<void>& engine);
  [[noreturn]] void EndAtOnce();
  void FlushReplies();

  const ServerConfig config_;
  const ParentLink* const parent_;
  StoreOpener opener_;
  EtcdAccess etcd_;
  std::string advertised_host_;  // Empty without --etcd.
  SteadyClock clock_;
  std::optional<ApiService> service_;
  std::unique_ptr<StageChain> stages_;  // Null without --stages.
  OpenedModel opened_;
  const std::shared_ptr<ServedModel> served_ = std::make_shared<ServedModel>();  // Load fills it.
  OpenedStores stores_;
  OpenedStores unused_stores_;  // Only clears use these.
  std::unique_ptr<RequestEngine> engine_;
  std::vector<std::shared_ptr<ServedLibrary>> libraries_;
  std::optional<TextSweeper> text_sweeper_;    // If the disk may have the texts of a library.
  std::optional<PromptKeeper> prompt_keeper_;  // From Run on, if there are prompts.
  std::unique_ptr<NextTurns> next_turns_;      // Null with --read-ahead off.
  std::unique_ptr<MediaFetcher> media_;        // Null without --allowed-media-domains.
  std::unique_ptr<HttpServer> http_;           // Last, because its handlers use the others.
};

// The whole life of a parent's child.
Status RunChild(const ParentLink& link);

}  // namespace kvasir

#endif  // KVASIR_SERVER_SERVER_H_
