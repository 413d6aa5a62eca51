# A simulation has one thread. The cases that are left out repeat others for further sizes of models,
# or simulate traffic for so long that a sanitizer would come near its limit of time.
kvasir_module(sim DEPS base kv model text gguf store engine route LIBS absl::time
  WITHOUT tsan
  RELEASE_ONLY Sizes/*/8B Sizes/*/135M MinSpeedTrials.*
    Overload.GoodTurnsStayAndBegunChatsGoOn Overload.AJobAdvancesAtThreeTimesTheCapacity
    Utilization.GrowsWithTheTrafficAndFadesOnAnIdleServer
    Utilization.AServerThatRefusesMostChatsIsAboveTheAutoscalersTarget)
