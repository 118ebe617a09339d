// Formats numbers, times and records.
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

export const time = (ms) =>
  new Date(ms).toLocaleTimeString([], { hour12: false }) + '.' + String(ms % 1000).padStart(3, '0');

// The local date, as in 2026-12-24.
export const date = (ms) => {
  const at = new Date(ms);
  return [at.getFullYear(), at.getMonth() + 1, at.getDate()].map((each) => String(each).padStart(2, '0')).join('-');
};

const SCHEMA_TYPES = { AVRO: 'Avro', PROTOBUF: 'Protobuf', JSON: 'JSON Schema' };

// The schema of a key or value, with as much as is known of it.
export const schemaName = ({ id, type, subject, version, message }) =>
  [subject && `${subject} version ${version}`, message, SCHEMA_TYPES[type], `id ${id}`].filter(Boolean).join(', ');

// Offsets that a number would round stay text.
export const exactOffsets = (text) => JSON.parse(text.replace(/"offset":(\d{16,})/g, '"offset":"$1"'));

// JSON with line breaks, digit for digit as it was written. What is no JSON stays as it is.
export function pretty(text) {
  try {
    JSON.parse(text);
  } catch {
    return text;
  }
  let out = '';
  let depth = 0;
  let opened = false;
  const line = () => '\n' + '  '.repeat(depth);
  for (const [token] of text.matchAll(/"(?:[^"\\]|\\.)*"|[{}[\],:]|[^\s{}[\],:"]+/g)) {
    const closes = token === '}' || token === ']';
    if (closes) depth--;
    if (opened !== closes) out += line(); // an empty object or array stays on one line
    opened = token === '{' || token === '[';
    if (opened) {
      depth++;
      out += token;
    } else if (token === ',') out += token + line();
    else if (token === ':') out += ': ';
    else out += token;
  }
  return out;
}

// A key, value or header as the API shows it with type=STRING: text, or base64 of what is none.
export const shown = (part) =>
  part === null || part === undefined ? null : part.type === 'BINARY' ? `base64 ${part.data}` : String(part.data);
