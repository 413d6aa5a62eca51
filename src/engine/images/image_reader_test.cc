// Chats with images, from their marks to the units of their prompts.
#include "engine/images/image_reader.h"

#include <absl/strings/escaping.h>
#include <gtest/gtest.h>

#include <string>
#include <utility>
#include <vector>

#include "engine/letters_for_test.h"
#include "engine/prompts/prompt_of_chat.h"
#include "text/chat/members.h"

namespace kvasir {
namespace {

class ImageReaderTest : public ::testing::Test {
 protected:
  using Messages = std::vector<std::pair<std::string, std::string>>;

  // A message is the first letter of its role and its parts. `image` writes an image.
  static ChatTemplate Writing(const std::string& image) {
    return ChatTemplate::Parse(
               "{% for m in messages %}{{ m.role[0] }}{% if m.content is string %}{{ m.content }}"
               "{% else %}{% for p in m.content %}{% if p.type == 'image' %}" +
               image +
               "{% else %}{{ p.text }}{% endif %}{% endfor %}{% endif %}"
               "{% endfor %}{% if add_generation_prompt %}head{% endif %}")
        .value();
  }

  // The mark of a GIF of one pixel.
  std::string Dot(char red) {
    using namespace std::string_literals;
    const std::string file =
        "GIF87a\1\0\1\0\x80\0\0"s + red + "\0\0\0\0\0,\0\0\0\0\1\0\1\0\0\2\2D\1\0;"s;
    return files_.Add({"dot", UntrustedString(absl::Base64Escape(file))});
  }

  StatusOr<RenderedChat> Read(const ChatTemplate& chat_template, const Messages& messages,
                              PromptOptions options = {}, uint8_t root = 0) {
    jinja::ValueList list;
    for (const auto& [role, content] : messages) {
      list.push_back(jinja::Value::Dict(
          {{"role", UntrustedString(role)}, {"content", UntrustedString(content)}}));
    }
    ChatInput chat;
    chat.messages = jinja::Value::Sequence(std::move(list));
    ImageReader reader(settings_, files_, {&known_, BlockHash{{root}}, [this](size_t) {
                                             ++decoded_count_;
                                             return OkStatus();
                                           }});
    options.images = &reader;
    return PromptOfChat(chat_template, *tokenizer_, chat, options);
  }

  // The letters of the prompt, with the red of its pixels for each row of an image.
  std::string Spelled(const StatusOr<RenderedChat>& chat) const {
    if (!chat.ok()) return std::string(MessageOf(chat.status()));
    std::string text;
    for (const TokenId token : chat->prompt.tokens) text += tokenizer_->TokenBytes(token)[0];
    for (const PromptImage& image : chat->prompt.images) {
      text.replace(image.offset, 4, 4, static_cast<char>(image.pixels()->rgb[0]));
    }
    return text;
  }

  static ImageSettings FourRows() {
    ImageSettings settings;
    settings.row_pixels = 2;
    settings.side = settings.max_rows = 4;
    settings.marker = "img";
    settings.placeholder = "<|im_end|>";
    settings.after = "z";
    return settings;
  }

  const ImageSettings settings_ = FourRows();
  const std::unique_ptr<Tokenizer> tokenizer_ = Letters();
  const ChatTemplate usual_ = Writing("img");
  ChatImages files_;
  KnownImages known_;
  int decoded_count_ = 0;
};

TEST_F(ImageReaderTest, OnlyTheMarkersOfTheTemplateBecomeImages) {
  const auto chat = Read(usual_, {{"system", "x"}, {"user", "img\n" + Dot('1') + "\n" + Dot('2')}},
                         {.places = WantedPlaces::kAll});
  EXPECT_EQ(Spelled(chat), "sxuimg1111z2222zhead");
  EXPECT_EQ(chat->prompt.places.header_tokens, 16u);
  EXPECT_NE(chat->prompt.images[0].name, chat->prompt.images[1].name);
}

TEST_F(ImageReaderTest, ImagesThatATemplateDropsOrRefusesMoveToTheUser) {
  const Messages messages = {{"system", Dot('1')}, {"user", "x"}, {"assistant", Dot('2')}};
  EXPECT_EQ(Spelled(Read(usual_, messages)), "s1111zuxaheimagefollowsbelowu2222zhead");
  for (const char* other : {"", "{{ raise_exception('no') }}"}) {
    const ChatTemplate picky =
        Writing(fmt::format("{{% if m.role == 'user' %}}img{{% else %}}{}{{% endif %}}", other));
    EXPECT_EQ(Spelled(Read(picky, messages)),
              "sheimagefollowsbelowu1111zxaheimagefollowsbelowu2222zhead");
  }
}

TEST_F(ImageReaderTest, ATemplateThatForgetsOldImagesGetsATranscript) {
  const auto chat = Read(Writing("{% if m == messages[-1] %}img{% endif %}"),
                         {{"user", "y" + Dot('1')}, {"assistant", "x"}, {"user", Dot('2')}});
  EXPECT_EQ(Spelled(chat), "uusery1111zassistantxuser2222zhead");
  EXPECT_TRUE(chat->fallbacks.transcript);
}

TEST_F(ImageReaderTest, AModelSeesOnlyIfItsTemplateWritesItsMarker) {
  EXPECT_TRUE(ShowsImages(usual_, &settings_));
  EXPECT_FALSE(ShowsImages(usual_, nullptr));
  EXPECT_FALSE(ShowsImages(Writing("other"), &settings_));
}

TEST_F(ImageReaderTest, ATemplateThatReadsOnlyPartsGetsTextAsParts) {
  const auto parts = ChatTemplate::Parse(
      "{% for m in messages %}{% for p in m.content %}{{ 'img' if p.type == 'image' else p.text }}"
      "{% endfor %}{% endfor %}");
  EXPECT_EQ(Spelled(Read(*parts, {{"user", Dot('1')}, {"assistant", "x"}, {"user", "y"}})),
            "1111zxy");
}

TEST_F(ImageReaderTest, AFileIsDecodedOnceForEachRootAndNotForAPromptBeyondTheContext) {
  const Messages messages = {{"user", Dot('1') + Dot('2') + Dot('1')}};
  EXPECT_EQ(Read(usual_, messages, {.context_tokens = 19})->too_many_tokens, 20u);
  EXPECT_EQ(decoded_count_, 0);
  const auto first = Read(usual_, messages);
  const auto again = Read(usual_, messages);
  EXPECT_EQ(decoded_count_, 2);
  EXPECT_EQ(again->prompt.images[1].name, first->prompt.images[1].name);
  EXPECT_EQ(Spelled(again), "u1111z2222z1111zhead");
  EXPECT_TRUE(Read(usual_, messages, {}, /*root=*/1).ok());
  EXPECT_EQ(decoded_count_, 4);
}

TEST_F(ImageReaderTest, TinyFilesCountWithThePixelsThatTheyAreResizedTo) {
  ImageSettings large = settings_;
  large.row_pixels = 5'000;
  large.side = 10'000;
  const auto is_accepted = [&](int count) {
    TracedText text;
    for (int i = 0; i < count; ++i) text.Append(Dot(static_cast<char>(i)), /*trusted=*/true);
    return ImageReader(large, files_, ImageReader::Options()).Expand(&text).ok();
  };
  EXPECT_TRUE(is_accepted(10));
  EXPECT_FALSE(is_accepted(11));
}

TEST(KnownImages, ForgetsOnlyFilesThatAreNotUsed) {
  KnownImages known;
  known.Add({}, "used", {});
  for (size_t i = 0; i < KnownImages::kMaxFiles; ++i) {
    known.Add({}, std::to_string(i), {});
    ASSERT_TRUE(known.Find({}, "used").has_value());
  }
  EXPECT_FALSE(known.Find({}, "0").has_value());
}

}  // namespace
}  // namespace kvasir
