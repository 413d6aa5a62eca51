// Formulas in answers. KaTeX draws them, and is loaded with the first one.

import { loadScript, make } from './elements.js';
import { hasLibrary } from './optional.js';

// A macro can expand without end, in spite of KaTeX's limit.
const DEFINITION = /\\([egx]?def|let|futurelet|(new|renew|provide)command)(?![a-zA-Z])/;

let loading = null;

function draw(element, source) {
  const mark = /^\$[^$]/.test(source) ? 1 : 2;
  const displayMode = /^(\$\$|\\\[)/.test(source);
  try {
    // Without trust, a formula has no links, pictures or attributes.
    katex.render(source.slice(mark, -mark), element, { displayMode, trust: false, strict: 'ignore', maxSize: 20 });
  } catch {
    element.textContent = source;
  }
}

// The element for a formula with its marks, such as $x$. It stays text if KaTeX cannot draw it.
export function formula(source) {
  const element = make('span', 'formula', source);
  if (!hasLibrary('KaTeX') || DEFINITION.test(source)) return element;
  if (window.katex) {
    draw(element, source);
  } else {
    loading ??= loadScript('page/katex.js').then(() => {
      document.head.prepend(Object.assign(make('link'), { rel: 'stylesheet', href: 'page/katex.min.css' }));
    });
    loading.then(() => draw(element, source), () => { loading = null; });
  }
  return element;
}
