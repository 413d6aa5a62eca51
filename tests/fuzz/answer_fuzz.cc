// Any template with any answer: the form that is found has a grammar or an error, the result of the
// parser does not depend on the pieces in which the answer comes, and a call's arguments are JSON.
//
// The input is the template, then, after the first zero byte, the answer.
#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <string>
#include <string_view>
#include <vector>

#include "base/check.h"
#include "tests/fuzz/fuzz_target.h"
#include "text/chat/answer_parser.h"
#include "text/chat/call_grammar.h"
#include "text/chat/chat_template.h"
#include "text/jinja/json.h"

namespace kvasir {
namespace {

// The events of `answer`, with neighbours of one kind joined.
std::string ReadInPieces(const AnswerParser::Options& options, std::string_view answer,
                         size_t piece) {
  AnswerParser parser(options);
  std::string joined, arguments;
  AnswerEvent::Kind last = AnswerEvent::Kind::kCallEnd;
  const auto add = [&](const std::vector<AnswerEvent>& events) {
    for (const AnswerEvent& event : events) {
      if (event.kind != last) joined += fmt::format("\n{} ", static_cast<int>(event.kind));
      joined += event.text;
      last = event.kind;
      if (event.kind == AnswerEvent::Kind::kCallBegin) arguments.clear();
      if (event.kind == AnswerEvent::Kind::kArguments) arguments += event.text;
      if (event.kind == AnswerEvent::Kind::kCallEnd && !options.guaranteed) {
        KV_CHECK(jinja::ParseJson(arguments).ok());
      }
    }
  };
  for (size_t at = 0; at < answer.size(); at += piece) add(parser.Feed(answer.substr(at, piece)));
  add(parser.Finish());
  return joined;
}

}  // namespace
}  // namespace kvasir

KVASIR_FUZZ_TARGET(answer) {
  const std::string_view input(reinterpret_cast<const char*>(data), size);
  const size_t split = std::min(input.find('\0'), input.size());
  const auto parsed =
      kvasir::ChatTemplate::Parse(std::string(input.substr(0, split)), "<s>", "</s>");
  if (!parsed.ok()) return;
  const kvasir::jinja::Value parameters =
      kvasir::jinja::ParseJson(R"({"type": "object", "properties": {"text": {"type": "string"}}})")
          .value();
  kvasir::CallGrammarOptions rules;
  rules.format = parsed->answer_format();
  rules.tools = {{"files.write-all", parameters}};
  const auto grammar = kvasir::MakeCallGrammar(rules, nullptr);
  KV_CHECK(grammar.ok() || !kvasir::MessageOf(grammar.status()).empty());
  const std::string_view answer = input.substr(std::min(split + 1, input.size()));
  for (const bool guaranteed : {false, true}) {
    const kvasir::AnswerParser::Options options = {
        rules.format, {"files.write-all", "get"}, "", 0, guaranteed, {parameters}};
    KV_CHECK(kvasir::ReadInPieces(options, answer, 1) ==
             kvasir::ReadInPieces(options, answer, answer.size() + 1));
  }
}
