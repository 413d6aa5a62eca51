// The server's API, as the page uses it. Asks for the key when the server wants one. The key stays in memory
// unless the user lets the browser remember it: a browser writes even sessionStorage to the disk.

const dialog = document.getElementById('key-dialog');
const field = document.getElementById('key');
const remember = document.getElementById('key-remember');
const forget = document.getElementById('key-forget');

// A proxy may show several servers under one origin.
const KEY_ITEM = `kvasir-key-${location.pathname}`;

function withStorage(use) {
  try {
    return use(localStorage);
  } catch {
    return null;  // The browser allows no storage.
  }
}

// An empty text forgets the key.
function storeKey(text) {
  withStorage((storage) => (text ? storage.setItem(KEY_ITEM, text) : storage.removeItem(KEY_ITEM)));
  forget.hidden = !text;
}

let key = withStorage((storage) => storage.getItem(KEY_ITEM)) ?? '';
forget.hidden = !key;
forget.onclick = () => {
  storeKey('');
  location.reload();
};
let asking = null;

// `mark` tells the keys that the server has accepted apart, and is too short to give one away. `onchange` gets
// the earlier mark.
export const owner = { mark: '', onchange: () => {} };

// A key with an id gets its mark from the server: that of the secret which it has replaced. A router
// without keys leaves it out of its own replies.
const givenMarks = new Map();

function accept(used, reply) {
  let hash = 0x811c9dc5;  // FNV-1a.
  for (const letter of used) hash = Math.imul(hash ^ letter.codePointAt(0), 0x01000193);
  if (reply.headers.has('X-Kvasir-Chats')) givenMarks.set(used, reply.headers.get('X-Kvasir-Chats'));
  const mark = givenMarks.get(used) ?? (hash >>> 8).toString(16);
  if (!used || used !== key || mark === owner.mark) return;
  const before = owner.mark;
  owner.mark = mark;
  owner.onchange(before);
}

function askForKey() {
  asking ??= new Promise((resolve) => {
    document.getElementById('key-problem').textContent =
      key ? 'The server does not accept this key.' : '';
    field.value = '';
    storeKey('');
    dialog.showModal();
    // "close" comes later, perhaps only after the next question was sent.
    dialog.firstElementChild.onsubmit = () => {
      key = field.value.trim();
      if (remember.checked) storeKey(key);
    };
    dialog.onclose = () => {
      asking = null;
      resolve();
    };
  });
  return asking;
}

export const newId = () => crypto.getRandomValues(new Uint32Array(2)).join('-');

// As fetch, with the key. `body` is sent as JSON.
export async function request(path, body, signal) {
  for (;;) {
    const headers = {};
    const used = key;
    // The server leaves requests with such an id out of its list of other programs' requests.
    if (body) Object.assign(headers, { 'Content-Type': 'application/json', 'X-Request-Id': `page-${newId()}` });
    // A header cannot have other characters, so no key has them.
    if (/^[\x21-\x7e]+$/.test(key)) headers.Authorization = `Bearer ${key}`;
    const reply = await fetch(path, {
      method: body ? 'POST' : 'GET', headers, body: body && JSON.stringify(body), signal,
      cache: 'no-store',
    });
    if (reply.ok) accept(used, reply);
    if (reply.status !== 401) return reply;
    if (used === key) await askForKey();
  }
}

export async function getJson(path) {
  const reply = await request(path);
  return reply.ok ? reply.json() : null;
}

// The metrics as a Map from `name` or `name{labels}` to the value.
export async function getMetrics(query = '') {
  const reply = await request(`metrics${query && `?${query}`}`);
  const metrics = new Map();
  for (const line of (await reply.text()).split('\n')) {
    const end = line.lastIndexOf(' ');
    if (end > 0 && line[0] !== '#') metrics.set(line.slice(0, end), Number(line.slice(end + 1)));
  }
  return metrics;
}

const errorOf = ({ message, code }, status) =>
  Object.assign(new Error(message), { isTooLong: code === 'context_length_exceeded' || status === 413 });

async function problemOf(reply) {
  try {
    return errorOf((await reply.json()).error, reply.status);
  } catch {
    return errorOf({ message: `The server replied with status ${reply.status}.` }, reply.status);
  }
}

// Sends a chat request and yields the JSON of each event of the answer. Throws an Error with a
// message for people.
export async function* streamChat(fields, signal) {
  const reply = await request('v1/chat/completions', {
    ...fields, stream: true, stream_options: { include_usage: true }, kvasir: true, return_progress: true,
  }, signal);
  if (!reply.ok) throw await problemOf(reply);
  const reader = reply.body.pipeThrough(new TextDecoderStream()).getReader();
  let rest = '';
  for (;;) {
    const { value, done } = await reader.read();
    if (done) throw new Error('The connection ended before the answer did.');
    const lines = (rest + value).split('\n');
    rest = lines.pop();
    for (const line of lines) {
      if (!line.startsWith('data:')) continue;
      const data = line.slice(5).trim();
      if (data === '[DONE]') return;
      const event = JSON.parse(data);
      if (event.error) throw errorOf(event.error);
      yield event;
    }
  }
}
