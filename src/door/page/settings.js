// The server's models, and the dialog with a chat's model, system message and sampling. The names of its
// fields are those of the request, and an empty field leaves the choice to the server.

import { $, make } from './elements.js';

const form = $('settings');
const fields = [...form.elements].filter((field) => field.name);

// A router also lists the models of other programs, so each member but the id may be missing.
function labelOf({ id, max_model_len: tokens, architecture, status, parent, prompt }) {
  const facts = [parent && `${prompt?.documents ? 'library' : prompt ? 'prompt' : 'adapter'} of ${parent}`, tokens && `context ${tokens.toLocaleString('en')}`,
                 architecture?.input_modalities?.includes('image') && 'vision', status?.value].filter(Boolean);
  return facts.length ? `${id} (${facts.join(', ')})` : id;
}

const ENCODER_USES = { embed: 'Embeddings at /v1/embeddings', rerank: 'Reranking at /v1/rerank', classify: 'Labels at /classify' };
let models = [];  // Those that can chat.
let encoders = [];  // The others, including decoders that only embed or rank.
const taskOf = (entry) => entry.task ?? entry.decoder_task;

export const canChat = () => models.length > 0 || !encoders.length;
export const hasChoice = () => models.length > 1;
export const baseOf = (model) => models.find(({ id }) => id === model)?.parent;
// The library that has this name, or a document or folder of this name.
export const libraryOf = (model) => models.findLast(({ id, prompt }) => prompt?.documents && `${model}/`.startsWith(`${id}/`))?.id;
export const firstEncoder = () => encoders[0]?.id;

function showEncoders() {
  $('encoders').parentElement.hidden = !encoders.length;
  $('encoders').replaceChildren(...encoders.map((encoder) =>
    make('li', '', labelOf(encoder), make('div', 'dim', ENCODER_USES[taskOf(encoder)] ?? taskOf(encoder)))));
  document.body.classList.toggle('no-chat', !canChat());
}

// An empty field shows what the server would choose.
function showDefaults() {
  const defaults = models.find(({ id }) => id === form.elements.model.value)?.default_sampling;
  for (const field of fields.filter(({ type }) => type === 'number')) {
    field.placeholder = defaults ? defaults[field.name] ?? field.dataset.unset : '';
  }
}

// `entries` are those of GET /v1/models.
export function offerModels(entries) {
  models = entries.filter((entry) => !taskOf(entry));
  encoders = entries.filter(taskOf);
  const chosen = form.elements.model.value;  // The dialog may be open.
  form.elements.model.replaceChildren(...models.map((model) => new Option(labelOf(model), model.id)));
  selectModel(form.elements.model, chosen);  // None if it is gone, so that saving chooses no other.
  form.elements.model.parentElement.hidden = models.length < 2;
  showDefaults();
  showEncoders();
}

const isGone = (name) => Boolean(name) && models.length > 0 && !models.some(({ id }) => id === name) && !libraryOf(name);

// The model to ask: the chat's own. A chat without one gets the first library, or else the model that can
// answer soonest.
export function modelOf({ settings, model }) {
  const inState = (state) => models.find(({ status }) => (status?.value ?? 'loaded') === state);
  return settings.model ?? model ?? (models.find(({ prompt }) => prompt?.documents) ?? inState('loaded') ?? inState('loading') ?? models[0])?.id;
}

// Whether the server no longer offers the chat's model. Only the user may then choose another.
export const lacksModel = (chat) => isGone(modelOf(chat));

// The settings with which a new chat follows `chat`.
export function settingsAfter({ settings }) {
  const { model, ...others } = settings;
  return isGone(model) ? others : settings;
}

// The chat's model if that is an adapter with KV of its own. An activated one uses the base's.
export const plainAdapterOf = (chat) => models.find(({ id, adapter }) => id === modelOf(chat) && adapter === 'plain')?.id;

// The chat's model if that is a named prompt.
export const promptOf = (chat) => models.find(({ id, prompt }) => id === modelOf(chat) && prompt)?.id ?? libraryOf(modelOf(chat));

// Lists of models have only the library, and none of its documents.
function selectModel(choice, model) {
  if (libraryOf(model) && ![...choice.options].some(({ value }) => value === model)) choice.append(new Option(model, model));
  choice.value = model;
}

// The name of the model, or a choice if there are several or the chat's own is gone.
export function modelChoice(chat, choose) {
  if (!canChat()) return encoders.map(({ id }) => id).join(', ');
  if (!hasChoice() && !lacksModel(chat)) return form.elements.model.options[0]?.text || '';
  const choice = form.elements.model.cloneNode(true);
  if (lacksModel(chat)) choice.prepend(Object.assign(new Option(`${modelOf(chat)} (not available)`, modelOf(chat)), { disabled: true }));
  selectModel(choice, modelOf(chat));
  choice.setAttribute('aria-label', 'Model');
  choice.onchange = () => choose(choice.value);
  return choice;
}

// Opens the dialog; `accept` gets the new settings.
export function editSettings(chat, accept) {
  for (const field of fields) field.value = chat.settings[field.name] ?? '';
  selectModel(form.elements.model, modelOf(chat));
  showDefaults();
  form.onsubmit = () => accept(Object.fromEntries(fields.filter((field) => field.value.trim()).map(
    (field) => [field.name, field.type === 'number' ? field.valueAsNumber : field.value])));
  form.parentElement.showModal();
}

form.elements.model.onchange = showDefaults;
$('settings-cancel').onclick = () => form.parentElement.close();
