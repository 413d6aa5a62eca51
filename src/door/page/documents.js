// The dialog with a library's documents: a search of their names and texts, and the text of one with a quote marked.
//
// A source is a place in a document: {library, document, page, text}. `document` is the path within the library.
// Only a PDF has `page`, and a whole document has no `text`.

import { $, button, make } from './elements.js';
import { request } from './server.js';

const [dialog, title, search, list, note] = ['documents-dialog', 'documents-title', 'documents-search', 'documents', 'documents-note'].map($);
const [shown, back] = ['document-text', 'documents-back'].map($);
const STATES = { prefill: 'waits to be read', 'on demand': 'read on demand', reading: 'being converted' };
const TYPING_PAUSE_MS = 150;
const LETTER = '[\\p{L}\\p{N}]';

let listed;  // The library.
let choose;
let latest = 0;  // Counts the views, so that a slow reply does not replace a newer one.
let typing;

export const idOf = ({ library, document }) => `${library}/${document}`;
export const placeOf = ({ document, page }) => (page ? `${document} · page ${page}` : document);
export const wholeDocument = (library, id) => ({ library, document: id.slice(library.length + 1) });

// The server's list. A refusal has `failure` in place of `data`.
async function fetchList(query) {
  const reply = await request(`v1/documents?${Object.entries(query).map(([name, value]) => `${name}=${encodeURIComponent(value)}`).join('&')}`)
    .catch(() => null);
  const body = await reply?.json().catch(() => null);
  return body?.data ? body : { status: reply?.status, failure: body?.error?.message ?? 'The server does not answer.' };
}

// A server that has lost its library may take the name for its only model, which gets 400.
const isUnknown = (status) => status === 404 || status === 400;

// Returns {text}, or {loss} if the library no longer has the text, or {failure} if the server cannot tell now.
export async function fetchDocument(id) {
  const { data, status, failure } = await fetchList({ model: id, limit: 1 });
  if (failure && !isUnknown(status)) return { failure };
  const entry = data?.find((other) => other.id === id);  // A folder may have taken the name.
  if (!entry) return { loss: 'This document is no longer in the library.' };
  if (entry.problem) return { loss: `This document is now skipped, because ${entry.problem}.` };
  return entry.text === undefined ? { failure: 'This document is being converted. Try again later.' } : { text: entry.text };
}

// Why `source` is no longer in the document that fetchDocument has found; empty if it is, or may be.
export function lossOf(source, { text, loss = '' }) {
  const lacksQuote = source.text && text !== undefined && !text.includes(source.text);
  return lacksQuote ? 'This document has changed, and no longer has the quote.' : loss;
}

function setView(heading, isText) {
  title.textContent = heading;
  note.replaceChildren();
  dialog.classList.toggle('one', isText);
  clearTimeout(typing);
  return ++latest;
}

// --- One document ----------------------------------------------------------------------------------------

// Returns what fetchDocument has found.
async function showText(source) {
  const own = setView(placeOf(source), true);
  shown.replaceChildren();
  back.focus();
  const found = await fetchDocument(idOf(source));
  if (own !== latest) return found;
  const problem = found.failure ?? lossOf(source, found);
  if (problem) note.append(make('span', 'problem', problem));
  const { text = '' } = found;
  if (source.text && problem) note.append(make('q', '', source.text));
  if (!text) return found;
  if (source.text && !problem) {
    const at = text.indexOf(source.text);
    const mark = make('mark', '', source.text);
    shown.append(text.slice(0, at), mark, text.slice(at + source.text.length));
    mark.scrollIntoView({ block: mark.offsetHeight < shown.clientHeight ? 'center' : 'start' });
  } else {
    title.textContent = source.document;  // The text begins at its top, and not at the quote's page.
    shown.append(text);
  }
  shown.focus();
  return found;
}

// --- The list --------------------------------------------------------------------------------------------

// The pieces of `text`, with the words of `query` in bold. A split by one group puts the matches at the odd places.
function withWords(text, query) {
  const words = query.match(new RegExp(`${LETTER}+`, 'gu'));
  if (!words) return [text];
  const forms = words.map((word) => (word.length > 3 ? `${word}${LETTER}*` : word));  // The server ignores endings.
  const pattern = new RegExp(`(?<!${LETTER})(${forms.join('|')})(?!${LETTER})`, 'iu');
  return text.split(pattern).map((piece, at) => (at % 2 ? make('b', '', piece) : piece));
}

const isSkipped = ({ state }) => state === 'skipped';

// `entry` is a source, with the members of the server's list if its name has matched.
function rowOf(entry, query) {
  const { text, state, problem, warning } = entry;
  if (state === 'skipped') return make('li', 'dim skipped', `${entry.document}: skipped, because ${problem}`);
  const open = button(placeOf(entry), () => {
    const remark = note.textContent;
    back.onclick = () => {
      setView('Documents', false);
      note.append(remark);
      open.focus();
    };
    showText(entry);
  });
  const quote = text ? Object.assign(make('q', '', ...withWords(text, query)), { onclick: open.onclick }) : '';
  const ask = button('Ask only this', () => {
    dialog.close();
    choose(idOf(entry));
  });
  return make('li', '', open, quote, make('span', 'dim', [STATES[state], warning].filter(Boolean).join('; ')), ask);
}

async function showList() {
  const own = setView('Documents', false);
  const query = search.value.trim();
  const [named, quoted] = await Promise.all([fetchList({ model: listed, search: query }),
                                             query ? fetchList({ model: listed, query }) : {}]);
  if (own !== latest) return;
  const entries = new Map(named.data?.map((entry) => [entry.id, { ...entry, ...wholeDocument(listed, entry.id) }]));
  for (const quote of quoted.data ?? []) {
    const source = { ...quote, library: listed };
    entries.set(idOf(source), { ...entries.get(idOf(source)), ...source });
  }
  list.replaceChildren(...[...entries.values()].sort((a, b) => isSkipped(a) - isSkipped(b)).map((entry) => rowOf(entry, query)));
  // A query without a word gets 400, and can still be a part of a name.
  const failure = named.failure ?? (quoted.status === 400 ? undefined : quoted.failure);
  if (isUnknown(named.status)) note.append('The server no longer offers this library.');
  else if (failure) note.append(failure);
  else if (named.has_more || quoted.has_more) note.append('There are more. Type further words, or a part of the name.');
  else if (!entries.size) note.append(query ? 'No document has these words, or such a name.' : 'The library has no documents.');
}

// --- Opening the dialog. `onchoice` gets the model that names one document. ---------------------------------

function openDialog(library, onchoice) {
  [listed, choose] = [library, onchoice];
  search.value = '';
  list.replaceChildren();
  dialog.showModal();
}

function beginList() {
  showList();
  search.focus();
}

export function showDocuments(library, onchoice) {
  openDialog(library, onchoice);
  beginList();
}

// Returns what fetchDocument has found.
export function showSource(source, onchoice) {
  openDialog(source.library, onchoice);
  back.onclick = beginList;
  return showText(source);
}

search.oninput = () => {
  clearTimeout(typing);
  typing = setTimeout(showList, TYPING_PAUSE_MS);
};
search.onkeydown = (event) => {
  if (event.key === 'Enter') event.preventDefault();  // It would close the dialog.
};
