// Small parts that all files of the pages use.

export const $ = (id) => document.getElementById(id);

// Whether a key belongs to an input method. Safari ends the composition first, and then sends the key with this code.
export const isComposing = (event) => event.isComposing || event.keyCode === 229;

// Creates an element. A string child becomes text.
export function make(tag, className, ...children) {
  const element = document.createElement(tag);
  if (className) element.className = className;
  element.append(...children);
  return element;
}

export function button(label, action) {
  const element = make('button', 'quiet', label);
  element.type = 'button';
  element.onclick = () => action(element);
  return element;
}

// Words for work whose end is not known.
export const progressLine = (words) => make('label', 'reading', make('progress'), words);

// Runs one of the server's libraries.
export function loadScript(src) {
  return new Promise((onload, onerror) => {
    document.head.append(Object.assign(make('script'), { src, onload, onerror }));
  });
}

export function copyButton(text) {
  return button('Copy', async (self) => {
    try {
      await navigator.clipboard.writeText(text);
    } catch {  // Pages without TLS may only copy what is selected.
      const area = document.body.appendChild(make('textarea', 'unseen'));
      area.value = text;
      area.select();
      document.execCommand('copy');
      area.remove();
      self.focus();
    }
    self.textContent = 'Copied';
    setTimeout(() => { self.textContent = 'Copy'; }, 1500);
  });
}
