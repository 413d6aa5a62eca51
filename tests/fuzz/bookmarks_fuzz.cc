// A server gets the input as bookmarks: alone, and behind a valid first one for each protocol. It must
// refuse them with 400, or complete the answer. The router's reader of frames gets the input too.
#include <memory>
#include <string>
#include <string_view>
#include <thread>
#include <utility>

#include "api/dispatch.h"
#include "api/service.h"
#include "base/check.h"
#include "door/routes.h"
#include "engine/fake_engine_for_test.h"
#include "http/client.h"
#include "tests/fuzz/fuzz_target.h"
#include "wire/continuation.h"

namespace kvasir {
namespace {

class ServerOfLetters {
 public:
  ServerOfLetters() {
    auto model = std::make_shared<ServedModel>();
    model->text = &fake_.text();
    model->chat_template.emplace(ChatTemplate::Parse("{{ messages[-1].content }}").value());
    model->engine = &fake_.engine();
    model->request_engine = &fake_.engine();
    model->clock = &clock_;
    model->root = [](const std::string& salt) { return DigestOf(BytesOf(salt)); };
    model->vocab_size = FakeEngine::kVocabSize;
    model->context_tokens = FakeEngine::kContextTokens;
    model->block_tokens = FakeEngine::Layout().block_tokens;
    model->fingerprint = kFingerprint;
    service_.SetReady(std::move(model));
    server_->Start();
  }
  ~ServerOfLetters() {
    fake_.engine().Stop(/*drain=*/false);
    thread_.join();
    server_->Stop();
  }

  // Returns the first bookmark of a new answer.
  std::string Ask(const char* path, const std::string& bookmarks, const char* body) {
    const HttpResponse reply = client_
                                   .Send({"POST",
                                          path,
                                          {{kRouterField, std::to_string(bookmarks.size())}},
                                          bookmarks + body})
                                   .value();
    if (reply.status == 400 && !bookmarks.empty()) return "";
    KV_CHECK_EQ(reply.status, 200);
    Continuation frames;
    frames.OnHead(reply, 0);
    frames.Read(reply.body);
    KV_CHECK(frames.ended());
    return frames.bookmarks().substr(0,
                                     frames.bookmarks().find(kFingerprint) + kFingerprint.size());
  }

 private:
  static constexpr std::string_view kFingerprint = "fingerprint";

  static ApiService::Options ServiceOptions() {
    ApiService::Options options;
    options.served_names = {"letters"};
    options.log = [](const std::string&) {};
    options.wall_clock = [] { return std::time_t{0}; };
    return options;
  }

  ManualClock clock_;
  FakeEngine fake_{{}, clock_};
  ApiService service_{ServiceOptions()};
  std::unique_ptr<HttpServer> server_ = HttpServer::Create({}, HttpRoutesOf(service_)).value();
  HttpClient client_{"127.0.0.1", server_->port(), {}};
  std::thread thread_{[this] { fake_.engine().Run(); }};
};

void TryBookmarks(const std::string& input) {
  constexpr std::pair<const char*, const char*> kRequests[] = {
      {"/v1/completions",
       R"({"prompt":["abc","de"],"n":2,"echo":true,"logprobs":1,"max_tokens":3})"},
      {"/v1/chat/completions",
       R"({"messages":[{"role":"user","content":"abc"}],"max_tokens":3,"stream":true,"kvasir":true})"},
      {"/v1/messages",
       R"({"messages":[{"role":"user","content":"abc"}],"max_tokens":3,"stop_sequences":["ab"]})"},
      {"/v1/responses", R"({"input":"a","max_output_tokens":16,"stream":true,"store":false})"}};
  static ServerOfLetters server;
  for (const auto& [path, body] : kRequests)
    server.Ask(path, server.Ask(path, "", body) + input, body);
  server.Ask(kRequests[0].first, input, kRequests[0].second);
  Continuation frames;
  frames.OnHead({200, 11, {{"Content-Type", kWholeFramesType}, {kAnswersField, "a"}}, ""}, 0);
  KV_CHECK(frames.Read(input).size() <= input.size());
}

}  // namespace
}  // namespace kvasir

KVASIR_FUZZ_TARGET(bookmarks) { kvasir::TryBookmarks(std::string(data, data + size)); }
