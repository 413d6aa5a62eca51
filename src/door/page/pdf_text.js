// The text of a PDF file. pdf.js reads it in a worker, and is loaded with the first file.

import { loadScript } from './elements.js';
import { hasLibrary } from './optional.js';

const MAX_LENGTH = 1_000_000;  // The browser keeps only a few megabytes of chats.
const MAX_LISTED_PAGES = 10;

// Its message completes a sentence that begins with the file's name.
export class PdfProblem extends Error {}

export async function isPdf(file) {
  return await file.slice(0, 5).text() === '%PDF-' || file.type === 'application/pdf';
}

async function pagesOf(pdf) {
  let text = '';
  const textless = [];
  for (let number = 1; number <= pdf.numPages && text.length <= MAX_LENGTH; ++number) {
    const { items } = await (await pdf.getPage(number)).getTextContent();
    const page = items.map(({ str, hasEOL }) => (hasEOL ? `${str}\n` : str)).join('');
    if (!page.trim()) textless.push(number);
    text += `${page}\n\n`;
  }
  return { text, textless };
}

// Throws a PdfProblem unless the file has text. If only some pages have none, `warn` gets such a message.
export async function textOfPdf(file, warn) {
  if (!hasLibrary('pdf.js')) {
    throw new PdfProblem('was not read, because this server was built without pdf.js. Attach its text, or its pages as pictures.');
  }
  if (!window.pdfjsLib) {
    await loadScript('page/pdf.js').catch(() => { throw new PdfProblem('was not read, because the server does not answer.'); });
    pdfjsLib.GlobalWorkerOptions.workerSrc = 'page/pdf.worker.js';
  }
  // With these options, pdf.js compiles nothing from the file, and loads no fonts.
  const task = pdfjsLib.getDocument({
    data: new Uint8Array(await file.arrayBuffer()), isEvalSupported: false, disableFontFace: true, useWorkerFetch: false,
  });
  const { text, textless } = await task.promise.then(pagesOf).catch(({ name }) => {
    throw new PdfProblem(name === 'PasswordException' ? 'needs a password. Attach a copy without one.' : 'is damaged, or is no PDF.');
  }).finally(() => task.destroy());
  if (text.length > MAX_LENGTH) throw new PdfProblem('has more than a million characters. Attach a part of it.');
  if (!text.trim()) {
    throw new PdfProblem('has no text that this page can read. If it is a scan, run text recognition (OCR) on it, ' +
      'or attach its pages as pictures.');
  }
  if (textless.length) {
    const listed = textless.slice(0, MAX_LISTED_PAGES).join(', ');
    const more = textless.length > MAX_LISTED_PAGES ? ` and ${textless.length - MAX_LISTED_PAGES} more` : '';
    warn(`is attached without its pages that have no text: ${listed}${more}. They are blank, scanned or damaged.`);
  }
  return text.trim();
}
