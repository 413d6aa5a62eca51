#include "library/convert/word_file.h"

#include <algorithm>
#include <filesystem>
#include <memory>
#include <optional>
#include <pugixml.hpp>
#include <string>
#include <utility>
#include <vector>

#include "base/strings.h"
#include "library/convert/office_archive.h"
#include "library/convert/word_numbering.h"
#include "library/convert/word_runs.h"
#include "library/convert/word_styles.h"
#include "text/utf8.h"

namespace kvasir {
namespace {

// pandoc takes an indented paragraph for a quotation, and writes an anchor for each bookmark.
constexpr std::string_view kRemovedElements[] = {
    "w:del",        "w:moveFrom", "w:sdtPr", "w:sdtEndPr",      "w:customXmlPr",
    "w:smartTagPr", "w:fldData",  "w:ind",   "w:bookmarkStart", "w:bookmarkEnd"};
constexpr std::string_view kUnwrappedElements[] = {
    "w:fldSimple", "w:customXml", "w:smartTag", "w:sdt",     "w:sdtContent", "w:dir",
    "w:bdo",       "w:ins",       "w:moveTo",   "mc:Choice", "mc:Fallback",  "mc:AlternateContent"};
// pandoc drops the first of each pair, which would join two numbers, or revive struck text.
constexpr std::pair<std::string_view, const char*> kRenamedElements[] = {
    {"w:cr", "w:br"}, {"w:ptab", "w:tab"}, {"w:dstrike", "w:strike"}};

// Leaves only the form that is meant for programs such as pandoc.
void ChooseAlternative(pugi::xml_node alternatives) {
  pugi::xml_node chosen = alternatives.child("mc:Fallback");
  if (chosen.first_child().empty()) chosen = alternatives.child("mc:Choice");
  for (pugi::xml_node next = alternatives.first_child(); !next.empty();) {
    const pugi::xml_node child = std::exchange(next, next.next_sibling());
    if (child != chosen) alternatives.remove_child(child);
  }
}

// Accepts tracked changes, and takes the content out of the elements that pandoc would drop with it.
void RemoveWrappers(pugi::xml_node parent) {
  // There, w:del says that a row or a paragraph's end is deleted.
  const bool has_properties = std::string_view(parent.name()).ends_with("Pr");
  for (pugi::xml_node next = parent.first_child(); !next.empty();) {
    pugi::xml_node child = std::exchange(next, next.next_sibling());
    const std::string_view name = child.name();
    const bool is_change_mark = has_properties && (name == "w:del" || name == "w:moveFrom");
    const bool is_deleted_row = name == "w:tr" && !child.child("w:trPr").child("w:del").empty();
    const bool is_inner_link = name == "w:hyperlink" && child.attribute("r:id").empty();
    const bool is_silent =
        name == "w:fldSimple" && IsSilentField(child.attribute("w:instr").value());
    if (is_deleted_row || is_silent ||
        (!is_change_mark && std::ranges::count(kRemovedElements, name) > 0)) {
      parent.remove_child(child);
    } else if (is_inner_link || std::ranges::count(kUnwrappedElements, name) > 0) {
      if (name == "mc:AlternateContent") ChooseAlternative(child);
      if (!child.first_child().empty()) next = child.first_child();
      UnwrapElement(child);
    } else {
      const auto* const renamed =
          std::ranges::find(kRenamedElements, name, [](const auto& pair) { return pair.first; });
      if (renamed != std::end(kRenamedElements)) child.set_name(renamed->second);
      RemoveWrappers(child);
    }
  }
}

constexpr int kMaxColumns = 63;    // As in Word.
constexpr int kColumnWidth = 100;  // Any will do, but pandoc divides by their sum.
// Limits the columns of all tables together, because a few bytes of XML can ask for many.
constexpr int kMaxAllColumns = 1'000'000;

void MakeGap(pugi::xml_node cell, int column_count) {
  cell.append_child("w:tcPr").append_child("w:gridSpan").append_attribute("w:val") = column_count;
  cell.append_child("w:p");
}

int ColumnCountOf(pugi::xml_node row) {
  int count = 0;
  for (const pugi::xml_node cell : row.children("w:tc"))
    count += std::clamp(WordNumber(cell.child("w:tcPr"), "w:gridSpan").value_or(1), 1, kMaxColumns);
  return count;
}

// Releases of pandoc shift the cells of a late row, and drop those beyond the grid or the first row.
// Subtracts its columns from `columns_left`, and adds nothing if too few are left.
void CompleteGrid(pugi::xml_node table, int* columns_left) {
  int column_count = 0;
  bool has_merged_rows = false;
  for (pugi::xml_node row : table.children("w:tr")) {
    pugi::xml_node properties = row.child("w:trPr");
    const int late_count = WordNumber(properties, "w:gridBefore").value_or(0);
    properties.remove_child("w:gridBefore");
    if (late_count > 0)
      MakeGap(row.insert_child_after("w:tc", properties), std::min(late_count, kMaxColumns));
    column_count = std::max(column_count, ColumnCountOf(row));
    for (const pugi::xml_node cell : row.children("w:tc"))
      has_merged_rows |= !cell.child("w:tcPr").child("w:vMerge").empty();
  }
  *columns_left -= column_count;
  if (*columns_left < 0) return;
  for (pugi::xml_node row : table.children("w:tr")) {
    const int lacking_count = column_count - ColumnCountOf(row);
    if (lacking_count > 0) MakeGap(row.append_child("w:tc"), lacking_count);
  }
  table.remove_child("w:tblGrid");
  pugi::xml_node grid = table.prepend_child("w:tblGrid");
  for (int column = 0; column < column_count; ++column)
    grid.append_child("w:gridCol").append_attribute("w:w") = kColumnWidth;
  // pandoc ends a merged cell at the end of the header, and then shifts the cells beside its rest.
  if (!has_merged_rows) return;
  table.child("w:tblPr").remove_child("w:tblLook");
  for (const pugi::xml_node row : table.children("w:tr"))
    row.child("w:trPr").remove_child("w:tblHeader");
}

bool HasDeletedEnd(pugi::xml_node paragraph) {
  const pugi::xml_node end = paragraph.child("w:pPr").child("w:rPr");
  return !end.child("w:del").empty() || !end.child("w:moveFrom").empty();
}

// Without its end, a paragraph takes the runs and the properties of the next one, which becomes empty.
void JoinFollowing(pugi::xml_node paragraph) {
  for (pugi::xml_node next = paragraph.next_sibling();
       HasDeletedEnd(paragraph) && std::string_view(next.name()) == "w:p";
       next = next.next_sibling()) {
    paragraph.remove_child("w:pPr");
    paragraph.prepend_move(next.child("w:pPr"));
    while (const pugi::xml_node child = next.first_child()) paragraph.append_move(child);
  }
}

bool IsHiddenShape(pugi::xml_node shape) {
  return std::string_view(shape.attribute("style").value()).find("visibility:hidden") !=
             std::string_view::npos ||
         shape.child("wp:docPr").attribute("hidden").as_bool();
}

bool HasUnreadSign(pugi::xml_node element) {
  return std::string_view(element.value()).find(kReplacementUtf8) != std::string_view::npos;
}

// Visits the paragraphs in the order in which Word counts them.
class WordPass {
 public:
  WordPass(pugi::xml_node styles, pugi::xml_node numbering)
      : styles_(styles), numbering_(numbering, styles_) {}

  void VisitStory(pugi::xml_node root) {
    Story story = {.number = story_count_++};
    VisitBlocks(root, styles_.document_default(), &story);
    has_unread_sign_ |= !root.find_node(HasUnreadSign).empty();
  }

  bool has_too_many_columns() const { return columns_left_ < 0; }

  std::vector<std::string> Omissions() const {
    std::vector<std::string> omissions;
    if (has_embedded_document_)
      omissions.emplace_back("an embedded document is left out; open and save the file in Word");
    if (has_unread_sign_)
      omissions.push_back(fmt::format("some symbols or fields appear as {}", kReplacementUtf8));
    if (!numbering_.unknown_format().empty())
      omissions.push_back(fmt::format("its numbers of the format {} are written as digits",
                                      numbering_.unknown_format()));
    return omissions;
  }

 private:
  static constexpr int kBoxesStory = 0;  // A list goes on from one text box to the next.

  struct Story {
    int number = 0;
    WordRuns runs = {};
  };

  void VisitBlocks(pugi::xml_node parent, const WordFormat& around, Story* story) {
    for (pugi::xml_node next = parent.first_child(); !next.empty();) {
      const pugi::xml_node block = std::exchange(next, next.next_sibling());
      const std::string_view name = block.name();
      has_embedded_document_ |= name == "w:altChunk";
      if (name == "w:p") {
        VisitParagraph(block, around, story);
      } else if (name == "w:tbl") {
        CompleteGrid(block, &columns_left_);
        const WordFormat own = styles_.Named(WordValue(block.child("w:tblPr"), "w:tblStyle"));
        VisitBlocks(block, own.Over(around), story);
      } else {
        VisitBlocks(block, around, story);
      }
    }
  }

  bool IsHidden(pugi::xml_node run_properties, const WordFormat& paragraph) const {
    const WordFormat style = styles_.Named(WordValue(run_properties, "w:rStyle"));
    return WordFormat::Of({}, run_properties).Over(style).Over(paragraph).is_hidden.value_or(false);
  }

  // Returns whether a run is visible. The text boxes of such runs move behind the block `last`.
  bool VisitRuns(pugi::xml_node parent, const WordFormat& paragraph, Story* story,
                 pugi::xml_node* last) {
    bool is_any_visible = false;
    for (const pugi::xml_node child : parent.children()) {
      const std::string_view name = child.name();
      if (name == "w:txbxContent") {
        Story box = {.number = kBoxesStory};
        VisitBlocks(child, styles_.document_default(), &box);
        while (const pugi::xml_node block = child.first_child())
          *last = last->parent().insert_move_after(block, *last);
      } else if (name == "w:r" || name == "m:r") {
        const bool is_hidden = IsHidden(child.child("w:rPr"), paragraph);
        if (!is_hidden) VisitRuns(child, paragraph, story, last);
        story->runs.MakePlain(child, is_hidden);
        is_any_visible |= !is_hidden;
      } else if (!IsHiddenShape(child)) {
        is_any_visible |= VisitRuns(child, paragraph, story, last);
      }
    }
    return is_any_visible;
  }

  void VisitParagraph(pugi::xml_node paragraph, const WordFormat& around, Story* story) {
    JoinFollowing(paragraph);
    pugi::xml_node properties = paragraph.child("w:pPr");
    if (properties.empty()) properties = paragraph.prepend_child("w:pPr");
    std::string_view style = WordValue(properties, "w:pStyle");
    if (style.empty()) style = styles_.default_paragraph_style();
    const WordFormat format =
        WordFormat::Of(properties, {}).Over(styles_.Named(style)).Over(around);
    pugi::xml_node last = paragraph;
    const bool has_text = VisitRuns(paragraph, format, story, &last);

    // A hidden paragraph counts, which is how Word skips numbers. A deleted one does not.
    properties.remove_child("w:numPr");
    const pugi::xml_node end = properties.child("w:rPr");
    if (HasDeletedEnd(paragraph)) return;
    const std::optional<WordLabel> label = numbering_.Count(format, style, story->number);
    if (label.has_value() && (has_text || !IsHidden(end, format)))
      WriteLabel(*label, format, properties);
  }

  // Only bullets remain pandoc's lists.
  static void WriteLabel(const WordLabel& label, const WordFormat& format,
                         pugi::xml_node properties) {
    const std::string_view text =
        label.is_bullet ? TickOf(label.text, label.font) : Trim(label.text);
    if (!text.empty()) {
      pugi::xml_node run = properties.parent().insert_child_after("w:r", properties);
      SetWordText(run.append_child("w:t"), fmt::format("{} ", text));
    } else if (label.is_bullet) {
      pugi::xml_node list = properties.append_child("w:numPr");
      list.append_child("w:ilvl").append_attribute("w:val") = label.level;
      list.append_child("w:numId").append_attribute("w:val") = format.list.value_or(0);
    }
  }

  const WordStyles styles_;
  WordNumbering numbering_;
  int story_count_ = kBoxesStory + 1;
  int columns_left_ = kMaxAllColumns;
  bool has_embedded_document_ = false;
  bool has_unread_sign_ = false;
};

// The name of the part that the part `source` relates to with this type. Otherwise `usual`.
StatusOr<std::string> RelatedPart(OfficeArchive& archive, const std::filesystem::path& source,
                                  std::string_view type, const char* usual) {
  const std::filesystem::path folder = source.parent_path();
  KV_ASSIGN_OR_RETURN(const pugi::xml_node relations,
                      archive.Part(folder / "_rels" / (source.filename().string() + ".rels")));
  for (const pugi::xml_node relation : relations.children()) {
    if (std::string_view(relation.attribute("Type").value()).ends_with(type))
      return (folder / relation.attribute("Target").value())
          .lexically_normal()
          .relative_path()
          .string();
  }
  return usual;
}

}  // namespace

StatusOr<Converted> PlainWordFile(std::string_view docx) {
  KV_ASSIGN_OR_RETURN(const std::unique_ptr<OfficeArchive> archive, OfficeArchive::Open(docx));
  KV_ASSIGN_OR_RETURN(const std::string main,
                      RelatedPart(*archive, "", "/officeDocument", "word/document.xml"));
  KV_ASSIGN_OR_RETURN(const std::string styles_name,
                      RelatedPart(*archive, main, "/styles", "word/styles.xml"));
  KV_ASSIGN_OR_RETURN(const std::string lists_name,
                      RelatedPart(*archive, main, "/numbering", "word/numbering.xml"));
  KV_ASSIGN_OR_RETURN(const pugi::xml_node body, archive->Part(main));
  KV_ASSIGN_OR_RETURN(const pugi::xml_node styles, archive->Part(styles_name));
  KV_ASSIGN_OR_RETURN(const pugi::xml_node lists, archive->Part(lists_name));
  // pandoc looks for the notes only under these names.
  KV_ASSIGN_OR_RETURN(const pugi::xml_node footnotes, archive->Part("word/footnotes.xml"));
  KV_ASSIGN_OR_RETURN(const pugi::xml_node endnotes, archive->Part("word/endnotes.xml"));
  if (std::string_view(body.name()) != "w:document")
    return InvalidArgument("it is no Word document; save it as .docx in Word");

  for (const pugi::xml_node part : {body, styles, lists, footnotes, endnotes}) RemoveWrappers(part);
  WordPass pass(styles, lists);
  for (const pugi::xml_node story : {body, footnotes, endnotes}) pass.VisitStory(story);
  if (pass.has_too_many_columns())
    return InvalidArgument("its tables have more than {} columns; divide it", kMaxAllColumns);
  for (const pugi::xml_node style : styles.children("w:style"))
    style.child("w:pPr").remove_child("w:numPr");
  KV_ASSIGN_OR_RETURN(std::string plain, archive->Save());
  return Converted{.text = std::move(plain), .omissions = pass.Omissions()};
}

}  // namespace kvasir
