// Formats numbers, figures and times.
const units = ['B', 'KB', 'MB', 'GB', 'TB', 'PB'];

export const whole = (number) =>
  number === null || number === undefined ? 'unknown' : Math.round(number).toLocaleString('en');

export const counted = (count, noun = 'record') => `${whole(count)} ${noun}${Math.round(count) === 1 ? '' : 's'}`;

export function bytes(number) {
  if (number === null || number === undefined) return 'unknown';
  let step = 0;
  while (number >= 1000 && step < units.length - 1) [number, step] = [number / 1000, step + 1];
  return `${number >= 100 || step === 0 ? Math.round(number) : number.toFixed(1)} ${units[step]}`;
}

export const rate = (number, show = whole) => (number === null || number === undefined ? '–' : `${show(number)}/s`);

// Formats of charts. A rate below 10 has a decimal, so that a slow topic does not look idle.
export const fraction = (number) => (number < 10 ? String(Number(number.toFixed(1))) : whole(number));
export const countRate = (number) => rate(number, fraction);
export const byteRate = (number) => rate(number, bytes);

export function duration(seconds) {
  if (seconds === null) return 'unknown';
  for (const [size, name] of [
    [86400, 'd'],
    [3600, 'h'],
    [60, 'min'],
  ])
    if (seconds >= size) return `${Math.floor(seconds / size)} ${name}`;
  return `${Math.floor(seconds)} s`;
}

// Offsets that a number would round stay text.
export const exactOffsets = (text) => JSON.parse(text.replace(/"offset":(\d{16,})/g, '"offset":"$1"'));

export const clock = (ms) => new Date(ms).toLocaleTimeString('en-GB');

const BOUNDS = { 'at-least': 'at least ', 'at-most': 'at most ' };

// A figure is exact, a bound, or unknown. Without a bound, it is exact.
export const bounded = (number, bound, show = whole) =>
  number === null || number === undefined || bound === 'unknown' || (bound === 'at-least' && !number)
    ? 'unknown'
    : (BOUNDS[bound] ?? '') + show(number);

// The figure that a response has in the fields NAME and NAME_bound.
export const figure = (of, name, show) => bounded(of[name], of[`${name}_bound`], show);

// A sum that may lack a part.
export const atLeast = (number, isComplete, show) => bounded(number, isComplete ? 'exact' : 'at-least', show);
