// Shows the Markdown of an answer. marked reads it and Prism colours its code (libraries.js).
//
// HTML in an answer stays text. The library's output never enters the page itself: it is parsed where
// nothing runs or loads, and the page gets new elements of the kinds that are named here.

import { copyButton, make } from './elements.js';
import { formula } from './formulas.js';
import { hasLibrary } from './optional.js';

// Both libraries can take time in the square of the length. Longer pieces are shown as plain text.
const MAX_PARAGRAPH = 6000;
const MAX_CODE = 30000;
const FORMULA = /\\\([^]{1,500}?\\\)|\\\[[^]{1,2000}?\\\]|\$\$[^]{1,2000}?\$\$|\$[^\s$`][^\n$`]{0,200}(?<!\s)\$(?![\dA-Z{])/;
const FORMULA_HERE = new RegExp(`^(?:${FORMULA.source})`);
const FORMULA_PIECE = new RegExp(`(${FORMULA.source})`);
// A formula on lines of its own, which Markdown could take for a list or a heading.
const FORMULA_BLOCK = /^ *(\$\$(?:(?!\$\$)[^]){1,2000}\$\$|\\\[(?:(?!\\\])[^]){1,2000}\\\]) *(?:\n|$)/;
const FORMULA_LINE = /\n *(\$\$|\\\[)/;
const CODE = /(```[^]*?(?:```|$)|`[^`\n]*`)/;
const PLAIN_TAGS = new Set('p br hr em strong del code ul ol li blockquote thead tbody tr th td'.split(' '));

const escaped = (text) => make('span', '', text).innerHTML;
const formulaHtml = (source) => `<var>${escaped(source)}</var>`;  // Markdown makes no such element.
const MARKED_OPTIONS = {
  breaks: true,
  headerIds: false,
  mangle: false,
  tokenizer: {
    html() {},
    tag(text) {  // A table's cell has no other way to break a line.
      const found = /^<br *\/?>/i.exec(text);
      return found ? { type: 'br', raw: found[0] } : undefined;
    },
    del: (text) => (text.startsWith('~~') ? false : undefined),  // A single tilde means "about" or "to".
    lheading(text) {  // A line with only = or - in a formula underlines no heading. False asks marked's own rule.
      const heading = this.rules.block.lheading.exec(text);
      return heading && !FORMULA_LINE.test(heading[0]) ? false : undefined;
    },
  },
  extensions: [{
    name: 'literal',  // Markdown would take the backslashes, stars and underscores out of a formula.
    level: 'inline',
    start: (text) => (text.search(FORMULA) + 1 || Infinity) - 1,
    tokenizer(text) {
      if (text.length > MAX_PARAGRAPH) return { type: 'literal', raw: text };
      const found = FORMULA_HERE.exec(text);
      return found ? { type: 'literal', raw: found[0], isFormula: true } : undefined;
    },
    renderer: ({ raw, isFormula }) => (isFormula ? formulaHtml(raw) : escaped(raw).replaceAll('\n', '<br>')),
  }, {
    name: 'formula',
    level: 'block',
    start(text) {  // It may interrupt a paragraph.
      const at = text.slice(0, MAX_PARAGRAPH).search(FORMULA_LINE);
      return at >= 0 && FORMULA_BLOCK.test(text.slice(at + 1)) ? at : undefined;
    },
    tokenizer(text) {
      const found = FORMULA_BLOCK.exec(text);
      return found ? { type: 'formula', raw: found[0] } : undefined;
    },
    renderer: ({ raw }) => `<p>${formulaHtml(raw.trim())}</p>`,
  }],
};
if (hasLibrary('marked')) marked.use(MARKED_OPTIONS);

function link(address, children) {
  if (!/^(https?:|mailto:)/i.test(address)) return make('span', '', ...children);
  return Object.assign(make('a', '', ...children),
                       { href: address, target: '_blank', rel: 'noopener noreferrer' });
}

// The nodes for what Prism.tokenize returns.
function coloured(piece) {
  if (typeof piece === 'string') return [piece];
  if (Array.isArray(piece)) return piece.flatMap(coloured);
  return [make('span', `token-${piece.type}`, ...coloured(piece.content))];
}

function codeBlock(code) {
  const text = code.textContent.replace(/\n$/, '');
  const language = code.className.replace('language-', '');
  const name = language.toLowerCase().replace('c++', 'cpp').replace('c#', 'csharp');
  const grammar = hasLibrary('Prism') && Object.hasOwn(Prism.languages, name) && Prism.languages[name];
  const known = typeof grammar === 'object' && text.length <= MAX_CODE;
  const body = make('pre', '', make('code', '', ...coloured(known ? Prism.tokenize(text, grammar) : text)));
  body.tabIndex = 0;  // It can be scrolled with the keyboard.
  return make('div', 'code', make('div', 'bar', make('span', '', language || 'code'), copyButton(text)), body);
}

// The page's own node for one of the library's.
function rebuilt(node) {
  if (node.nodeType !== Node.ELEMENT_NODE) return node.textContent;
  const tag = node.localName;
  if (tag === 'pre') return codeBlock(node.firstElementChild);
  if (tag === 'var') return formula(node.textContent);
  if (tag === 'img') return link(node.getAttribute('src'), [node.alt || node.getAttribute('src')]);
  if (tag === 'input') return node.checked ? '☑' : '☐';
  const children = [...node.childNodes].filter((child) => child.data !== '\n').map(rebuilt);
  if (tag === 'a') return link(node.getAttribute('href'), children);
  if (tag === 'table') return make('div', 'wide', make('table', '', ...children));
  // The page itself has the first two levels.
  if (/^h\d$/.test(tag)) return make(`h${Math.min(6, Number(tag[1]) + 2)}`, '', ...children);
  const element = make(PLAIN_TAGS.has(tag) ? tag : 'span', '', ...children);
  if (tag === 'ul' || tag === 'ol') element.dir = 'auto';
  if (tag === 'ol') element.start = node.start;
  if (node.align) element.style.textAlign = node.align;
  return element;
}

// The HTML of each block of the text. Code that has not ended yet is only found if its last line has.
function blocksOf(text) {
  return marked.lexer(`${text}\n`).map((token) => marked.parser([token])).filter(Boolean);
}

function elementOf(html) {
  const inert = document.createElement('template');
  inert.innerHTML = html;
  return rebuilt(inert.content.firstElementChild);
}

// Without marked, the text stays as it was written, except for formulas outside code.
// A split by one group puts the matches at the odd places.
function showPlain(root, text) {
  const withFormulas = (prose) => prose.split(FORMULA_PIECE).map((piece, at) => (at % 2 ? formula(piece) : piece));
  const pieces = text.trim().split(CODE).flatMap((piece, at) => (at % 2 ? piece : withFormulas(piece)));
  root.replaceChildren(...(text.trim() ? [make('p', 'plain', ...pieces)] : []));
}

const shownBlocks = new WeakMap();

// Shows `text` in `root`. Blocks that have not changed since the last call stay as they are, so an
// answer can be shown while it grows.
export function showMarkdown(root, text) {
  if (!hasLibrary('marked')) return showPlain(root, text);
  const before = shownBlocks.get(root) || [];
  try {
    const blocks = blocksOf(text);
    blocks.forEach((html, at) => {
      if (before[at] === html) return;
      if (root.children[at]) root.children[at].replaceWith(elementOf(html));
      else root.append(elementOf(html));
    });
    while (root.children.length > blocks.length) root.lastChild.remove();
    shownBlocks.set(root, blocks);
  } catch {  // Thousands of nested quotes exhaust the stack.
    root.replaceChildren(make('p', '', text));
    shownBlocks.delete(root);
  }
}
