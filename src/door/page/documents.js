// The dialog with a library's documents: a search among their names, and the text of one.

import { $, button, make } from './elements.js';
import { request } from './server.js';

const [dialog, search, list, shown, note] = ['documents-dialog', 'documents-search', 'documents', 'document-text', 'documents-note'].map($);
const STATES = { prefill: 'waits to be read', 'on demand': 'read on demand', reading: 'being converted' };

let library;
let choose;
let latest = 0;  // Counts the requests, so that a slow reply does not replace a newer one.

// Null if the server has refused, or if another request was sent since.
async function fetchDocuments(query) {
  const own = ++latest;
  const reply = await request(`v1/documents?${Object.entries(query).map(([name, value]) => `${name}=${encodeURIComponent(value)}`).join('&')}`)
    .catch(() => null);
  const body = await reply?.json().catch(() => null);
  if (own !== latest) return null;
  note.textContent = body?.data ? '' : body?.error?.message ?? 'The server does not answer.';
  return body?.data ? body : null;
}

async function showText(id) {
  const [entry] = (await fetchDocuments({ model: id }))?.data ?? [];
  shown.hidden = !entry;
  shown.replaceChildren(make('h3', '', id), make('div', '', entry?.text ?? entry?.problem ?? ''));
  shown.scrollTop = 0;
}

const isSkipped = ({ state }) => state === 'skipped';

function rowOf({ id, state, problem, warning }) {
  const name = id.slice(library.length + 1);
  if (state === 'skipped') return make('li', 'dim skipped', `${name}: skipped, because ${problem}`);
  const ask = button('Ask only this', () => {
    dialog.close();
    choose(id);
  });
  return make('li', '', button(name, () => showText(id)), make('span', 'dim', [STATES[state], warning].filter(Boolean).join('; ')), ask);
}

async function showList() {
  const page = await fetchDocuments({ model: library, search: search.value.trim() });
  if (!page) return;
  list.replaceChildren(...page.data.sort((a, b) => isSkipped(a) - isSkipped(b)).map(rowOf));
  if (page.has_more) note.textContent = 'There are more; type a part of the name.';
  if (!page.data.length) note.textContent = 'No document has such a name.';
}

// `onchoice` gets the model that names one document. With `id`, the dialog begins with that one's text.
export async function showDocuments(name, onchoice, id) {
  [library, choose] = [name, onchoice];
  search.value = id?.slice(library.length + 1) ?? '';
  list.replaceChildren();
  shown.hidden = true;
  dialog.showModal();
  await showList();
  if (id) showText(id);
}

search.oninput = showList;
search.onkeydown = (event) => {
  if (event.key === 'Enter') event.preventDefault();  // It would close the dialog.
};
