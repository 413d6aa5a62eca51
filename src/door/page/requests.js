// The running requests of this page's key, from any browser or program, and how far each has come.

import { $, make } from './elements.js';
import { counted, duration, number } from './figures.js';
import { getJson } from './server.js';
import { showSavings } from './total.js';

const MAX_SHOWN = 8;
const PAUSE_MS = 1000;
const WAITS = new Map([['batch', 'a place in the batch'], ['memory', 'KV memory'], ['prefix', 'a prefix that another request is computing'],
                       ['store', 'saved KV'], ['turn', 'its next turn']]);

function progressOf({ state, prompt_tokens: total, cached_tokens: cached, processed_tokens: done, generated_tokens: written,
                      left_ms: left, waits_for: reason }) {
  if (state === 'loading') return ['waits for its model'];
  const waits = WAITS.has(reason) ? `waits for ${WAITS.get(reason)}` : 'waits';
  if (state === 'queued') return [`${waits} with ${counted(total, 'token')}`];
  if (reason) return [`paused after ${counted(state === 'decode' ? written : done, 'token')} · ${waits}`];
  if (state === 'decode') return [`${counted(written, 'token')} written`];
  return [Object.assign(make('progress'), { max: total - cached, value: done - cached, ariaHidden: 'true' }),
          `${number(done)} of ${number(total)} tokens read, ${number(cached)} cached${left ? ' · ' : ''}`,
          make('span', '', left ? `${duration(left)} left` : '')];
}

function show(requests) {
  const rows = requests.slice(0, MAX_SHOWN).map((request) => make('li', '',
    make('div', 'name', [request.model, request.path].filter(Boolean).join(' · ')),
    make('div', 'dim', ...progressOf(request))));
  if (requests.length > MAX_SHOWN) rows.push(make('li', 'dim', `and ${requests.length - MAX_SHOWN} more`));
  $('requests').replaceChildren(...rows);
}

// The prompt tokens that these requests read per second. A server's counters move only between steps, and
// one step of a large model can take half a minute.
export const prefillSpeed = (requests) => requests.reduce((sum, request) => sum + (request.prefill_tokens_per_s || 0), 0);

// Shows the requests while the page is visible. `onchange` gets each list.
export async function watchRequests(onchange) {
  if (!document.hidden) {
    const list = await getJson('v1/requests').catch(() => null);
    const requests = list?.data || [];
    if (list) showSavings(list);
    show(requests);
    onchange(requests);
  }
  setTimeout(watchRequests, PAUSE_MS, onchange);
}
