# The tests have one thread. The cases that are left out run the same code as others, on large inputs.
kvasir_module(text DEPS base gguf LIBS PkgConfig::PCRE2 PkgConfig::UTF8PROC PkgConfig::XXHASH
  WITHOUT tsan
  RELEASE_ONLY ChatTemplateLimits.* *.LongRunsTakeLinearTime *.AgreesWithPcre2OnEveryCharacter
    *.SizeIsBoundedBeforeAnythingIsBuilt *.LongTextsTakeBoundedMemory Cost.* *.WorkGrowsLinearly*
    GrammarLimits.WorkThatMultiplies* GrammarLimits.ThousandsOfAlternatives*
    *.RandomSchemasAllowExactly* *.TextWithoutToolsIsUnchanged *.EverySyntaxKeepsValidValues
    TextWindow.KeepsTheTokensOfTheWholeText HistoryFit.EveryTemplateShows* *.ManyMessagesRenderInLinearTime)
kvasir_optimize_folders(-O1 chat go_template)
