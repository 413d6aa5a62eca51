// What the cache has saved for this page's key since the server started, and that key's recent requests from
// other programs. Clients choose their names and their models' names, so those stay text.

import { $, make } from './elements.js';
import { barOf, counted, duration, number } from './figures.js';

const MAX_UNFOLDED = 5;
const PLACES = { host: 'host memory', disk: 'disk', remote: 'another machine' };

// `counts` is the total of GET /v1/requests, or one of its recent requests.
const tokensOf = (counts, kind) => counts[`${kind}_tokens`] || 0;

function tokenBar(counts) {
  const share = (kind) => tokensOf(counts, kind) / (counts.prompt_tokens || 1);
  const stored = Object.keys(PLACES).map((place) => [place, share(place)]);
  const memory = stored.reduce((rest, [, part]) => rest - part, share('cached'));
  return barOf([['kept', memory], ...stored, ['fresh', 1 - share('cached')]]);
}

const sourcesOf = (counts) => Object.entries(PLACES).filter(([place]) => tokensOf(counts, place))
  .map(([place, name]) => `${number(tokensOf(counts, place))} from ${name}`);

const reuseOf = (counts, word) =>
  [`${number(tokensOf(counts, 'cached'))} of ${counted(tokensOf(counts, 'prompt'), word)} reused`, ...sourcesOf(counts)].join(', ');

function showTotal(total, silent) {
  if (!total?.prompt_tokens) {
    delete $('switch').dataset.share;
    return $('total').replaceChildren();
  }
  const share = `${Math.floor(100 * tokensOf(total, 'cached') / total.prompt_tokens)} %`;
  $('switch').dataset.share = share;  // A phone shows the card only behind this button.
  $('total').replaceChildren(
    make('h2', '', 'Your total since the start'),
    make('p', 'big', make('span', '', `${share} reused`), ' ',
         make('span', 'time', total.saved_ms ? `about ${duration(total.saved_ms)} saved` : '')),
    tokenBar(total),
    make('p', 'dim', `${reuseOf(total, 'prompt token')}, in ${counted(total.requests || 0, 'request')}.`),
    silent ? make('p', 'dim', `${number(silent)} of the servers or models did not answer, so some may be missing.`) : '');
}

function rowOf(request) {
  const ended = new Date(request.ended_at_ms);
  const isToday = ended.toDateString() === new Date().toDateString();
  const client = [request.user_agent || 'A program', request.model].filter(Boolean).join(' · ');
  const words = [reuseOf(request, 'token')];
  if (request.saved_ms) words.push(`${duration(request.saved_ms)} saved`);
  if (request.status >= 400) words.push(request.status === 499 ? 'stopped' : `status ${request.status}`);
  return make('div', 'row',
    Object.assign(make('span', 'client', client), { title: `${client} · ${request.path}` }),
    make('span', 'dim', isToday ? ended.toLocaleTimeString() : ended.toLocaleDateString()),
    make('div', 'figures dim', tokenBar(request), words.join(' · ')));
}

function showRecent(recent = []) {
  const rows = recent.map(rowOf);
  const earlier = rows.splice(MAX_UNFOLDED);
  $('recent').hidden = !rows.length;
  $('newest').replaceChildren(...rows);
  $('earlier').hidden = !earlier.length;
  $('earlier').firstChild.textContent = counted(earlier.length, 'earlier request');
  $('earlier').lastChild.replaceChildren(...earlier);
}

let shown = '';

// Another engine behind a router has neither member. Unchanged figures stay, so that they can be selected.
export function showSavings({ total, recent, not_reached: silent = [] }) {
  if (silent.length && !total?.prompt_tokens) return;  // The last figures are better than none.
  const state = JSON.stringify([total, recent, silent, new Date().toDateString()]);
  if (state === shown) return;
  shown = state;
  showTotal(total, silent.length);
  showRecent(recent);
}
