// How the pages show numbers: durations, bars, and the tokens of the last two minutes.

import { $, make } from './elements.js';

export function duration(ms) {
  if (ms < 100) return `${Math.round(ms)} ms`;
  if (ms < 10_000) return `${(ms / 1000).toFixed(1)} s`;
  if (ms < 120_000) return `${Math.round(ms / 1000)} s`;
  return `${Math.round(ms / 60_000)} minutes`;
}

export const number = (value) => value.toLocaleString('en');
export const rate = (speed) => speed.toFixed(speed > 0 && speed < 10 ? 1 : 0);
export const counted = (count, word) => `${number(count)} ${word}${count === 1 ? '' : 's'}`;

// A bar of parts, each [class, share of the whole].
export function barOf(parts) {
  const bar = make('div', 'bar');
  bar.ariaHidden = 'true';
  for (const [name, share] of parts) {
    const part = make('i', name);
    part.style.width = `${100 * share}%`;
    if (share > 0) bar.append(part);
  }
  return bar;
}

// Shows [value, name] pairs in a <dl>.
export function showFacts(list, facts) {
  list.replaceChildren(...facts.map(([value, name]) =>
    make('div', '', make('dt', '', name), make('dd', '', String(value)))));
}

// Says why there are no figures, in place of the parts that would be empty. Without words, it shows those parts.
export function showNotice(words = '') {
  $('cache').dataset.problem = '';
  $('cache').toggleAttribute('data-no-figures', words !== '');
  $('notice').textContent = words;
}

const CHART_S = 120;
const BUCKET_S = 3;

// The tokens that a server has read and written, looked at every few seconds.
export class Traffic {
  #samples = [];  // {at, kept, fresh, written}: seconds, and totals since the server started.

  add(kept, fresh, written) {
    const samples = this.#samples;
    if (samples.length && written < samples.at(-1).written) samples.length = 0;  // It restarted.
    samples.push({ at: performance.now() / 1000, kept, fresh, written });
    while (samples[0].at < samples.at(-1).at - CHART_S) samples.shift();
  }

  // Tokens written per second.
  speed() {
    const now = this.#samples.at(-1);
    const before = this.#samples.findLast((other) => other.at < now.at - 2.5) || this.#samples[0];
    return (now.written - before.written) / Math.max(now.at - before.at, 0.1);
  }

  // Draws bars of the prompt tokens that were cached, and below them those that were read.
  draw(chart) {
    const samples = this.#samples;
    const count = CHART_S / BUCKET_S;
    const buckets = Array.from({ length: count }, () => [0, 0]);
    const last = Math.floor(samples.at(-1).at / BUCKET_S);
    for (let i = 1; i < samples.length; ++i) {
      const bucket = buckets[count - 1 - last + Math.floor(samples[i].at / BUCKET_S)];
      if (!bucket) continue;
      bucket[0] += samples[i].kept - samples[i - 1].kept;
      bucket[1] += samples[i].fresh - samples[i - 1].fresh;
    }
    const top = Math.max(1, ...buckets.map(([kept, fresh]) => kept + fresh));
    const width = 360 / count;
    const bars = [];
    buckets.forEach((bucket, i) => {
      let bottom = 40;
      bucket.forEach((tokens, fresh) => {
        if (!tokens) return;
        const bar = document.createElementNS('http://www.w3.org/2000/svg', 'rect');
        const height = Math.max(1.5, tokens / top * 38);
        bottom -= height;
        const place = { x: i * width + 1, y: bottom, width: width - 2, height };
        for (const [name, value] of Object.entries(place)) bar.setAttribute(name, value);
        bar.setAttribute('class', fresh ? 'fresh' : 'any');
        bars.push(bar);
      });
    });
    chart.replaceChildren(...bars);
    const sum = (which) => number(buckets.reduce((total, bucket) => total + bucket[which], 0));
    chart.ariaLabel = `In the last two minutes: ${sum(0)} tokens cached, ${sum(1)} tokens read`;
  }
}
