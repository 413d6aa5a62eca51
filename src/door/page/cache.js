// A server's page: the chat, what the server does now, where reuse was lost, and which blocks it keeps.

import { view } from './chat.js';
import { $, make } from './elements.js';
import { Traffic, barOf, counted, number, rate, showFacts, showNotice } from './figures.js';
import { prefillSpeed, watchRequests } from './requests.js';
import { chats, requestOf } from './saved.js';
import { getJson, getMetrics, request } from './server.js';
import { canChat, plainAdapterOf, promptOf } from './settings.js';

const panel = $('cache');

function size(bytes) {
  const units = ['B', 'KB', 'MB', 'GB', 'TB'];
  let unit = 0;
  while (bytes >= 1000 && unit < 4) {
    bytes /= 1024;
    ++unit;
  }
  return `${bytes.toFixed(bytes < 10 && unit > 1 ? 1 : 0)} ${units[unit]}`;
}

// --- What the server does now --------------------------------------------------------------------------

let traffic = new Traffic();
let latest = null;  // The last metrics.
let requests = [];  // The running ones of this page's key.
const get = (name) => latest.get(`kvasir_engine_${name}`) || 0;

function showLoad() {
  const answering = Math.max(get('running_sequences'), requests.filter(({ state }) => /prefill|decode/.test(state)).length);
  // Of other keys' prompts, only the last step tells the speed.
  const lastStep = answering && get('last_step_seconds') && get('last_step_rows') / get('last_step_seconds');
  showFacts($('now'), [
    [answering, 'answering'], [get('waiting_sequences'), 'waiting'],
    [`${Math.round(100 * get('utilization'))} %`, 'utilization'],
    [rate(traffic.speed() + prefillSpeed(requests) || lastStep), 'tokens/s'],
  ]);
}

function showNow(metrics) {
  latest = metrics;
  const kept = get('cached_tokens_total');
  traffic.add(kept, get('prompt_tokens_total') - kept, get('generated_tokens_total'));
  traffic.draw($('chart'));
  showLoad();
}

// The parameter that names the model to a server that has several.
const ofModel = (separator) => (view.hosted() ? `${separator}model=${encodeURIComponent(view.hosted())}` : '');

// --- Where reuse was lost -------------------------------------------------------------------------------

const MAX_CAUSES = 3;
let lostTokens = 0;  // The sum that the list shows.

async function showLosses(metrics) {
  const lost = [...metrics].filter(([name]) => name.startsWith('kvasir_api_lost_tokens_total'))
    .reduce((sum, [, tokens]) => sum + tokens, 0);
  const list = lost !== lostTokens && await getJson(`v1/kv/losses${ofModel('?')}`);
  if (!list) return;
  lostTokens = lost;
  $('losses-card').hidden = !lost;
  $('losses').replaceChildren(...list.data.slice(0, MAX_CAUSES).map(({ tokens, requests, what, advice }) =>
    make('li', '', make('b', '', `${counted(tokens, 'token')} in ${counted(requests, 'request')}: `), what,
         make('div', 'dim', advice))));
}

// --- What is kept, and where ------------------------------------------------------------------------------

function showPlaces(metrics) {
  const kv = (state) => metrics.get(`kvasir_kv_bytes{state="${state}"}`) || 0;
  const total = kv('total');
  const places = [];
  const show = (name, bar, value) =>
    places.push(make('div', 'place', make('span', '', name), bar, make('span', 'dim', value)));
  if (total) {
    const [used, idle] = [kv('reserved') - kv('idle'), kv('idle')];
    show('Memory', barOf([['used', used / total], ['kept', idle / total]]),
         `${size(used + idle)} of ${size(total)}`);
  }
  const slots = (state) => metrics.get(`kvasir_kv_state_slots{state="${state}"}`) || 0;
  const allSlots = slots('free') + slots('cached') + slots('in_use');
  if (allSlots) {
    show('States in it', barOf([['used', slots('in_use') / allSlots], ['kept', slots('cached') / allSlots]]),
         `${number(allSlots - slots('free'))} of ${number(allSlots)}`);
  }
  const store = (what, place) => {
    const values = [...metrics].filter(([key]) => key.startsWith(`kvasir_store_${what}{store="${place}"`));
    return values.length ? values.reduce((sum, [, value]) => sum + value, 0) : null;
  };
  for (const [name, place] of [['Host memory', 'host'], ['Disk', 'disk']]) {
    if (store('up', place) === null) continue;
    const [bytes, limit] = [store('bytes', place), store('limit_bytes', place)];
    show(name, barOf([[place, bytes / limit]]),
         store('up', place) ? `${size(bytes)} of ${size(limit)}` : 'does not work');
  }
  if (total && store('up', 'disk') === null && store('up', 'remote') === null) {
    show('Disk', make('span', 'dim', 'not used'), 'a restart forgets all');
  }
  if (store('up', 'remote') !== null) {  // How full they are, only they know.
    show('Other machines', '',
         store('up', 'remote') ? `${size(store('written_bytes_total', 'remote'))} sent` : 'do not answer');
  }
  $('places').replaceChildren(...places);
}

const MAX_PAGES = 4;
const MAX_OTHERS = 3;
const MAX_FOUND = 20;
const MAX_SQUARES = 90;
const FRESH_MS = 4000;
let seen = null;  // When each block was first seen, by its hash.

// By their hashes; null if a busy server does not answer in time.
async function listBlocks() {
  const blocks = new Map();
  let cursor = '';
  for (let page = 0; page < MAX_PAGES && cursor !== null; ++page) {
    const list = await getJson(`v1/kv?limit=1000${ofModel('&')}${cursor && `&cursor=${cursor}`}`);
    if (!list) return null;
    for (const block of list.data) blocks.set(block.hash, block);
    cursor = list.next_cursor;
  }
  return blocks;
}

// A conversation is a path from the first block to one that no other block follows.
function pathsOf(blocks) {
  const parents = new Set([...blocks.values()].map((block) => block.parent));
  const paths = [];
  for (let block of blocks.values()) {
    if (parents.has(block.hash)) continue;
    const path = [];
    for (; block; block = blocks.get(block.parent)) path.unshift(block);
    paths.push(path);
  }
  return paths.sort((a, b) => a.at(-1).idle_s - b.at(-1).idle_s);
}

// How many tokens of each chat of this browser are held where, from its beginning on: {memory, host, disk, remote}.
async function findChats() {
  const found = new Map();
  for (const chat of chats.slice(-MAX_FOUND)) {
    const reply = await request('v1/kv/find', { ...requestOf(chat), model: view.hosted() ?? plainAdapterOf(chat) ?? promptOf(chat), truncation: 'auto' });
    if (reply.ok) found.set(chat, (await reply.json()).cached_tokens);
  }
  return found;
}

let homes = new Map();  // The chat of each block that the last picture showed.

// Which chat each path belongs to: the one whose prompts reach furthest into it. Chats with the same
// system prompt share blocks; of those that reach equally far, the newest gets the newest path. What is
// left of a path after an eviction stays with its chat.
function ownersOf(paths) {
  const owners = new Map();
  for (const path of paths) {
    const depths = new Map(path.map((block, index) => [block.hash, index + 1]));
    const reach = (chat) => Math.max(0, ...chat.blocks.map((hash) => depths.get(hash) || 0));
    let [best, furthest] = [null, 0];
    for (const chat of chats.toReversed()) {
      const own = reach(chat) - ([...owners.values()].includes(chat) ? 0.5 : 0);
      if (own > furthest) [best, furthest] = [chat, own];
    }
    best ||= homes.get(path.at(-1).hash);
    if (best) owners.set(path, best);
  }
  homes = new Map([...owners].flatMap(([path, chat]) => path.map((block) => [block.hash, chat])));
  // The server names the blocks of a prompt when it has read all of it. Until then it is probably the
  // newest path that no chat has.
  const unknown = paths.find((path) => !owners.has(path) && path.at(-1).in_use);
  if (unknown && view.reading()) owners.set(unknown, view.reading());
  return owners;
}

// The squares of a conversation: its newest path, then what other versions of it have of their own.
// `drawn` has the blocks of the rows above, and gets those of this one.
function squaresOf(paths, perSquare, drawn, now) {
  const squares = make('div', 'squares');
  squares.ariaHidden = 'true';
  const above = new Set(drawn);
  paths.forEach((path, version) => {
    const blocks = version ? path.filter((block) => !drawn.has(block.hash)) : path;
    for (let at = 0; at < blocks.length; at += perSquare) {
      const group = blocks.slice(at, at + perSquare);
      const square = squares.appendChild(make('i'));
      const age = now - Math.max(...group.map((block) => seen.get(block.hash)));
      if (group.some((block) => block.in_use)) square.className = 'used';
      else if (group.every((block) => above.has(block.hash))) square.className = 'shared';
      if (group.some((block) => block.state)) square.classList.add('state');
      if (version && !at) square.classList.add('version');
      if (age < FRESH_MS) {
        square.classList.add('new');
        square.style.animationDelay = `${-age}ms`;
      }
    }
    for (const block of path) drawn.add(block.hash);
  });
  return squares;
}

// Squares for the part of a chat that is not in memory, but elsewhere.
function addStored({ memory, host, disk, remote }, tokensPerSquare, squares) {
  const most = Math.max(host, disk, remote);
  const count = Math.round((most - memory) / tokensPerSquare);
  for (let i = 0; i < count; ++i) squares.append(make('i', host === most ? 'host' : disk === most ? 'disk' : 'remote'));
}

function noteOf(tokens, stored) {
  const places = [];
  if (stored?.host) places.push('in host memory');
  if (stored?.disk) places.push('on disk');
  if (stored?.remote) places.push('on other machines');
  const copies = places.join(' and ');
  if (!tokens) return copies ? `only ${copies}` : 'not kept any more';
  return counted(tokens, 'token') + (copies && `, also ${copies}`);
}

function rowOf(chat, note, squares) {
  const name = make(chat ? 'button' : 'span', 'name', chat ? chat.title : 'Another browser or program');
  if (chat) name.onclick = () => view.open(chat);
  if (chat && chat === view.current()) name.ariaCurrent = 'true';
  return make('div', 'row', name, make('span', 'dim', note), squares);
}

function showChats(blocks) {
  const now = performance.now();
  const first = seen === null;
  seen = new Map([...blocks.keys()].map((hash) => [hash, seen?.get(hash) ?? (first ? -FRESH_MS : now)]));
  const paths = pathsOf(blocks);
  const owners = ownersOf(paths);
  const conversations = new Map();  // The paths of each chat of this browser, and each other path alone.
  for (const path of paths) {
    const owner = owners.get(path) || path;
    conversations.set(owner, [...(conversations.get(owner) || []), path]);
  }
  const blockTokens = Math.max(0, ...[...blocks.values()].map((block) => block.tokens)) || 16;
  const longest = Math.max(1, ...paths.map((path) => path.length),
                           ...[...found.values()].map((places) => Math.max(places.host, places.disk, places.remote) / blockTokens));
  const perSquare = Math.ceil(longest / MAX_SQUARES);
  const tokensPerSquare = perSquare * blockTokens;
  const drawn = new Set();
  const rows = [];
  let others = 0;
  for (const versions of conversations.values()) {
    const owner = owners.get(versions[0]);
    if (!owner && ++others > MAX_OTHERS) continue;
    const { depth, tokens } = versions[0].at(-1);
    const squares = squaresOf(versions, perSquare, drawn, now);
    const stored = found.get(owner);
    if (stored) addStored(stored, tokensPerSquare, squares);
    rows.push(rowOf(owner, noteOf(depth + tokens, stored), squares));
  }
  const forgotten = chats.slice(-MAX_FOUND).filter((chat) => !conversations.has(chat)).reverse();
  for (const chat of forgotten) {
    const squares = make('div', 'squares');
    squares.ariaHidden = 'true';
    const stored = found.get(chat);
    if (stored) addStored({ ...stored, memory: 0 }, tokensPerSquare, squares);
    rows.push(rowOf(chat, chat === view.reading() ? 'being read' : noteOf(0, stored), squares));
  }
  if (others > MAX_OTHERS) {
    rows.push(make('p', 'row dim', `and ${others - MAX_OTHERS} more from other browsers or programs`));
  }
  const focused = document.activeElement.closest('#chats button')?.textContent;
  $('chats').replaceChildren(...rows);
  [...$('chats').querySelectorAll('button')].find((name) => name.textContent === focused)?.focus();
  const key = (name, text) =>
    ($('chats').querySelector(`.squares .${name}`) ? [make('span', '', make('i', name), text)] : []);
  $('blocks-legend').replaceChildren(...($('chats').querySelector('.squares i') ? [
    `Each square: ${counted(tokensPerSquare, 'token')}`, ...key('used', 'in use'), ...key('new', 'just read'),
    ...key('shared', 'shared with a chat above'), ...key('version', 'after the gap: an earlier version'),
    ...key('state', 'with a saved state'),
    ...key('host', 'only in host memory'), ...key('disk', 'only on disk'), ...key('remote', 'only on other machines'),
  ] : rows.length ? [] : ['Nothing yet.']));
}

// --- Asking again and again ---------------------------------------------------------------------------------

let timer = 0;
let refreshing = false;
let again = false;  // Something changed during the refresh.
let found = new Map();  // What findChats returned last.
let shown = '';  // The state of the cache that the squares show.
let loaded = '';  // Which models were loaded at the last look.
let watched;  // The model whose counters the chart has.

function noticeOf(model) {
  if (!model) return 'The model is being loaded.';
  if (view.reading() || view.stateOf(model) === 'loading') return `${model} is being loaded.`;
  return `${model} loads with ${canChat() ? 'your next message' : 'its next request'}.`;
}

async function refresh() {
  await view.hasModels;
  const ofServer = await getMetrics();
  const nowLoaded = [...ofServer].filter(([name]) => name.startsWith('kvasir_model_loaded')).join();
  view.onDemand = nowLoaded !== '';
  if (nowLoaded !== loaded) await view.findModels();
  loaded = nowLoaded;
  const model = view.hosted();
  const metrics = model ? await getMetrics(ofModel('')) : ofServer;
  if (model !== view.hosted()) return 0;  // The user has chosen another one meanwhile.
  if (model !== watched) [watched, traffic, lostTokens] = [model, new Traffic(), -1];
  const isLoaded = metrics.has('kvasir_engine_steps_total');
  showNotice(isLoaded ? '' : noticeOf(model));
  if (!isLoaded) return 1000;  // A look at its cache would wake it.
  showNow(metrics);
  if (!canChat()) return 3000;  // There are no chats to show.
  showPlaces(metrics);
  await showLosses(metrics);
  const busy = view.reading() || metrics.get('kvasir_engine_running_sequences') > 0;
  const state = [...metrics].filter(([name]) => 
    /^kvasir_(kv_(blocks|checkpoints|state_evictions|evictions|published|hits)|store_(stored|evicted))/.test(name))
    .concat(busy, chats.length, view.hosted(), view.current().title, view.current().blocks.length).join();
  if (state !== shown) {
    const blocks = await listBlocks();
    if (blocks) {
      if (!busy) found = await findChats();
      showChats(blocks);
      shown = state;
    }
  }
  return busy ? 1000 : 3000;
}

// Looks at the server now, and then every few seconds while the page is visible. Refreshes never
// overlap: a slow one would draw its old picture over a newer one, and lose the homes of the new blocks.
async function watch() {
  again = refreshing;
  if (refreshing) return;
  refreshing = true;
  clearTimeout(timer);
  let pause = 3000;
  try {
    if (!document.hidden) pause = await refresh();
  } catch {
    panel.dataset.problem = 'The server does not answer.';
  }
  refreshing = false;
  timer = setTimeout(watch, again ? 0 : pause);
}
document.addEventListener('visibilitychange', () => { if (!document.hidden) watch(); });
view.onchange = watch;
watch();
watchRequests((running) => {
  requests = running;
  if (latest) showLoad();
});
