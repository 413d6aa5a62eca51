// The chat: how the open conversation is shown and continued.

import { showMarkdown } from './answer.js';
import { finishReading, namesBeingRead, restoreAttachments, showFile, showPictures, takeAttachments } from './attachments.js';
import { showDocuments } from './documents.js';
import { $, button, copyButton, isComposing, make, progressLine } from './elements.js';
import { duration } from './figures.js';
import { reuseBar, showCache, showReuse } from './reuse.js';
import { chats, newChat, reload, requestOf, save, showSaved } from './saved.js';
import { getJson, owner, streamChat } from './server.js';
import { baseOf, editSettings, firstEncoder, hasChoice, lacksModel, libraryOf, modelChoice, modelOf, offerModels, settingsAfter } from './settings.js';
import { checkSources, showSources } from './sources.js';
import { keep, recall } from './tab.js';
import { addVersion, showVersion } from './versions.js';

const [log, scroll, text, send, announce] = ['log', 'scroll', 'text', 'send', 'announce'].map($);
const [welcome, opening] = ['welcome', 'opening'].map($);

let chat = newChat();
let queued = null;  // {question}, while its attachments are being read.
let isConnected = false;  // Until then, the key's chats and the kind of server are not known.
const running = new Map();  // By chat, the AbortController of the answer that is being written.
let states = new Map();  // "loaded" and so on, by model.
let leaving = false;  // The browser cuts off requests before it leaves the page.

// What the picture of the cache needs of the chat.
export const view = {
  open: openChat,
  current: () => chat,
  findModels,
  stateOf: (model) => states.get(model),
  onDemand: false,  // The server loads its models on demand, as its metrics show.
  hosted: () => (view.onDemand && !lacksModel(chat) ? modelOf(chat) ?? firstEncoder() : undefined),  // The model to watch there.
  reading: () => (running.has(chat) && !chat.messages.at(-1)?.reuse ? chat : null),  // Its prompt is being read.
  onchange: () => {},
};

// --- Reuse: what the server says about an answer -----------------------------------------------------

function reuseOf(kvasir) {
  const { memory, host, disk, remote } = kvasir.cached_tokens;
  const prompt = kvasir.prompt_tokens;
  const kept = memory + host + disk + remote;
  return { prompt, memory, host, disk, remote, kept, left: kvasir.diverged_at, savedMs: kvasir.saved_ms,
           stateless: kvasir.tokens_without_state, lost: kvasir.lost, omitted: kvasir.omitted?.at(-1).reason };
}

function reuseLine({ reuse, end }) {
  const words = [`${reuse.kept} of ${reuse.prompt} tokens cached`];
  if (reuse.savedMs >= 10) words.push(`saved ${duration(reuse.savedMs)}`);
  if (reuse.perSecond) words.push(`${reuse.perSecond.toFixed(0)} tokens/s`);
  if (end) words.push(end);
  if (reuse.omitted) words.push(reuse.omitted);
  const line = button('', () => {
    showReuse(reuse);
    showCache(true);
  });
  line.className = 'reuse';
  line.append(reuseBar(reuse), words.join(' · '));
  return line;
}

// Which model has answered. An activated adapter leaves a prompt without its invocation to its base.
function authorLine({ model, base, uninvoked }) {
  const note = base ? `${base}, because the adapter ${model} was not invoked` : `${model}, whose adapter was not invoked`;
  return make('span', 'author dim', `Answered by ${uninvoked ? note : model}`);
}

// How much of a long prompt has been read. Nothing if that takes only a moment.
function readingLine({ total, cache, processed, time_ms: spent, left_ms: left }) {
  if (processed >= total || !(spent + left >= 1000)) return '';
  const bar = Object.assign(make('progress'), { max: total - cache, value: processed - cache });
  return make('label', 'reading', bar, `${processed} of ${total} tokens read${left ? ` · ${duration(left)} left` : ''}`);
}

// --- Messages ------------------------------------------------------------------------------------------

// The buttons that go to the other versions of a message; none if it has only one.
function versionButtons(index) {
  const { versions } = chat.messages[index];
  if (!versions) return [];
  const at = versions.indexOf(null);
  const step = (label, ariaLabel, to) => Object.assign(button(label, () => {
    stop();
    showVersion(chat, index, to);
    save(chat);
    const top = scroll.scrollTop;
    showChat();
    scroll.scrollTop = top;
    const steps = [...log.children[index].querySelectorAll('.versions :enabled')];
    steps.at(to > at ? -1 : 0).focus();
    checkChat();
    view.onchange();
  }), { ariaLabel, disabled: !versions[to] });
  return [make('span', 'versions', step('‹', 'Earlier version', at - 1), `${at + 1}/${versions.length}`,
               step('›', 'Later version', at + 1))];
}

function showMessage(index) {
  const message = chat.messages[index];
  const element = make('article', message.role);
  element.append(make('h2', 'unseen', message.role === 'user' ? 'You' : 'Answer'));
  if (message.role === 'user') {
    if (message.pictures?.length) element.append(showPictures(message.pictures));
    element.append(...(message.files || []).map(showFile), make('div', 'text', message.content),
                   make('div', 'actions', button('Edit', () => edit(element, index)), ...versionButtons(index)));
  } else {
    element.append(make('details', '', make('summary', '', 'Thinking'), make('p')), make('div', 'text'),
                   make('div', 'sources'), make('div', 'actions'));
    showSources(element.querySelector('.sources'), message, chooseDocument);
    fillAnswer(element, index);
  }
  return element;
}

function showText(element, message) {
  const [, thinking, body] = element.children;
  thinking.hidden = !message.thinking;
  thinking.lastChild.textContent = message.thinking || '';
  showMarkdown(body, message.content);
}

function fillAnswer(element, index) {
  const message = chat.messages[index];
  const [, , body, , actions] = element.children;
  showText(element, message);
  actions.replaceChildren();
  if (element.classList.toggle('writing', running.has(chat) && index === chat.messages.length - 1)) {
    if (message.reuse) actions.append(reuseLine(message));
    return;
  }
  if (message.problem) body.append(make('p', 'problem', message.problem));
  if (message.isTooLong) body.append(make('p', 'dim', 'Your next message is sent without this question and its files.'));
  const isAmbiguous = message.hadChoice || chat.messages.some(({ model }) => model && model !== message.model);
  if (!message.sources && message.model && (message.uninvoked || isAmbiguous)) actions.append(authorLine(message));
  if (message.reuse) actions.append(reuseLine(message));
  else if (!message.content && !message.problem) actions.append(make('span', 'unanswered dim', 'Stopped before the answer began.'));
  if (message.content) actions.append(copyButton(message.content));
  actions.append(button('Try again', () => answerFrom(index)), ...versionButtons(index));
}

function showChat() {
  log.replaceChildren(...chat.messages.map((_, index) => showMessage(index)));
  if (queued) {
    log.append(make('article', 'user', make('div', 'text', queued.question)),
               progressLine('Reading the attachments. The answer follows.'));
  }
  if (!log.children.length) log.append(isConnected ? welcome : opening);
  scroll.scrollTop = scroll.scrollHeight;
  showReuse(chat.messages.findLast((message) => message.reuse)?.reuse);
}

// A request to a library whose model is not loaded would load it, perhaps in place of another.
function checkChat() {
  if (isConnected) checkSources(chat.messages, (library) => !states.size || states.get(library) === 'loaded');
}

function edit(element, index) {
  const field = make('textarea', '', chat.messages[index].content);
  field.value = chat.messages[index].content;
  field.setAttribute('aria-label', 'Edit your message');
  const close = () => {
    const shown = showMessage(index);
    element.replaceWith(shown);
    shown.querySelector('button').focus();
  };
  const submit = () => {
    if (!field.value.trim()) return;
    addVersion(chat, index, { role: 'user', content: field.value.trim() });
    if (index === 0 && !chat.renamed) chat.title = chat.messages[0].content;
    answerFrom(index + 1);
  };
  field.onkeydown = (event) => {
    if (isComposing(event) || (!isSubmit(event) && event.key !== 'Escape')) return;
    event.preventDefault();  // Enter would add a line to the draft, and Escape would stop a running answer.
    if (isSubmit(event)) submit();
    else close();
  };
  const accept = button('Send', submit);
  accept.className = 'primary';
  element.replaceChildren(field, make('div', 'actions', accept, button('Cancel', close)));
  field.rows = Math.min(12, field.value.split('\n').length + 1);
  field.focus();
}

// Whether the end of the chat is visible, so that it should stay so.
const isAtEnd = () => scroll.scrollHeight - scroll.scrollTop - scroll.clientHeight < 60;

// Writes a new answer as message `index`. The messages from there on stay as a version.
async function answerFrom(index) {
  stop();
  const own = chat;
  own.day ??= new Date(Date.now() - new Date().getTimezoneOffset() * 60_000).toISOString().slice(0, 10);
  const sent = { ...requestOf({ ...own, messages: own.messages.slice(0, index) }), truncation: 'auto' };
  const message = { role: 'assistant', content: '', thinking: '' };
  addVersion(own, index, message);
  own.model = modelOf(own);  // The chat stays with it when other models load.
  save(own);
  keepDraft();
  const control = new AbortController();
  leaving = false;
  setRunning(own, control);
  showChat();
  if (!onPhone()) text.focus();
  announce.textContent = 'The answer is being written.';
  view.onchange();
  // The answer goes on while another chat is open.
  const shown = () => (chat.messages[index] === message ? log.children[index] : null);
  let waiting = 0;
  const show = () => {
    waiting = 0;
    if (!shown()) return;
    const follow = isAtEnd();
    showText(shown(), message);
    if (follow) scroll.scrollTop = scroll.scrollHeight;
  };
  const setSources = (sources) => {
    message.sources = sources;
    if (!shown()) return;
    const follow = isAtEnd();
    showSources(shown().querySelector('.sources'), message, chooseDocument);
    if (follow) scroll.scrollTop = scroll.scrollHeight;
  };
  try {
    await findModels();  // After a restart, a server with one model would answer under any name.
    const model = own.model = modelOf(own);
    if (lacksModel(own)) throw new Error(`The server no longer offers ${model}. Try again later, or first choose another model at the top.`);
    const loading = progressLine(`Loading ${model}`);
    if (states.size && states.get(model) !== 'loaded') shown()?.lastChild.append(loading);
    for await (const event of streamChat({ ...sent, model }, control.signal)) {
      if (event.system_fingerprint !== '') loading.remove();  // Empty chunks come while it loads.
      const { delta, finish_reason: end } = event.choices?.[0] || {};
      if (delta && !message.model) Object.assign(message, { model, base: baseOf(model), hadChoice: hasChoice() });
      const library = libraryOf(model);
      if (library && event.sources) setSources(event.sources.map((source) => ({ ...source, library })));
      if (event.kvasir?.adapter?.start === null) message.uninvoked = true;
      if (end === 'length') message.end = 'cut off';
      message.thinking += delta?.reasoning_content || delta?.reasoning || '';
      message.content += delta?.content || '';
      waiting ||= setTimeout(show, 50);
      if (event.prompt_progress) shown()?.lastChild.replaceChildren(readingLine(event.prompt_progress));
      if (event.kvasir && !message.reuse) {  // It comes with the first token.
        message.reuse = reuseOf(event.kvasir);
        if (event.kvasir.last_block) own.blocks.push(event.kvasir.last_block);
        shown()?.lastChild.replaceChildren(reuseLine(message));
        if (shown()) showReuse(message.reuse);
        view.onchange();
      }
      if (event.usage && event.kvasir?.decode_ms) {
        message.reuse.perSecond = (event.usage.completion_tokens - 1) / event.kvasir.decode_ms * 1000;
        message.reuse.savedMs = event.kvasir.saved_ms;  // After a handover, another server has counted it.
      }
    }
  } catch (error) {
    if (control.signal.aborted || leaving) message.end = 'stopped';
    else message.problem = error instanceof TypeError ? 'The server does not answer.' : error.message;
    if (error.isTooLong) message.isTooLong = true;
  }
  clearTimeout(waiting);
  if (states.size && states.get(modelOf(own)) !== 'loaded') findModels().catch(() => { /* The labels stay. */ });
  if (running.get(own) === control) setRunning(own, null);
  save(own);
  view.onchange();
  const element = shown();
  if (!element) return;
  const follow = isAtEnd();
  fillAnswer(element, index);
  if (follow) scroll.scrollTop = scroll.scrollHeight;
  announce.textContent = joined(element.children[2].textContent, element.querySelector('.unmatched')?.textContent);
  checkChat();
}

function setRunning(own, control) {
  if (control) running.set(own, control);
  else running.delete(own);
  showSend();
}

const isBusy = () => running.has(chat) || Boolean(queued);

function showSend() {
  send.textContent = isBusy() ? 'Stop' : 'Send';
  send.classList.toggle('primary', !isBusy());
}

// A question that still waits for its attachments goes back into the field.
function takeBackQueued() {
  if (!queued) return;
  const draft = draftText();
  queued = null;
  setText(draft);
  showChat();
}

function stop(own = chat) {
  if (own === chat) takeBackQueued();
  running.get(own)?.abort();
  setRunning(own, null);
}

// --- The draft: the unsent text, and the chat that it belongs to ----------------------------------------

const joined = (...texts) => texts.filter(Boolean).join('\n');
const draftText = () => joined(queued?.question, text.value);

function keepDraft() {
  const draft = { text: draftText(), chat: chat.id, settings: chat.messages.length ? {} : chat.settings };
  $('unkept').hidden = keep('draft', draft) || !draft.text;
}

function setText(value) {
  text.value = value;
  fit();
  keepDraft();
}

// Goes on where this tab was, or else with the latest chat. What was typed meanwhile stays.
function restoreDraft() {
  const draft = recall('draft');
  const own = chats.find(({ id }) => id === draft?.chat);
  if (!isBusy()) openChat(own ?? (draft?.text.trim() ? newChat(draft.settings) : chats.at(-1) ?? chat));
  setText(joined(draft?.text, text.value));
}

// --- The form and the buttons ---------------------------------------------------------------------------

const onPhone = () => matchMedia('(pointer: coarse)').matches;

// On a phone, Enter begins a new line.
const isSubmit = (event) =>
  event.key === 'Enter' && !event.shiftKey && !isComposing(event) && !onPhone();

async function ask(question) {
  if (namesBeingRead().length) {
    const own = queued = { question };
    keepDraft();
    showSend();
    showChat();
    announce.textContent = 'The attachments are being read.';
    const isComplete = await finishReading();
    if (queued !== own) return;
    if (!isComplete) return stop();
    queued = null;
  }
  const { pictures, files } = takeAttachments();
  if (!question.trim() && !pictures.length && !files.length) return;
  if (!chat.messages.length) chat.title = question.trim() || files[0]?.name || 'A picture';
  chat.messages.push({ role: 'user', content: question.trim(), pictures, files });
  answerFrom(chat.messages.length);
}

function chooseModel(model) {
  chat.settings = { ...chat.settings, model };
  save(chat);
  keepDraft();
  showLibrary();
  view.onchange();
}

function chooseDocument(model) {
  chooseModel(model);
  showModel();
}

function showLibrary() {
  $('show-documents').hidden = !document.body.classList.toggle('library', Boolean(libraryOf(modelOf(chat))));
}

function showModel() {
  $('model').replaceChildren(modelChoice(chat, chooseModel));
  showLibrary();
}

async function findModels() {
  const models = (await getJson('v1/models'))?.data || [];
  states = new Map(models.filter(({ status }) => status).map(({ id, status }) => [id, status.value]));
  offerModels(models);
  showModel();
  // A single model shows whether it is an encoder only when it is loaded.
  const isUnknown = models.length && models.every(({ status, architecture }) => status?.value === 'loading' && !architecture);
  if (isUnknown) setTimeout(() => findModels().catch(() => { /* The next question asks again. */ }), 1000);
}

function openChat(other) {
  takeBackQueued();
  chat = other;
  showSend();
  keepDraft();
  showChat();
  checkChat();
  showModel();
  showCache(false);
  view.onchange();
  if (!onPhone()) text.focus();
}

const fit = () => {
  text.style.height = 'auto';
  text.style.height = `${text.scrollHeight + 2}px`;
};
text.oninput = () => {
  fit();
  keepDraft();
};
text.onkeydown = (event) => {
  if (!isSubmit(event)) return;
  event.preventDefault();
  if (isBusy()) return;  // The text is kept for later.
  $('ask').requestSubmit();
};
$('ask').onsubmit = (event) => {
  event.preventDefault();
  if (isBusy()) return stop();
  const question = text.value;
  setText('');
  ask(question);
};
document.onkeydown = (event) => {
  const closesOther = document.querySelector('dialog[open]') || event.defaultPrevented || isComposing(event);
  if (event.key === 'Escape' && isBusy() && !closesOther) stop();
};
$('new').onclick = () => openChat(newChat(settingsAfter(chat)));
$('show-saved').onclick = () => showSaved(openChat, (changed) => {
  if (changed.deleted) stop(changed);
  if (chat.deleted) openChat(newChat(settingsAfter(chat)));
  view.onchange();
});
$('show-settings').onclick = () => {
  findModels().catch(() => { /* The defaults stay as they were. */ });
  editSettings(chat, (settings) => {
    chat.settings = settings;
    save(chat);
    keepDraft();
    showModel();
  });
};
$('show-documents').onclick = () => showDocuments(libraryOf(modelOf(chat)), chooseDocument);
$('switch').onclick = () => showCache();
for (const example of $('examples').children) example.onclick = () => ask(example.textContent);

addEventListener('beforeunload', () => { leaving = running.size > 0; });
addEventListener('pagehide', () => {
  for (const own of running.keys()) {
    own.messages.at(-1).end = 'stopped';
    save(own);
  }
});
owner.onchange = (before) => {
  reload(chat);
  if (before) {  // The earlier key's draft stays stored under its mark, and the new key must not see it.
    queued = null;
    text.value = '';
    for (const own of [chat, ...running.keys()]) stop(own);
    chat = newChat();
  } else {  // What was written before the first key moves to that key.
    for (const name of ['draft', 'attachments']) keep(name, null, before);
  }
  restoreDraft();
  restoreAttachments(Boolean(before));
};

welcome.hidden = send.disabled = false;
restoreDraft();
restoreAttachments(false);
view.hasModels = findModels().catch(() => { /* The first question asks again. */ }).then(() => {
  isConnected = true;
  opening.replaceWith(welcome);
  checkChat();
  // A link names the model of a new chat. A reload must not begin another.
  const linked = new URLSearchParams(location.search).get('model');
  if (!linked || performance.getEntriesByType('navigation')[0]?.type === 'reload') return;
  openChat(newChat({ model: linked }));
});
