# The only threads are those of WorkerTeam.
kvasir_module(hub DEPS base io kernels gguf text model LIBS PkgConfig::XXHASH)
kvasir_cold_unit(families/* attention_keys.* companions.* config.* copy_source.* encoder_folder.* family*
  file_names.* generation_settings.* ignored_settings.* model_outline.* model_source.* quantized_copy.* repo_* saved_settings.* vector_files.*)
