# The cache has one thread. The cases that are left out run the same code as others, on large inputs.
kvasir_module(kv DEPS base kernels LIBS OpenSSL::Crypto
  WITHOUT tsan RELEASE_ONLY EvictionCost.* PrefixTree.AMillionNodes KvBudget.LongAndShortChats* KvBudget.EverySequenceReads*)
