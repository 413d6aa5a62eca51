// The quotes under a library's answer. They show what the model has read, which need not be what it then says.

import { fetchDocument, idOf, lossOf, placeOf, showSource, wholeDocument } from './documents.js';
import { button, make } from './elements.js';

const notes = new WeakMap();  // By source, the element that says why it is gone. It outlasts a redraw of the chat.

function noteOf(source) {
  if (!notes.has(source)) notes.set(source, make('span', 'problem'));
  return notes.get(source);
}

function noteLoss(source, found) {
  if (!found.failure) noteOf(source).textContent = lossOf(source, found);
}

// Undefined unless a library has answered. Release 0.14.0 saved only the document's id.
function sourcesOf(message) {
  if (message.document) message.sources ??= [wholeDocument(message.document.split('/')[0], message.document)];
  return message.sources;
}

// Fills `root`. `onchoice` is that of the documents' dialog.
export function showSources(root, message, onchoice) {
  const sources = sourcesOf(message);
  if (!sources) return;
  if (!sources.length) {
    root.replaceChildren(make('p', 'unmatched', 'Nothing in the documents matched this question, so the answer may be a guess.'));
    return;
  }
  root.replaceChildren(make('h3', '', 'What the model read'), ...sources.map((source) => {
    const open = button(make('cite', '', placeOf(source)), async () => noteLoss(source, await showSource(source, onchoice)));
    open.className = 'source';
    open.append(noteOf(source), source.text ? make('q', '', source.text) : '');
    return open;
  }));
}

let latest = 0;  // Counts the checks, so that a newer one ends the one before.

// Marks the sources of `messages` that have vanished or changed, the newest first. It fetches each document once, and
// one at a time, because a browser has few connections. `isLoaded` says whether a library can be asked at no cost.
export async function checkSources(messages, isLoaded) {
  const own = ++latest;
  const sources = messages.flatMap((message) => sourcesOf(message) ?? []).filter(({ library }) => isLoaded(library)).reverse();
  for (const id of new Set(sources.map(idOf))) {
    const found = await fetchDocument(id);
    if (own !== latest) return;
    for (const source of sources.filter((other) => idOf(other) === id)) noteLoss(source, found);
  }
}
