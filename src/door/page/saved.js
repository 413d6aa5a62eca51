// The conversations that this browser keeps, and the dialog that finds, opens, renames, exports and deletes them.
//
// A chat: {id, title, renamed, settings, model, day, messages, blocks, changed, owner}. A message: {role, content, pictures,
// files, thinking, reuse, end, problem, isTooLong, versions, sources}. `sources` are the quotes that a library gave to the
// model (documents.js); older chats have only the id of one `document`.
// `model` is the one that the page chose, if the settings name none.
// `day` is that of the first question. Templates that print the date keep it, so the chat stays cached after midnight.
// `blocks` names the last cached block of each prompt, by which the picture of the cache recognises the chat.
// Each chat has an item of its own in localStorage, so that tabs do not overwrite each other's. The API key is never
// among them, only its mark as `owner` (server.js).

import { $, button, isComposing, make } from './elements.js';
import { newId, owner } from './server.js';
import { promptOf } from './settings.js';
import { otherVersions } from './versions.js';

const PREFIX = 'kvasir-chat-';

function load() {
  const found = [];
  try {
    for (const [name, text] of Object.entries(localStorage)) {
      if (name.startsWith(PREFIX)) found.push(JSON.parse(text));
    }
  } catch { /* The browser allows no storage. */ }
  return found.filter((chat) => !chat.owner || chat.owner === owner.mark).sort((a, b) => a.changed - b.changed);
}

export const chats = load();  // The oldest first.

// Shows the chats of the present key. `open` stays the same object if it is among them.
export function reload(open) {
  chats.splice(0, chats.length, ...load().map((chat) => (chat.id === open.id ? open : chat)));
}

export function newChat(settings = {}) {
  return { id: newId(), title: '', settings, messages: [], blocks: [] };
}

export function save(chat) {
  if (!chat.messages.length || chat.deleted) return;
  chat.owner ||= owner.mark;
  if (!chats.includes(chat) && chat.owner === owner.mark) chats.push(chat);
  try {
    // If another tab has continued this chat, both versions are kept.
    const stored = JSON.parse(localStorage.getItem(PREFIX + chat.id));
    if (stored && stored.changed !== chat.changed) chat.id = newId();
    const changed = Date.now();
    localStorage.setItem(PREFIX + chat.id, JSON.stringify({ ...chat, changed }));
    chat.changed = changed;
    $('unsaved').hidden = true;
  } catch {
    $('unsaved').hidden = false;
  }
}

function remove(chat) {
  chat.deleted = true;  // An answer that is still being written must not save it again.
  chats.splice(chats.indexOf(chat), 1);
  try {
    localStorage.removeItem(PREFIX + chat.id);
  } catch { /* The browser allows no storage. */ }
}

// The body of a request that continues the chat. Many chat templates want questions and answers to
// alternate, so questions without an answer become one. Those that were refused for their length are left out.
export function requestOf({ settings: { system, ...fields }, model, day, messages }) {
  const turns = system ? [{ role: 'system', text: system, urls: [] }] : [];
  const fitting = messages.filter((_, index) => !messages[index + 1]?.isTooLong);
  for (const { role, content: typed, thinking, pictures = [], files = [] } of fitting) {
    // Files come first, so that another question about them reuses their KV.
    const content = files.map(({ name, text }) => `File ${name}:\n${text}\n\n`).join('') + typed;
    if (turns.at(-1)?.role === role) {
      turns.at(-1).text += `\n\n${content}`;
      turns.at(-1).urls.push(...pictures);
    } else if (content || pictures.length) {
      turns.push({ role, text: content, thinking, urls: [...pictures] });
    }
  }
  const sent = turns.map(({ role, text, thinking, urls }) => ({
    role,
    ...(thinking && { reasoning_content: thinking }),
    content: urls.length ? [...urls.map((url) => ({ type: 'image_url', image_url: { url } })), { type: 'text', text }] : text,
  }));
  // The server keeps a named prompt ready for today's date.
  const date = promptOf({ settings: fields, model }) ? undefined : day;
  return { model, ...fields, template_date: date, messages: sent };
}

// The request of the shown version, the messages of the others, and a title that the user has chosen.
function exportOf(chat) {
  const others = otherVersions(chat.messages).map((messages) => requestOf({ ...chat, messages }).messages);
  return { ...(chat.renamed && { title: chat.title }), ...requestOf(chat), ...(others.length && { other_versions: others }) };
}

// Whether each word is in the chat's title, or in a message or file of any version.
function hasWords(chat, words) {
  const messages = new Set([chat.messages, ...otherVersions(chat.messages)].flat());
  const texts = [...messages].flatMap(({ content, files = [] }) => [content, ...files.flatMap(Object.values)]);
  const text = [chat.title, ...texts].join('\n').toLowerCase();
  return words.every((word) => text.includes(word));
}

// Puts a field for the title in the place of the row's name. `done` is called when it is left.
function rename(chat, name, done) {
  const field = Object.assign(make('input'), { value: chat.title, ariaLabel: 'Name of the chat' });
  const before = field.value.trim();  // Without the title's line breaks.
  field.onblur = () => {
    const title = field.value.trim();
    if (title && title !== before) save(Object.assign(chat, { title, renamed: true }));
    name.textContent = chat.title;
    field.onblur = null;
    field.replaceWith(name);
    done();
  };
  field.onkeydown = (event) => {
    if (isComposing(event) || !['Enter', 'Escape'].includes(event.key)) return;
    event.preventDefault();  // Both keys would close the dialog.
    event.stopPropagation();
    if (event.key === 'Escape') field.value = '';
    field.onblur();
    name.focus();
  };
  name.replaceWith(field);
  field.select();
  field.focus();
}

function download(name, value) {
  const href = URL.createObjectURL(new Blob([JSON.stringify(value, null, 2)], { type: 'application/json' }));
  Object.assign(make('a'), { href, download: name }).click();
  setTimeout(() => URL.revokeObjectURL(href), 60_000);
}

function offerUndo(chat, open, changed) {
  $('saved').prepend(make('li', '', make('span', 'name dim', `Deleted: ${chat.title}`), button('Undo', () => {
    delete chat.deleted;
    save(chat);
    changed(chat);
    showSaved(open, changed);
  })));
}

// Opens the dialog. `open` gets the chat that was chosen, `changed` each one that was renamed, deleted or restored.
export function showSaved(open, changed) {
  if (!$('saved-dialog').open) $('search').value = '';
  $('search').oninput = () => showSaved(open, changed);
  const words = $('search').value.toLowerCase().match(/\S+/g);
  const rows = chats.filter((chat) => !words || hasWords(chat, words)).reverse().map((chat) => {
    const name = button(chat.title, () => {
      $('saved-dialog').close();
      open(chat);
    });
    name.className = 'name';
    return make('li', '', name, button('Export', () => download('chat.json', exportOf(chat))),
      button('Rename', () => rename(chat, name, () => changed(chat))),
      button('Delete', () => {
        remove(chat);
        changed(chat);
        showSaved(open, changed);
        offerUndo(chat, open, changed);
      }));
  });
  $('saved').replaceChildren(...(rows.length ? rows : [make('li', 'dim', chats.length ? 'No chat has these words.' : 'None yet.')]));
  $('export-all').hidden = !chats.length;
  if (!$('saved-dialog').open) $('saved-dialog').showModal();
}

$('search').onkeydown = (event) => {
  if (event.key === 'Enter') event.preventDefault();  // It would close the dialog.
};
$('export-all').onclick = () => download('chats.json', chats.map(exportOf));
