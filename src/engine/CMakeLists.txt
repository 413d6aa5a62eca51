# The property tests are long, and have one thread.
kvasir_module(engine ONE_UNIT DEPS base kernels gpu gguf text image kv store model request
  TEST_LIBS kvasir_fake_runner
  RELEASE_ONLY *SchedulerProperty.* RealDistance.*Questions*
  ONE_THREAD RealDistance.* SharedBudgetEngine.* Conversations.* Sampler* DrawToken.* AdjustedRow.* PromptOfChatTest.*
    TruncationTest.*)
kvasir_separate_unit(scheduler stores)
