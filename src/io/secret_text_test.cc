#include "io/secret_text.h"

#include <gtest/gtest.h>

#include "io/url.h"

namespace kvasir {
namespace {

TEST(SecretText, AVariableInAnySyntaxIsNoSecret) {
  for (const char* text : {"$KEY", "$api_key", "$KEY_2", "${KEY}", "${key2:-none}", "$(KEY)",
                           "$(cat key)", "%KEY%", "{{ api_key }}", "${{ secrets.KEY }}"}) {
    EXPECT_TRUE(IsOnlyVariable(text)) << text;
  }
  EXPECT_FALSE(ParseServiceUrl("redis://:${PASSWORD}@host", 1).ok());
}

TEST(SecretText, OtherDollarAndPercentSignsArePartOfASecret) {
  for (const char* text : {"", "$", "%", "%%", "none", "$ecret-7a41", "$ecret42", "pa$$WORD",
                           "$2b$12$abc", "${a}7f", "%7f3a%", "100%"}) {
    EXPECT_FALSE(IsOnlyVariable(text)) << text;
  }
}

}  // namespace
}  // namespace kvasir
