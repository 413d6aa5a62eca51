// WordRuns: turns what pandoc drops from the runs of a Word file into ordinary text: fields, ticks and
// ruby. A picture leaves only its description, and a sign that only Word can draw leaves U+FFFD. It must see the runs of a story in their order.
// Thread: one at a time.
#ifndef KVASIR_LIBRARY_CONVERT_WORD_RUNS_H_
#define KVASIR_LIBRARY_CONVERT_WORD_RUNS_H_

#include <string>
#include <string_view>
#include <vector>

namespace pugi {
class xml_node;
}  // namespace pugi

namespace kvasir {

class WordRuns {
 public:
  // Empties a hidden run. REQUIRES: the runs within it have been seen, and its text boxes are empty.
  void MakePlain(pugi::xml_node run, bool is_hidden);

 private:
  // A field spans several runs: its beginning, its instruction, its result and its end.
  struct Field {
    std::string instruction = {};
    std::string result = {};
    std::string choice = {};  // A form's tick or entry, which no run has.
    bool has_result = false;  // Its instruction has ended.
    bool is_hidden = false;   // It is silent, or lies in a hidden field or in an instruction.
  };

  bool shows_runs() const { return open_fields_.empty() || !open_fields_.back().is_hidden; }
  // Returns the text that stands for a w:fldChar.
  std::string TakeFieldMark(pugi::xml_node mark);

  std::vector<Field> open_fields_;
};

// The tick or the box that this character is in this font. Otherwise empty.
std::string_view TickOf(std::string_view character, std::string_view font);

// Whether a field with this instruction keeps a value that the page does not show.
bool IsSilentField(std::string_view instruction);

// Fills a w:t, so that its blanks count.
void SetWordText(pugi::xml_node element, const std::string& text);

}  // namespace kvasir

#endif  // KVASIR_LIBRARY_CONVERT_WORD_RUNS_H_
