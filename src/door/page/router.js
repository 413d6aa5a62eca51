// The router's page: the chat, what each server does, and how much of the prompts was cached.

import './chat.js';
import { $, make } from './elements.js';
import { Traffic, barOf, counted, duration, number, rate, showFacts, showNotice } from './figures.js';
import { prefillSpeed, watchRequests } from './requests.js';
import { getJson, getMetrics } from './server.js';

const PAUSE_MS = 2000;
const COLUMNS = ['Answering', 'Wait', 'Cached', 'Tokens/s', 'Requests'];
const all = new Traffic();
const traffic = new Map();  // From the address of a server to its Traffic.
let requests = [];  // The running ones of this page's key.

const hostOf = (address) => address.replace(/^http:\/\//, '');

// The numbers of each server, by its address.
function enginesIn(metrics) {
  const engines = new Map();
  for (const [key, value] of metrics) {
    const [, name, engine] = key.match(/^kvasir_route_(\w+)\{engine="(.*)"\}$/) || [];
    if (!name) continue;
    if (!engines.has(engine)) engines.set(engine, {});
    engines.get(engine)[name] = value;
  }
  return engines;
}

function note(history, numbers) {
  const kept = numbers.cached_tokens_total;
  history.add(kept, numbers.prompt_tokens_total - kept, numbers.answer_tokens_total);
}

// `server` is an entry of GET /servers; undefined if the router cannot show its model.
function modelOf(server) {
  if (!server) return [];
  const line = ([name, { loaded, context_tokens: tokens, vision }]) =>
    [name, tokens && `context ${number(tokens)}`, vision && 'vision', !loaded && 'not loaded'].filter(Boolean).join(', ');
  return [...Object.entries(server.model_states).map((model) => make('p', 'dim', line(model))),
          ...server.differences.map((sentence) => make('p', 'problem', sentence))];
}

// A row for each node and for each server's own stores, with the servers that cannot use it.
function showStores(servers) {
  const stores = new Map();
  for (const server of servers.filter((each) => each.works)) {
    for (const { kind, address, works } of server.stores) {
      const name = address || `${kind === 'disk' ? 'Disk' : 'Memory'} of ${hostOf(server.url)}`;
      if (!stores.has(name)) stores.set(name, { users: 0, failing: [] });
      stores.get(name).users++;
      if (!works) stores.get(name).failing.push(hostOf(server.url));
    }
  }
  $('stores').parentElement.hidden = !stores.size;
  $('stores').replaceChildren(...[...stores].map(([name, { users, failing }]) => make('li', '', name,
    failing.length ? make('span', 'problem', ` fails for ${failing.join(', ')}`)
      : make('span', 'dim', ` works for ${counted(users, 'server')}`))));
}

function rowOf(address, numbers, server) {
  if (!traffic.has(address)) traffic.set(address, new Traffic());
  const history = traffic.get(address);
  note(history, numbers);
  const { prompt_tokens_total: prompt, cached_tokens_total: kept } = numbers;
  const cached = make('td', '', prompt ? `${Math.round(100 * kept / prompt)} %` : '–');
  if (prompt) cached.prepend(barOf([['any', kept / prompt], ['fresh', 1 - kept / prompt]]));
  const failures = numbers.failures_total
    ? [make('span', 'problem', `, ${number(numbers.failures_total)} failed`)] : [];
  const row = make('tr', numbers.engine_up ? '' : 'down',
    make('th', '', hostOf(address),
         ...(numbers.engine_up ? [] : [make('span', 'problem', ' does not answer')]), ...modelOf(server)),
    make('td', '', number(numbers.in_flight)),
    make('td', '', numbers.engine_up ? duration(1000 * numbers.pending_seconds) : '–'),
    cached,
    make('td', '', rate(history.speed() + prefillSpeed(requests.filter(({ server }) => server === address)))),
    make('td', '', number(numbers.requests_total), ...failures));
  row.querySelectorAll('td').forEach((cell, i) => { cell.dataset.name = COLUMNS[i]; });
  return row;
}

async function refresh() {
  const engines = enginesIn(await getMetrics());
  const servers = (await getJson('servers'))?.servers || [];
  showStores(servers);
  const sum = {};
  for (const numbers of engines.values()) {
    for (const [name, value] of Object.entries(numbers)) sum[name] = (sum[name] || 0) + value;
  }
  showNotice(engines.size ? '' : 'The router has no servers yet.');
  if (!engines.size) return;
  note(all, sum);
  all.draw($('chart'));
  // Only Kvasir's servers report a utilization.
  const reporting = [...engines.values()].filter((numbers) => 'utilization' in numbers).length;
  showFacts($('now'), [
    [sum.in_flight, 'answering'],
    ...(reporting ? [[`${Math.round(100 * sum.utilization / reporting)} %`, 'utilization']] : []),
    [rate(all.speed() + prefillSpeed(requests)), 'tokens/s'],
  ]);
  $('engine-count').textContent = sum.engine_up === engines.size ? counted(engines.size, 'server')
    : `${sum.engine_up} of ${counted(engines.size, 'server')} answer`;
  $('engines').replaceChildren(...[...engines].map(
    ([address, numbers]) => rowOf(address, numbers, servers.find((server) => server.url === address))));
}

async function watch() {
  try {
    if (!document.hidden) await refresh();
  } catch {
    $('cache').dataset.problem = 'The router does not answer.';
  }
  setTimeout(watch, PAUSE_MS);
}
$('server').firstChild.textContent = 'All servers';
watch();
watchRequests((running) => { requests = running; });
