// The tokenizers of text encoders. The `tokenizers` package wrote the expected ids, through
// tools/make_tokenizer_pieces_golden.py.
#include "hub/text_files.h"

#include <fmt/format.h>
#include <fmt/ranges.h>
#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <fstream>
#include <nlohmann/json.hpp>

#include "text/tokenizer/tokenizer.h"

namespace kvasir {
namespace {

class EncoderTokenizers : public ::testing::Test {
 protected:
  SortedJson File(const std::string& name) const { return golden_["cases"][name]["file"]; }

  Status Load(const TextFiles& files, bool classifies = false) {
    const HubConfig empty = HubConfig::Parse("config.json", "{}").value();
    FolderModel model = {nullptr, empty, empty, {}, {}, classifies};
    model.keys.architecture = "bert";
    keys_ = {};
    keys_.String("general.architecture", "bert");
    KV_RETURN_IF_ERROR(WriteTextKeys(files, model, 500, keys_));
    return Reload();
  }
  Status LoadJson(const SortedJson& file) { return Load({{"tokenizer.json", file.dump()}}); }
  Status Reload() {
    const std::string header = keys_.FileBytes();
    KV_ASSIGN_OR_RETURN(const GgufFile file, GgufFile::Parse(std::as_bytes(std::span(header))));
    KV_ASSIGN_OR_RETURN(const TokenizerFields fields, ReadTokenizerFields(file));
    KV_ASSIGN_OR_RETURN(tokenizer_, Tokenizer::Create(fields));
    return OkStatus();
  }

  std::vector<TokenId> Plain(std::string_view text) const {
    return tokenizer_->Encode(text, {.add_bos = false});
  }
  static SortedJson Joined(std::initializer_list<std::vector<TokenId>> parts) {
    SortedJson ids;
    for (const auto& part : parts) {
      for (const TokenId id : part) ids.push_back(Index(id));
    }
    return ids;
  }

  void ExpectIdsOf(const std::string& name) const {
    SCOPED_TRACE(name);
    const SortedJson& expected = golden_["cases"][name];
    const auto& [opening, separating, closing, has_segments] = tokenizer_->frame();
    for (size_t i = 0; i < golden_["texts"].size(); ++i) {
      const std::string text = golden_["texts"][i];
      EXPECT_EQ(Joined({opening, Plain(text), closing}), expected["ids"][i]) << "text " << i;
    }
    if (closing.empty()) return;  // It takes no pairs.
    EXPECT_EQ(Joined({opening, Plain("the"), separating, Plain("bee"), closing}), expected["pair"]);
    EXPECT_EQ(has_segments, expected["segments"].back() == 1);
  }

  const SortedJson golden_ =
      SortedJson::parse(std::ifstream(KVASIR_GOLDEN_DIR "/tokenizer-pieces.json"));
  GgufMetadata keys_;
  std::unique_ptr<Tokenizer> tokenizer_;
};

TEST_F(EncoderTokenizers, AgreeWithTheTokenizersPackage) {
  for (const auto& item : golden_["cases"].items()) {
    ASSERT_EQ(LoadJson(File(item.key())), OkStatus());
    ExpectIdsOf(item.key());
  }
}

TEST_F(EncoderTokenizers, AgreeWithoutTheKeysThatConvertersLack) {
  for (const char* name : {"uncased", "cased", "xlm-r", "roberta"}) {
    ASSERT_EQ(LoadJson(File(name)), OkStatus());
    for (const char* key : {"kvasir.normalizers", "kvasir.separating_token_ids", "kvasir.segments",
                            "kvasir.whole_words_first", "ggml.bos_token_id", "ggml.eos_token_id",
                            "ggml.add_bos_token", "ggml.add_eos_token", "ggml.unknown_token_id"}) {
      keys_.Erase(std::string("tokenizer.") + key);
    }
    if (name == std::string("uncased")) keys_.Bool("tokenizer.ggml.normalizer.lowercase", true);
    ASSERT_EQ(Reload(), OkStatus());
    ExpectIdsOf(name);
  }
}

TEST_F(EncoderTokenizers, AListOfTokensIsEnough) {
  const SortedJson vocab = File("cased")["model"]["vocab"];
  std::vector<std::string> tokens(vocab.size());
  for (const auto& item : vocab.items()) tokens[item.value()] = item.key();
  const std::string list = fmt::format("{}\r\n", fmt::join(tokens, "\r\n"));
  const auto load = [&](std::string_view settings) {
    return Load({{"vocab.txt", list}, {"tokenizer_config.json", settings}});
  };
  ASSERT_EQ(load("{}"), OkStatus());
  ExpectIdsOf("uncased");
  ASSERT_EQ(load(R"({"do_lower_case": false})"), OkStatus());
  ExpectIdsOf("cased");
  EXPECT_THAT(load(R"({"tokenizer_class": "BertJapaneseTokenizer"})").ToString(),
              ::testing::HasSubstr("BertJapaneseTokenizer"));
  EXPECT_THAT(Load({{"vocab.txt", ""}}).ToString(), ::testing::HasSubstr("has no tokens"));
}

TEST_F(EncoderTokenizers, BertsClassesTakeTheirFlagsFromTheSettings) {
  const auto load = [&](const std::string& name, std::string_view settings) {
    const std::string file = File(name).dump();
    return Load({{"tokenizer.json", file}, {"tokenizer_config.json", settings}});
  };
  ASSERT_EQ(load("cased", R"({"do_lower_case": true})"), OkStatus());
  ExpectIdsOf("uncased");
  ASSERT_EQ(load("cased", R"({"tokenizer_class": "DistilBertTokenizerFast"})"), OkStatus());
  ExpectIdsOf("uncased");
  ASSERT_EQ(load("uncased", R"({"do_lower_case": false, "strip_accents": null})"), OkStatus());
  ExpectIdsOf("cased");
  ASSERT_EQ(
      load("cased", R"({"tokenizer_class": "PreTrainedTokenizerFast", "do_lower_case": true})"),
      OkStatus());
  ExpectIdsOf("cased");
}

TEST_F(EncoderTokenizers, KeepEitherEndOfALongText) {
  std::string text;
  while (text.size() < 30000) text += golden_["texts"][0].get<std::string>();
  for (const auto& item : golden_["cases"].items()) {
    ASSERT_EQ(LoadJson(File(item.key())), OkStatus());
    const std::vector<TokenId> whole = Plain(text);
    for (int count = 1; count < 1500; count += 97) {
      TokenLimit limit = {static_cast<size_t>(count), KeptEnd::kStart};
      ASSERT_EQ(*tokenizer_->EncodeUpTo(text, false, limit, {}),
                std::vector(whole.begin(), whole.begin() + count))
          << item.key();
      limit.kept = KeptEnd::kEnd;
      ASSERT_EQ(*tokenizer_->EncodeUpTo(text, false, limit, {}),
                std::vector(whole.end() - count, whole.end()))
          << item.key();
    }
  }
}

TEST_F(EncoderTokenizers, AConvertedEmbeddingGemmaReadsAVisibleSpaceAsASpace) {
  keys_.String("general.architecture", "gemma-embedding");
  keys_.String("tokenizer.ggml.model", "llama");
  keys_.Strings("tokenizer.ggml.tokens", {"<unk>", "▁", "a"});
  keys_.Floats("tokenizer.ggml.scores", {0, 0, 0});
  keys_.Ints("tokenizer.ggml.token_type", {2, 1, 1});
  keys_.Uint("tokenizer.ggml.unknown_token_id", 0);
  ASSERT_EQ(Reload(), OkStatus());
  EXPECT_EQ(Plain("a▁a"), Plain("a a"));
}

TEST_F(EncoderTokenizers, AFolderMayAskForLowercase) {
  ASSERT_EQ(LoadJson(File("roberta")), OkStatus());
  const std::vector<TokenId> expected = Plain("hello é");
  keys_.Bool("tokenizer.kvasir.lowercase_first", true);
  ASSERT_EQ(Reload(), OkStatus());
  EXPECT_EQ(Plain("Hello É"), expected);
}

TEST_F(EncoderTokenizers, TextNeverBecomesAControlToken) {
  for (const char* name : {"cased", "xlm-r", "roberta"}) {
    ASSERT_EQ(LoadJson(File(name)), OkStatus());
    for (const TokenId id : Plain("[CLS] [SEP]<s> </s>")) {
      EXPECT_TRUE(id != tokenizer_->bos() && id != tokenizer_->eos()) << name;
    }
    EXPECT_EQ(tokenizer_->Decode(tokenizer_->Encode("the bees")), "the bees");
  }
}

TEST_F(EncoderTokenizers, OtherSettingsAreRefusedByName) {
  const SortedJson added = {{"id", 299}, {"content", "wasp"}, {"single_word", true}};
  const std::tuple<const char*, const char*, SortedJson, const char*> changes[] = {
      {"cased", "/model/continuing_subword_prefix", "@@", "continuing_subword_prefix"},
      {"cased", "/model/max_input_chars_per_word", 7, "max_input_chars_per_word"},
      {"cased", "/model/unk_token", "none", "unk_token"},
      {"cased", "/normalizer/normalizers/0/type", "NFKD", "NFKD"},
      {"cased", "/pre_tokenizer/pretokenizers/0/type", "Digits", "Digits"},
      {"cased", "/post_processor", nullptr, "post_processor"},
      {"cased", "/post_processor/sep/1", 500, "post_processor.sep"},
      {"cased", "/added_tokens/3", added, "single_word"},
      {"uncased", "/post_processor/pair/3/Sequence/type_id", 2, "post_processor.pair"},
      {"xlm-r", "/model/byte_fallback", true, "byte_fallback"},
      {"xlm-r", "/model/unk_id", 500, "unk_id"},
      {"xlm-r", "/model/vocab/9", "x", "index 9"},
      {"xlm-r", "/model/vocab/9/0", std::string(512, 'x'), "tokens[9]"},
      {"xlm-r", "/pre_tokenizer/pretokenizers/1/prepend_scheme", "never", "prepend_scheme"},
      {"xlm-r", "/normalizer/normalizers/0/precompiled_charsmap", "BAAAAAD9AAA=", "charsmap"}};
  for (const auto& [name, path, value, says] : changes) {
    SortedJson file = File(name);
    file[SortedJson::json_pointer(path)] = value;
    const Status status = Load({{"tokenizer.json", file.dump()}}, /*classifies=*/true);
    EXPECT_THAT(status.ToString(), ::testing::HasSubstr(says));
  }
}

TEST_F(EncoderTokenizers, LongTextsCanBeStopped) {
  for (const char* name : {"cased", "xlm-r"}) {
    ASSERT_EQ(LoadJson(File(name)), OkStatus());
    const auto stopped = tokenizer_->Encode(std::string(20000, '$'), {}, [] { return true; });
    EXPECT_EQ(stopped.status().code(), StatusCode::kCancelled);
  }
}

}  // namespace
}  // namespace kvasir
