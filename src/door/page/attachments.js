// What is pasted, dropped or chosen for the next message: pictures as data URLs, and files as {name, text}.

import { $, button, make, progressLine } from './elements.js';
import { PdfProblem, isPdf, textOfPdf } from './pdf_text.js';
import { keep, recall } from './tab.js';

const SENT_TYPES = ['image/png', 'image/jpeg', 'image/webp', 'image/gif'];
// The browser keeps only a few megabytes of chats, so larger files are reduced. Models see no more.
const MAX_FILE_BYTES = 1 << 20;
const MAX_SIDE = 2048;

// Each is {name, content, cancel}. `content` is the picture or the file, once it has been read.
const waiting = [];
let reading = Promise.resolve();
let setbacks = 0;  // How often a file had a problem, or was removed.

export function showPictures(urls) {
  return make('div', 'pictures', ...urls.map((src) => Object.assign(make('img'), { src, alt: 'Your picture' })));
}

export function showFile({ name, text }) {
  return make('details', 'file', make('summary', '', name), make('pre', '', text));
}

const isPicture = (attached) => typeof attached === 'string';

export const namesBeingRead = () => waiting.filter(({ content }) => !content).map(({ name }) => name);

function remove(entry) {
  ++setbacks;
  entry.cancel?.();
  waiting.splice(waiting.indexOf(entry), 1);
  showWaiting();
}

// Also keeps them over a reload. If they do not fit, their names are kept, to tell what is gone.
function showWaiting() {
  if (!keep('attachments', waiting.length ? waiting : null)) keep('attachments', waiting.map(({ name }) => ({ name })));
  $('waiting').replaceChildren(...waiting.map((entry) => {
    const shown = isPicture(entry.content) ? showPictures([entry.content]) : make('div', 'pictures chip', entry.name);
    if (!entry.content) shown.append(progressLine('reading'));
    shown.append(button('Remove', () => remove(entry)));
    return shown;
  }));
}

async function urlOf(file) {
  const picture = await createImageBitmap(file);
  if (SENT_TYPES.includes(file.type) && file.size <= MAX_FILE_BYTES) {
    return new Promise((resolve, reject) => {
      const reader = Object.assign(new FileReader(), { onload: () => resolve(reader.result), onerror: reject });
      reader.readAsDataURL(file);
    });
  }
  const scale = Math.min(1, MAX_SIDE / Math.max(picture.width, picture.height));
  const [width, height] = [picture.width, picture.height].map((side) => Math.ceil(side * scale));
  const pen = Object.assign(make('canvas'), { width, height }).getContext('2d');
  Object.assign(pen, { fillStyle: 'white', imageSmoothingQuality: 'high' }).fillRect(0, 0, width, height);
  pen.drawImage(picture, 0, 0, width, height);
  return pen.canvas.toDataURL('image/jpeg', 0.9);
}

class EncodingProblem extends Error {}

// A byte order mark decides, else the declared charset, else UTF-8.
function encodingOf(bytes, mediaType) {
  const marked = { '255,254': 'UTF-16LE', '254,255': 'UTF-16BE', '239,187': 'UTF-8' }[bytes.slice(0, 2)];
  return marked ?? /charset="?([^";]+)/.exec(mediaType)?.[1] ?? 'UTF-8';
}

async function textOf(file) {
  if (file.size > MAX_FILE_BYTES) throw new RangeError();
  const bytes = new Uint8Array(await file.arrayBuffer());
  const encoding = encodingOf(bytes, file.type);
  const marked = new TextDecoder(encoding).decode(bytes);  // U+FFFD marks the bytes that do not fit.
  if (marked.includes('\0')) throw new TypeError();
  try {
    return { name: file.name, text: new TextDecoder(encoding, { fatal: true }).decode(bytes) };
  } catch {
    const line = marked.split('\ufffd')[0].split(/\r\n?|\n/).length;
    throw new EncodingProblem(`is not valid ${encoding} in line ${line}. Save it as UTF-8.`);
  }
}

function report(file, problem) {
  ++setbacks;
  $('unread').append(make('div', '', `${file.name} ${problem}`));
}

async function read(file, warn) {
  if (await isPdf(file)) return { name: file.name, text: await textOfPdf(file, warn) };
  if (/^image\/(?!svg)/.test(file.type)) return urlOf(file);
  // A picture may lack its type. If it is none either, the problem of the text counts.
  return textOf(file).catch((problem) => urlOf(file).catch(() => Promise.reject(problem)));
}

async function fill(entry, file) {
  const isWanted = () => waiting.includes(entry);
  const warn = (problem) => isWanted() && report(file, problem);
  try {
    if (isWanted()) entry.content = await read(file, warn);
    showWaiting();
  } catch (error) {
    warn(error instanceof PdfProblem || error instanceof EncodingProblem ? error.message
      : 'is no picture that this browser can read, no PDF, and no text file of at most 1 MiB. If it is text, save it as UTF-8.');
    if (isWanted()) remove(entry);
  }
}

function add(files) {
  $('unread').textContent = '';
  for (const file of files) {
    if (!file.size) {
      report(file, 'is empty.');
      continue;
    }
    const entry = { name: file.name };
    const cancelled = new Promise((resolve) => { entry.cancel = resolve; });  // The next file need not wait then.
    waiting.push(entry);
    reading = reading.then(() => Promise.race([fill(entry, file), cancelled]));
  }
  showWaiting();
}

// Waits until all files have been read. False if one had a problem or was removed meanwhile: the user has written
// the question without knowing that.
export async function finishReading() {
  const before = setbacks;
  while (namesBeingRead().length) await reading;
  return setbacks === before;
}

// Takes {pictures, files} for a message. REQUIRES: all have been read.
export function takeAttachments() {
  const taken = waiting.splice(0).map(({ content }) => content);
  $('unread').textContent = '';
  showWaiting();
  return { pictures: taken.filter(isPicture), files: taken.filter((attached) => !isPicture(attached)) };
}

// Adds the attachments that the tab has kept. `replace` drops the present ones, which are another key's.
export function restoreAttachments(replace) {
  const kept = recall('attachments') || [];
  if (replace) {
    $('unread').textContent = '';
    for (const entry of waiting.splice(0)) entry.cancel?.();
  }
  waiting.unshift(...kept.filter(({ content }) => content));
  for (const entry of kept.filter(({ content }) => !content)) report(entry, 'was not kept over the reload. Attach it again.');
  showWaiting();
}

$('attach').onclick = () => $('files').click();
$('files').onchange = () => {
  add($('files').files);
  $('files').value = '';
};
$('text').onpaste = (event) => {
  // Office programs copy a text together with a picture of it.
  if (!event.clipboardData.files.length || event.clipboardData.types.includes('text/rtf')) return;
  event.preventDefault();
  add(event.clipboardData.files);
};
document.ondragover = (event) => {
  if (event.dataTransfer.types.includes('Files')) event.preventDefault();
};
document.ondrop = (event) => {
  if (!event.dataTransfer.files.length) return;
  event.preventDefault();
  add(event.dataTransfer.files);
};
