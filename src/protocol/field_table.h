// The table of decisions: each request field of the vendors' SDKs is read, harmless or refused. So
// are the extensions of vLLM and llama-server that change a result. Other fields are unknown, and pass.
//
// FieldRules applies the table, and tests/e2e/sdk_fields_test.py compares it with the SDKs' types and
// with a running server. Its lines are:
//
//   [KIND ...]       What follows holds for these kinds of request. A kind may have many sections.
//   read             The request's reader implements the fields on the indented lines below.
//   harmless: WHY    The reply is right without them. It names them as ignored, with this reason.
//   refused: WHAT    They get 400, which says that WHAT is not supported.
//   reader refuses   The reader sends that 400, since it depends on more than the field.
//
// A field is a path such as text.format, in which arrays leave no trace. A word that ends with a colon
// is the start of the paths after it on its line. tools<a,b> stands for those objects whose "type" is
// a or b, and <a,b> at the start for such objects anywhere. A "*" stands for any members.
//
// A refused path has only plain names. It passes if it is absent, null, false, 0 or empty. PATH=A,B
// refuses only these values, and PATH!=A,B only others.
#ifndef KVASIR_PROTOCOL_FIELD_TABLE_H_
#define KVASIR_PROTOCOL_FIELD_TABLE_H_

#include <string_view>

namespace kvasir {

inline constexpr std::string_view kFieldTable = R"(
[chat completions responses messages count_tokens infill]
read
  model stream temperature top_p truncate_prompt_tokens truncation_side skip_special_tokens
  lora

[chat completions]
read
  frequency_penalty presence_penalty logit_bias logprobs max_tokens n seed stop user
  stream_options.include_usage
reader refuses
  best_of
refused: audio output
  audio
refused: output other than text
  modalities!=text
refused: web search
  web_search_options
refused: this older form of 'tools' and 'tool_choice'
  functions function_call!=none
refused: this name for 'n'
  n_cmpl!=0,1
refused: beam search
  use_beam_search
refused: code in a request
  logits_processors
refused: a prompt of embeddings
  prompt_embeds
refused: this choice of log-probabilities (use 'logprobs')
  logprob_token_ids
refused: stopping at repetitions
  repetition_detection.max_pattern_size
refused: a structural tag
  structural_tag
harmless: it only affects beam search, spacing of control tokens, or vLLM's own plugins
  length_penalty early_stopping spaces_between_special_tokens vllm_xargs kv_transfer_params

[chat completions responses messages]
refused: a list of allowed or banned tokens other than 'logit_bias'
  bad_words allowed_token_ids

[chat completions responses]
refused: keeping the stop string in the answer
  include_stop_str_in_output
harmless: events are never padded
  stream_options.include_obfuscation

[chat completions infill]
refused: this sampler
  mirostat dynatemp_range samplers=adaptive_p
refused: this choice of log-probabilities (use 'logprobs')
  n_probs post_sampling_probs
refused: a grammar that starts at a trigger
  grammar_lazy
refused: a list of control tokens to show (use 'skip_special_tokens')
  preserved_tokens
harmless: it tunes llama-server's own slots and samplers
  samplers min_keep mirostat_tau mirostat_eta dynatemp_exponent adaptive_target adaptive_decay
  cache_prompt id_slot n_keep n_discard n_cache_reuse t_max_prompt_ms t_max_predict_ms

[infill]
harmless: the reply has one suggestion, which editors accept in place of a list
  n_cmpl

[completions]
read
  prompt echo suffix

[chat prompt]
refused: a template per request (start the server with --chat-template)
  chat_template
reader refuses
  documents

[chat responses prompt]
refused: a setting for images per request
  mm_processor_kwargs media_io_kwargs

[chat]
read
  max_completion_tokens top_logprobs parallel_tool_calls reasoning_effort
  messages: role name content refusal audio tool_call_id function_call.name function_call.arguments
  messages.tool_calls<function>: id function.name function.arguments
  messages.tool_calls<custom>: id custom.name custom.input
  messages.content<text>.text <refusal>.refusal <image_url>.image_url.url <input_audio>
  <file>.file: file_data filename
  response_format<text,json_object> response_format<json_schema>.json_schema.schema
  tools<function>.function: name description parameters strict
  tools<custom>.custom: name description
  <grammar>.grammar: definition syntax
  tool_choice<function>.function.name tool_choice<custom>.custom.name
  tool_choice<allowed_tools>.allowed_tools: mode tools
refused: repeating messages (POST /v1/completions repeats)
  echo
refused: text before a suffix in a chat (use /v1/completions)
  suffix
harmless: it is a hint
  prediction.* verbosity <image_url>.image_url.detail tools<custom>.custom.format<text>
  response_format<json_schema>.json_schema: name description strict
harmless: chat completions are not stored
  store metadata
harmless: reasoning is always returned apart from the answer
  include_reasoning reasoning_format
harmless: a note stands for the part, and the reply names it
  messages.audio.id <input_audio>.input_audio.* <file>.file.file_id

[chat responses]
refused: moderation
  moderation

[chat responses decisions]
harmless: prefix caching is automatic
  prompt_cache_key prompt_cache_retention *.prompt_cache_breakpoint.*
  prompt_cache_options: mode ttl comparison_response_id
harmless: it concerns only the vendor's service
  safety_identifier service_tier access_programs.cyber storage_routing.routing_key

[responses decisions]
read
  input input<message>: role content
  <input_text,output_text>.text <refusal>.refusal <input_image>.image_url
  input<function_call>: call_id name arguments namespace
  input<custom_tool_call>: call_id name input namespace
  input<function_call_output,custom_tool_call_output>: call_id output
harmless: it is a note for the client
  input: id status phase async caller.* agent.*
  input<function_call_output>: name namespace
  <output_text>: annotations.* logprobs.*
harmless: it is a hint
  <input_image,input_file>.detail

[responses]
read
  instructions previous_response_id max_output_tokens parallel_tool_calls store truncation user
  metadata prompt_cache_options.prewarm reasoning.effort reasoning.context
  text: format<text,json_object> format<json_schema>.schema
  <input_audio,input_video_reference> <input_file>: file_data file_url filename
  input<item_reference>.id input<reasoning>: summary<summary_text>.text content<reasoning_text>.text
  input<agent_message>: author recipient content<encrypted_content>.encrypted_content
  input<configuration_update,additional_tools,reasoning_deadline,current_time_reminder>.*
  input<compaction,program,program_output,mcp_list_tools,mcp_approval_request>.*
  input<mcp_approval_response,mcp_call,file_search_call,web_search_call,code_interpreter_call>.*
  input<image_generation_call,computer_call,computer_call_output,clock_call,clock_call_output>.*
  input<shell_call,shell_call_output,local_shell_call,local_shell_call_output>.*
  input<apply_patch_call,apply_patch_call_output,tool_search_call,tool_search_output>.*
  input<video_metadata_call,video_metadata_call_output,video_read_call,video_read_call_output>.*
  input<multi_agent_call,multi_agent_call_output>.*
  *.tools<function,custom,namespace>: name description
  *.tools<function>: parameters strict
  *.tools<custom>.format<grammar>: definition syntax
  *.tools.defer_loading tool_choice<function,custom>.name tool_choice<allowed_tools>: mode tools
reader refuses
  input<compaction_trigger>.*
  tool_choice<mcp,shell,apply_patch,programmatic_tool_calling,file_search,image_generation>.*
  tool_choice<code_interpreter,web_search_preview,web_search_preview_2025_03_11>.*
  tool_choice<computer,computer_use,computer_use_preview>.*
refused: a stored conversation (send it in 'input')
  conversation previous_input_messages
refused: a stored prompt
  prompt
refused: answering in the background
  background
refused: log-probabilities in responses (use /v1/chat/completions)
  top_logprobs include=message.output_text.logprobs
harmless: it is a hint
  personality text.verbosity image.context_compression
  text.format<json_schema>: name description strict
  reasoning: mode summary generate_summary experimental.persistent.deadline
  *.tools: async allowed_callers output_schema format<text>
harmless: it only affects features that this server lacks
  include max_tool_calls multi_agent.enabled multi_agent.max_concurrent_subagents
  background_options: completion_window continuation_id
harmless: the history is never compacted; one that is too long gets 400
  context_management: type compact_threshold
harmless: a note stands for the part, and the reply names it
  <input_image,input_file>.file_id <input_audio,input_video_reference>.*
  input<reasoning>.encrypted_content
harmless: hosted tools are left out, because agents offer them in every request; a new conversation needs another
  tools<web_search,web_search_2025_08_26,web_search_preview,web_search_preview_2025_03_11>.*
  tools<file_search,computer,computer_use_preview,mcp,code_interpreter,clock,image_generation>.*
  tools<programmatic_tool_calling,local_shell,shell,tool_search,apply_patch,video_read>.*

[messages count_tokens]
read
  max_tokens stop_sequences metadata.user_id system system<text>.text messages.role messages.content
  messages.clear_at output_config.effort output_config.format<json_schema>.schema
  thinking<enabled,disabled,adaptive,between_tools> thinking<enabled>.budget_tokens
  context_management.edits<clear_thinking_20251015>.keep.*
  *.content<text>.text <thinking>.thinking <tool_use>: id name input
  <tool_result>: tool_use_id content is_error status
  <document>: title context source<text>.data source<content>.content
  <image,document>: source<base64>.data source<url>.url
  <image>.transformations.oversized_image
  <search_result,tool_reference,browser_state,container_upload,compaction,fallback>.*
  <tool_addition,tool_removal,mcp_tool_listing,mcp_tool_use,mcp_tool_result,server_tool_use>.*
  <web_search_tool_result,web_fetch_tool_result,tool_search_tool_result,advisor_tool_result>.*
  <code_execution_tool_result,bash_code_execution_tool_result>.*
  <text_editor_code_execution_tool_result>.*
  tools<custom>: name description input_schema.* strict defer_loading
  tool_choice<none> tool_choice<tool>.name tool_choice<auto,any,tool>.disable_parallel_tool_use
reader refuses
  tools<bash_20241022,bash_20250124,memory_20250818,browser_toolset_20260801>.*
  tools<text_editor_20241022,text_editor_20250124,text_editor_20250429,text_editor_20250728>.*
  tools<computer_20241022,computer_20250124,computer_20251124,computer_toolset_20260801>.*
refused: a conversation that the server keeps (send all of it in 'messages')
  thread.type!=create thread.previous_message_id resumption.token
refused: connecting to MCP servers
  mcp_servers
refused: loading skills into a container
  container.skills
harmless: the reply is complete, and a request that continues it by id or token gets 400
  thread<create> resumption<enabled,disabled>
harmless: prefix caching is automatic
  *.cache_control.* diagnostics.previous_message_id
harmless: it concerns only the vendor's service
  service_tier speed inference_geo server_timeout_minutes container.id fallbacks.*
  billing_policy<billing_policy>.bill_to fallback_credit_token.token fallback_credit_token.mode
harmless: it is a hint
  output_config.task_budget<tokens>: total remaining
  thinking: display block_binding.prefix_mismatch_behavior
  tools<custom>: allowed_callers eager_input_streaming input_examples
harmless: it is part of a history, which is never refused
  messages.output_config.effort
  <tool_use>.caller.* <tool_use,tool_result>.toolset_name <text,document>.citations.*
  <thinking>.signature <redacted_thinking>.data <image,document>: source.media_type source<file>.*
harmless: the history is never compacted; one that is too long gets 400
  context_management.edits<clear_tool_uses_20250919,compact_20260112>.*
harmless: hosted tools are left out, because agents offer them in every request
  tools<web_search_20250305,web_search_20260209,web_search_20260318,advisor_20260301>.*
  tools<web_fetch_20250910,web_fetch_20260209,web_fetch_20260309,web_fetch_20260318>.*
  tools<code_execution_20250522,code_execution_20250825,code_execution_20260120>.*
  tools<code_execution_20260521,mcp_toolset,wait_20261101,tool_search_tool_bm25>.*
  tools<tool_search_tool_bm25_20251119,tool_search_tool_regex_20251119,tool_search_tool_regex>.*

[messages]
refused: compaction by the server (ask for a summary in a message)
  compaction

[count_tokens]
harmless: the messages are counted as they are
  compaction.*

[decisions]
read
  model <input_json>.data questions<predicate,choice,score>: name instructions
  questions<choice>.choices: value description
  questions<score>.levels: label description
reader refuses
  questions<predicate,choice,score>.instructions<input_image>.*

[embeddings]
read
  model input dimensions encoding_format user normalize use_activation add_special_tokens
  truncate_prompt_tokens truncation_side
refused: this form of vectors
  embed_dtype!=float32 endianness=big embd_normalize!=2

[rerank]
read
  model query documents top_n return_documents rank_fields max_tokens_per_doc priority
  use_activation truncate_prompt_tokens truncation_side max_chunks_per_doc
refused: finding the relevant spans of a document
  relevant_spans.mode!=disabled
refused: a limit for the query alone
  max_tokens_per_query
harmless: no spans are returned
  relevant_spans.threshold relevant_spans.max_spans

[ollama_chat ollama_generate ollama_embed ollama_embeddings]
read
  model
harmless: only a server that loads models on demand unloads them
  keep_alive
harmless: the server's options decide how a model is loaded
  options: numa num_ctx num_batch num_gpu main_gpu low_vram logits_all vocab_only
  options: f16_kv use_mmap use_mlock embedding_only num_thread

[ollama_chat ollama_generate]
read
  stream format think logprobs top_logprobs
  options: seed num_predict top_k top_p typical_p repeat_last_n temperature repeat_penalty
  options: presence_penalty frequency_penalty stop
refused: showing the prompt here (use POST /apply-template)
  _debug_render_only
harmless: an answer ends when the context is full
  shift options.num_keep
harmless: Ollama no longer has this sampler either
  options: tfs_z mirostat mirostat_tau mirostat_eta penalize_newline

[ollama_chat]
read
  messages: role content thinking images tool_name
  messages.tool_calls.function: name arguments
  tools: type function.name function.description function.parameters.*

[ollama_generate]
read
  prompt suffix system context raw images template
refused: generating images
  width height steps

[ollama_embed]
read
  input truncate dimensions

[ollama_embeddings]
read
  prompt

[ollama_embed ollama_embeddings]
harmless: options do not change an embedding
  options.*
)";

}  // namespace kvasir

#endif  // KVASIR_PROTOCOL_FIELD_TABLE_H_
