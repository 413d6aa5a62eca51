// The libraries that a build may lack (src/door/CMakeLists.txt), and the one note that says so.

import { $ } from './elements.js';

const FEATURES = { marked: 'Markdown', Prism: 'colours in code', KaTeX: 'formulas', 'pdf.js': 'PDFs' };

// If libraries.js has not arrived, its two libraries are missing.
const missing = new Set((window.missingLibraries ?? 'marked Prism').split(' '));

export const hasLibrary = (name) => !missing.has(name);

const lacking = Object.keys(FEATURES).filter((name) => missing.has(name)).map((name) => `${FEATURES[name]} (${name})`);
$('missing').textContent = lacking.length ? `This page lacks ${new Intl.ListFormat('en').format(lacking)}.` : '';
