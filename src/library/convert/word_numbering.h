// WordNumbering: counts the paragraphs of a Word file's lists, and gives each the label that Word shows.
// Thread: one at a time. Source: ECMA-376, part 1, section 17.9.
#ifndef KVASIR_LIBRARY_CONVERT_WORD_NUMBERING_H_
#define KVASIR_LIBRARY_CONVERT_WORD_NUMBERING_H_

#include <array>
#include <cstdint>
#include <map>
#include <optional>
#include <set>
#include <string>
#include <string_view>
#include <tuple>
#include <utility>

#include "library/convert/word_styles.h"

namespace kvasir {

struct WordLabel {
  int level = 0;
  bool is_bullet = false;
  std::string text = {};  // Such as "2.1" or "(a)", or the character of a bullet.
  std::string font = {};  // The font in which a bullet is drawn.
};

class WordNumbering {
 public:
  WordNumbering(pugi::xml_node numbering, const WordStyles& styles);  // `numbering` may be null.

  // Counts a paragraph with this format and style, unless it is in no list. Each story, such as the
  // body or a text box, counts by itself.
  std::optional<WordLabel> Count(const WordFormat& format, std::string_view style, int story);

  // A format of numbers, such as "hebrew1", for which a label had to take digits. Otherwise empty.
  const std::string& unknown_format() const { return unknown_format_; }

 private:
  static constexpr int kLevelCount = 9;

  struct Level {
    std::string pattern = {};  // Such as "%1.%2".
    std::string format = {};
    std::string font = {};
    std::string style = {};  // Paragraphs of this style have this level.
    int64_t start = 0;
    int restarting_levels = kLevelCount;  // A paragraph of one of so many top levels restarts it.
    bool has_only_digits = false;
  };

  struct List {
    int definition = 0;  // Its w:abstractNumId. The lists of one definition share their counters.
    std::map<int, Level> own_levels = {};
    std::map<int, int64_t> own_starts = {};  // For its first paragraph of that level.
  };

  static Level LevelFrom(pugi::xml_node level, int number);
  const Level& LevelOf(const List& list, int number) const;
  std::string Spelled(int64_t number, const std::string& format);

  std::map<int, std::map<int, Level>> definitions_;
  std::map<int, List> lists_;
  // By story and definition. A level has no value before its first paragraph.
  std::map<std::pair<int, int>, std::array<std::optional<int64_t>, kLevelCount>> counters_;
  std::set<std::tuple<int, int, int>> begun_;  // Story, list and level.
  std::string unknown_format_;
};

}  // namespace kvasir

#endif  // KVASIR_LIBRARY_CONVERT_WORD_NUMBERING_H_
