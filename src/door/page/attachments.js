// What is pasted, dropped or chosen for the next message: pictures as data URLs, and files as {name, text}.

import { $, button, make } from './elements.js';
import { PdfProblem, isPdf, textOfPdf } from './pdf_text.js';

const SENT_TYPES = ['image/png', 'image/jpeg', 'image/webp', 'image/gif'];
// The browser keeps only a few megabytes of chats, so larger files are reduced. Models see no more.
const MAX_FILE_BYTES = 1 << 20;
const MAX_SIDE = 2048;

const waiting = [];
let reading = Promise.resolve();

export function showPictures(urls) {
  return make('div', 'pictures', ...urls.map((src) => Object.assign(make('img'), { src, alt: 'Your picture' })));
}

export function showFile({ name, text }) {
  return make('details', 'file', make('summary', '', name), make('pre', '', text));
}

const isPicture = (attached) => typeof attached === 'string';

function showWaiting() {
  $('waiting').replaceChildren(...waiting.map((attached, index) => {
    const shown = isPicture(attached) ? showPictures([attached]) : make('div', 'pictures', attached.name);
    shown.append(button('Remove', () => {
      waiting.splice(index, 1);
      showWaiting();
    }));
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

function decoded(bytes, encoding) {
  try {
    return new TextDecoder(encoding, { fatal: true }).decode(bytes);
  } catch (error) {
    // Any bytes are valid Windows-1252, but a text in it is mostly ASCII, without control codes.
    const isWestern = bytes.every((byte) => byte > 8) && 2 * bytes.filter((byte) => byte < 128).length >= bytes.length;
    if (!isWestern) throw error;
    return new TextDecoder('windows-1252').decode(bytes);
  }
}

// Throws unless the file is text in UTF-8, or in UTF-16 or Windows-1252 as Windows saves it.
async function textOf(file) {
  if (file.size > MAX_FILE_BYTES) throw new RangeError();
  const bytes = new Uint8Array(await file.arrayBuffer());
  const encoding = { '255,254': 'utf-16le', '254,255': 'utf-16be' }[bytes.slice(0, 2)] ?? 'utf-8';
  const text = decoded(bytes, encoding);
  if (text.includes('\0')) throw new TypeError();
  return { name: file.name, text };
}

const report = (file, problem) => $('unread').append(make('div', '', `${file.name} ${problem}`));

async function read(file) {
  if (await isPdf(file)) return { name: file.name, text: await textOfPdf(file, (problem) => report(file, problem)) };
  return /^image\/(?!svg)/.test(file.type) ? urlOf(file) : textOf(file).catch(() => urlOf(file));
}

function add(files) {
  $('unread').textContent = '';
  for (const file of files) {
    if (!file.size) {
      report(file, 'is empty.');
      continue;
    }
    reading = reading.then(() => read(file)).then((attached) => {
      waiting.push(attached);
      showWaiting();
    }, (error) => report(file, error instanceof PdfProblem ? error.message
      : 'is no picture that this browser can read, no PDF, and no text file of at most 1 MiB.'));
  }
}

// Takes {pictures, files} for a message, as soon as all have been read. Gives null if a problem shows meanwhile,
// because the user has not seen it yet.
export async function takeAttachments() {
  const seen = $('unread').lastChild;
  await reading;
  if ($('unread').lastChild && $('unread').lastChild !== seen) return null;
  const taken = waiting.splice(0);
  $('unread').textContent = '';
  showWaiting();
  return { pictures: taken.filter(isPicture), files: taken.filter((attached) => !isPicture(attached)) };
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
