kvasir_module(api ONE_UNIT DEPS base io http text image kv store request engine wire protocol library door
  TEST_LIBS kvasir_fake_runner)
kvasir_separate_unit(cache stored)
kvasir_separate_unit(generate handover)
kvasir_separate_unit(prompt vectors)
kvasir_optimize(kvasir_api -O1)
