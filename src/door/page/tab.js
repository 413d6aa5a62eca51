// What a tab keeps over a reload, such as the unsent message. Each tab has its own, apart for each API key,
// and closing the tab deletes it.

import { owner } from './server.js';

const itemOf = (name, mark) => `kvasir-${name}-${mark}`;

export function recall(name) {
  try {
    return JSON.parse(sessionStorage.getItem(itemOf(name, owner.mark)));
  } catch {  // The browser allows no storage.
    return null;
  }
}

// False if the storage is full or forbidden. The earlier value is gone either way; null only deletes it.
export function keep(name, value, mark = owner.mark) {
  try {
    sessionStorage.removeItem(itemOf(name, mark));
    if (value !== null) sessionStorage.setItem(itemOf(name, mark), JSON.stringify(value));
    return true;
  } catch {
    return false;
  }
}
