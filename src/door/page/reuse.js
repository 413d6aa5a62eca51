// The card beside the chat that says what one answer reused.

import { $, make } from './elements.js';
import { barOf, counted, duration, number } from './figures.js';

// On a phone, the picture takes the place of the chat.
export function showCache(visible = !$('cache').classList.contains('open')) {
  $('cache').classList.toggle('open', visible);
  $('switch').ariaExpanded = String(visible);
  $('switch').textContent = visible ? 'Close' : 'Cache';
  if (visible) $('switch').focus();
}

const introduction = [
  make('h2', '', 'Reading only what is new'),
  make('p', '', 'Before a model can answer, it has to read the whole conversation. Kvasir caches what it ' +
    'has read, as long as there is room, so that each answer begins sooner.'),
];

function placesOf(reuse) {
  const places = [];
  if (reuse.host) places.push(`${number(reuse.host)} of them from host memory`);
  if (reuse.disk) places.push(`${number(reuse.disk)} of them from the disk`);
  if (reuse.remote) places.push(`${number(reuse.remote)} from another machine`);
  return places.length ? ` (${places.join(', ')})` : '';
}

// A piece of a prompt without the marks that the chat template puts between messages.
function readable(piece) {
  return piece.replace(/\s*(<\|[^<>|]*\|>|<\/?\w+_of_turn>|\[\/?INST\]|<\/?s>)(user|assistant|system|model)?\s*/g, '\n')
    .replace(/\n+/g, '\n');
}

export function reuseBar({ prompt, kept, memory, host, disk, remote }) {
  const parts = { kept: memory, host, disk, remote, fresh: prompt - kept };
  return barOf(Object.entries(parts).map(([name, tokens]) => [name, tokens / prompt]));
}

// Shows the reuse of one answer; without one, what the cache is for.
export function showReuse(reuse) {
  if (!reuse) return $('reuse').replaceChildren(...introduction);
  const share = reuse.kept / reuse.prompt;
  const fresh = reuse.prompt - reuse.kept;
  const children = [
    make('h2', '', 'Reading your message'),
    make('p', 'big', !reuse.kept ? 'Read for the first time'
      : reuse.savedMs >= 50 ? `${duration(reuse.savedMs)} saved` : `${Math.floor(100 * share)} % cached`),
    reuseBar(reuse),
  ];
  if (reuse.kept) {
    children.push(make('p', '', `The conversation had ${counted(reuse.prompt, 'token')} (pieces of ` +
      `words). The server reused ${number(reuse.kept)}${placesOf(reuse)} and read ${number(fresh)}.`));
  } else {
    children.push(make('p', '', `All ${counted(reuse.prompt, 'token')} (pieces of words) were new to the ` +
      'model. They are cached now: your next message will need less reading.'));
  }
  if (reuse.stateless && reuse.lost?.cause !== 'no_checkpoint') {
    children.push(make('p', 'dim', `${counted(reuse.stateless, 'token')} matched too, but had to be read ` +
      'again: this model can only continue where it has saved its state, and there was none.'));
  }
  if (reuse.lost) {
    children.push(make('p', 'dim', `About ${counted(reuse.lost.tokens, 'token')} had been read before, but ` +
      `${reuse.lost.reason}.`));
  }
  if (reuse.left) {
    const after = readable(reuse.left.text_after);
    children.push(
      make('p', 'dim', reuse.left.retokenized
        ? 'Here the text was cached too, but it was cut into other tokens:'
        : 'Here the cached text ends and the new text begins:'),
      make('blockquote', 'left', make('span', '', `…${readable(reuse.left.text_before).trimStart()}`),
           make('mark', '', after.trimEnd() + (after.endsWith('\n') ? '' : '…'))));
  }
  $('reuse').replaceChildren(...children);
}
